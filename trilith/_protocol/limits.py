"""The units of size, and the limits that a client must know."""

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

UPLOAD_PARTS_MAX = 10_000
"""The highest part number, and so the maximum number of parts (S3: Amazon S3 multipart upload limits)."""
