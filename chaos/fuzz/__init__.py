"""Fuzzing of all that the servers parse: requests, documents, and frames between nodes."""
