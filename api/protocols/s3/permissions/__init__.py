"""The S3 handlers for access control of buckets and objects: policies, ACLs, object ownership and the public access
block."""
