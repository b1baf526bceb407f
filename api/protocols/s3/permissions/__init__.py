"""Access rules of buckets and objects in S3's formats: policies, ACLs, ownership, public access block."""
