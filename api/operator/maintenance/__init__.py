"""The routes that list and change disks, run checks and restore from backups, built on `api.operator.admin`."""
