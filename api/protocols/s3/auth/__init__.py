"""Signatures V4 and V2, presigned URLs, POST policies, signed bodies."""
