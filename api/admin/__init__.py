"""What operators do to a running cluster, as functions that print nothing and need no particular host."""
