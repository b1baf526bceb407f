"""Direct reads: an API on the host of the members reads the leader's database itself."""
