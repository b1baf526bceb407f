"""Administration that needs the folders and keys of one host: managing its disks, members and processes, checking the
cluster, and restoring backups."""
