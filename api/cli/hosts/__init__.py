"""Commands that invite other hosts to a running cluster, and make a host part of it."""
