"""The commands that accept MinIO's command lines: `trilith server`, and the `mc` replacement in the container image."""
