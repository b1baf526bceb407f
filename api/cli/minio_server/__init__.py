"""The commands that take MinIO's command lines: `trilith server`, and the `mc` of the image."""
