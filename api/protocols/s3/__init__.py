"""The S3 API: maps each request to an operation, runs its handler and builds the response."""
