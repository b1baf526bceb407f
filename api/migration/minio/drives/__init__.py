"""Reads the folders of a stopped MinIO server. Only `removal.py` writes to them. docs/internals/minio-format.md
describes the format."""
