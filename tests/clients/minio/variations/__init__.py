"""Variations of the requests of real clients, which are sent to MinIO and to Trilith to compare the responses."""
