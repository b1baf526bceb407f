"""The command `trilith export s3`, which copies the cluster's buckets to another S3 store."""
