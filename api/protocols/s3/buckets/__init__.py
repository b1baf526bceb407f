"""Handlers that create, delete and list buckets, and list their contents."""
