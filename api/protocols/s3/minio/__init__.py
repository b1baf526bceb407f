"""What MinIO adds to the S3 API, and the requests that it reads differently (`s3.like_minio`)."""
