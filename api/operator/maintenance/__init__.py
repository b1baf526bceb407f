"""The routes that list and change disks, run checks, and make and restore backups, built on `api.operator.admin`."""
