"""Reads the folders of a stopped MinIO, and never writes to them. docs/internals/minio-format.md has the format."""
