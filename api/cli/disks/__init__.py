"""Commands that list, add, change, drain and remove the chunk daemons of a running cluster, and replace their disks."""
