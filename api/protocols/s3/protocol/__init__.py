"""The parts that all S3 requests share: the table of operations, errors, XML and checksums."""
