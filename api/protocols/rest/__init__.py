"""Trilith's own REST API, which uses JSON and is served on the object port. Like the S3 API, it calls
`api.core.operations`."""
