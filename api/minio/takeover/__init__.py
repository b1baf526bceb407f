"""The start of `trilith server` on the folders of MinIO: it copies their data once, and never writes to their files."""
