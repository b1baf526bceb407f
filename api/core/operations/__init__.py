"""The operations on buckets, objects and uploads, which the S3 dialect and the REST API both call."""
