"""Administrative actions on a running cluster, as functions that print nothing and can run on any host."""
