"""Authentication of S3 requests: Signature Versions 4 and 2, presigned URLs, POST policies and signed bodies."""
