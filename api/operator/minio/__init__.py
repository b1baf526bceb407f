"""MinIO-compatible administration: the API behind `mc admin`, and MinIO's configuration variables."""
