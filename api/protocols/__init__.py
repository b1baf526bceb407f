"""The APIs of the object port: S3, REST, IAM and STS, and the protocol that edges use. They call `api.core`."""
