"""Validates bucket names and object keys.

Bucket names follow S3's 'General purpose bucket naming rules', except that the suffix `-an` is allowed here; S3
reserves it for the namespace of an account. A key is 1 to 1,024 bytes of UTF-8 with any characters except U+0000 (S3,
'Naming objects').
"""

import re

from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX

_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_IPV4 = re.compile(r"\d+\.\d+\.\d+\.\d+")
_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def is_possible_bucket_name(name: str) -> bool:
    """Return whether an existing bucket could have this name.

    This is less strict than the rules for new buckets, because S3 reserves more names over the years and existing
    buckets keep their names.
    """
    return _BUCKET.fullmatch(name) is not None


def bucket_name_error(name: str, *, like_minio: bool = False) -> str | None:
    """Return the reason why a new bucket may not have this name, or None if the name is valid.

    With `like_minio`, the only reserved names are those that address a bucket snapshot.
    """
    if not _BUCKET.fullmatch(name):
        return "it must be 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at each end"
    if ".." in name:
        return "it must not have two dots in a row"
    if _IPV4.fullmatch(name):
        return "it must not look like an IP address"
    for part in () if like_minio else _PREFIXES:
        if name.startswith(part):
            return f"it must not begin with {part!r}"
    for part in (ALIAS_SUFFIX,) if like_minio else _SUFFIXES:
        if name.endswith(part):
            return f"it must not end with {part!r}"
    return None


def check_bucket_name(name: str, *, like_minio: bool = False) -> str:
    """Return the name if a new bucket may have it. Raises Refused (InvalidBucketName)."""
    reason = bucket_name_error(name, like_minio=like_minio)
    if reason is not None:
        raise Refused("InvalidBucketName", f"bucket name {name[:80]!r} is not allowed: {reason}")
    return name


def decode_key(raw: bytes) -> str:
    """Decode and validate an object key. Raises Refused (KeyTooLong, InvalidKey)."""
    if len(raw) > KEY_BYTES_MAX:
        raise Refused(
            "KeyTooLong",
            f"the key has {len(raw)} bytes; at most {KEY_BYTES_MAX} are allowed",
            limit={"key_bytes_max": KEY_BYTES_MAX},
        )
    if not raw:
        raise Refused("InvalidKey", f"the key is empty; 1 to {KEY_BYTES_MAX} bytes are allowed")
    if b"\0" in raw:
        raise Refused("InvalidKey", "the key has a NUL byte; any other character is allowed")
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        raise Refused("InvalidKey", f"the key is not UTF-8: {error.reason} at byte {error.start}") from None
