"""The APIs of the object port: S3, REST, IAM and STS, and the protocol between edges and their origin. All of them are
built on `api.core`."""
