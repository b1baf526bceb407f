"""The S3 dialect: from a request to its operation, its handler and the response."""
