"""Fuzzes everything that the servers parse: HTTP requests, XML documents, RPC frames between nodes, and MinIO's
files."""
