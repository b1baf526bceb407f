"""Trilith's own REST API on the object port, with JSON. It calls `api.core.operations`, as the S3 dialect does."""
