"""Background work: the loop that repeats a worker, its throttle, and tasks that run in a process of their own."""
