"""`trilith check` and `trilith snapshot check`: compare the metadata with the disks, and repair missing replicas."""
