"""The same workloads on Trilith and on MinIO, with MinIO's own client library."""
