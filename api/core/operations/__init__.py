"""The operations on buckets, objects and uploads, which the S3 API and the REST API both call."""
