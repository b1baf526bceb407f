"""MinIO's extensions to the S3 API, and the requests that MinIO interprets differently from S3 (`s3.like_minio`)."""
