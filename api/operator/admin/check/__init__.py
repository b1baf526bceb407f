"""`trilith check`: compares the metadata with the disks, and repairs the differences."""
