"""Types and parsers for HTTP requests and responses: conditions, digests, ranges and timestamps."""
