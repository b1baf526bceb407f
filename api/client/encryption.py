"""Builds the headers with which the client requests server-side encryption, or sends its own key."""

import base64
import contextlib
import hashlib
from collections.abc import Mapping
from pathlib import Path

from cluster.errors import Refused
from cluster.input_files import read_bytes
from cluster.text import decode_text

_SSE = "x-amz-server-side-encryption"
_SOURCE_SSE = "x-amz-copy-source-server-side-encryption"
_KEY_BYTES = 32


def kms_or_sse_s3_headers(name: str | None) -> dict[str, str]:
    """Return the headers for SSE-KMS with the named key, or for SSE-S3 if `name` is None."""
    return {_SSE: "AES256"} if name is None else {_SSE: "aws:kms", f"{_SSE}-aws-kms-key-id": name}


def read_customer_key(file: Path) -> bytes:
    """Read an SSE-C key from a file. Raises Refused (InvalidArgument) if it is not a valid key, and OSError."""
    key = read_bytes(file)
    if len(key) != _KEY_BYTES:
        with contextlib.suppress(ValueError):
            text = decode_text(key).strip()
            key = bytes.fromhex(text) if len(text) == 2 * _KEY_BYTES else base64.b64decode(text, validate=True)
    if len(key) != _KEY_BYTES:
        raise Refused("InvalidArgument", f"{file} must have a key of {_KEY_BYTES} bytes: raw, in hex or in base64")
    return key


def customer_key_headers(file: Path, *, of_source: bool = False) -> dict[str, str]:
    """Return the SSE-C headers for the key in a file. Raises Refused (InvalidArgument) for an invalid key, and
    OSError."""
    key = read_customer_key(file)
    prefix, md5 = _SOURCE_SSE if of_source else _SSE, hashlib.md5(key, usedforsecurity=False).digest()
    values = {"algorithm": "AES256", "key": base64.b64encode(key).decode(), "key-md5": base64.b64encode(md5).decode()}
    return {f"{prefix}-customer-{name}": value for name, value in values.items()}


def matches_requested_encryption(headers: Mapping[str, str], stored: Mapping[str, str] | None) -> bool:
    """Return whether an object's encryption, given as `stored`, matches what the headers request."""
    if _SSE not in headers:
        return f"{_SSE}-customer-key" not in headers or stored == {"mode": "SSE-C"}
    key = headers.get(f"{_SSE}-aws-kms-key-id")
    if key is None:
        return stored is not None and stored["mode"] != "SSE-C"
    return stored == {"mode": "SSE-KMS", "key": key.rpartition("/")[2]}
