"""`trilith chaos large`: what the upkeep of a cluster costs when its database is much larger than the memory."""
