"""Administration as MinIO's users know it: the API of `mc admin`, and MinIO's configuration variables."""
