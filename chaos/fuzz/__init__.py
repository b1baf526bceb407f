"""Fuzzing of all that the servers parse: requests, documents, frames between nodes, and MinIO's files."""
