"""The start of `trilith server` on the folders of MinIO: it copies their data once, or moves it."""
