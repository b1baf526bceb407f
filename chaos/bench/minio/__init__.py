"""Runs the same workloads on Trilith and on MinIO, using MinIO's own client library."""
