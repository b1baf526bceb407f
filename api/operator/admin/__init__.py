"""What operators do to a running cluster, as functions that print nothing. Only `local` needs a particular host."""
