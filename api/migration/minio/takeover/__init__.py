"""The takeover: when `trilith server` first starts on MinIO's folders, it copies or moves their data into the
cluster."""
