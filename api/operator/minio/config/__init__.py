"""Translates MinIO's variables, and the keys of `mc admin config`, into settings and notification targets."""
