"""Commands that copy buckets, objects and users of other S3 stores into this cluster."""
