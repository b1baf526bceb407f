"""The routes that list and change disks, run checks and watch backups, on top of `api.operator.admin`."""
