"""Events: what the change feed tells other systems."""
