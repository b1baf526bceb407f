"""`trilith check` and `trilith backup check`: compare the metadata with the disks, and repair missing replicas."""
