"""The steward: the process that runs repair, garbage collection, lifecycle, replication and other background work."""
