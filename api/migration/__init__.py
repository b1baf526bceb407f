"""Moves data between Trilith and other stores: import, export, and the takeover of MinIO's drives."""
