"""Actions that need the folders and keys of one host: on its disks, members and processes, checks and restores."""
