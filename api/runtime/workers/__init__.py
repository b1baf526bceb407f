"""Background work: the loop that runs workers, their throttling, and tasks that run in a separate process."""
