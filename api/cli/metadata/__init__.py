"""Commands for the metadata: its members, its feature level and its backups."""
