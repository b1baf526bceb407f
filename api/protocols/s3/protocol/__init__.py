"""What all S3 requests share: operation table, errors, XML, checksums."""
