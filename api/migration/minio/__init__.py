"""Replaces a MinIO server: reads its command line, its drives and its users, and copies them into a cluster."""
