"""Bucket settings in S3's XML. Each file declares one `SETTING`, which `api.protocols.s3.buckets.configurations`
serves."""
