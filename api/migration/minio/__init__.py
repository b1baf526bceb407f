"""Replaces a MinIO server: accepts its command line, reads its drives and users, and copies them into a cluster."""
