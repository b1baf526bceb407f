"""Continuation tokens for listings. A token is an opaque encoding of the marker after which the next page starts. Does
no I/O.

A token includes a format version and a short digest, so that arbitrary text is refused instead of being treated as a
marker. The token is not a secret, because a client that may list a bucket may start at any key.
"""

import base64

from blake3 import blake3

from api.protocols.s3.protocol.errors import invalid_argument
from cluster.text import decode_base64url

_VERSION = b"1"
_CONTEXT = "trilith 2026 S3 continuation token v1"
_DIGEST_BYTES = 4
_CHARACTERS_MAX = 2048
"""The maximum length of a continuation token. The token for a key of 1,024 bytes has 1,376 characters."""


def encode_token(marker: str) -> str:
    """Encode a listing marker as a continuation token."""
    raw = marker.encode()
    return base64.urlsafe_b64encode(_VERSION + _token_digest(raw) + raw, padded=False).decode()


def decode_token(token: str) -> str:
    """Return the listing marker that a continuation token encodes. Raises Refused (InvalidArgument) if the token is
    invalid."""
    try:
        if len(token) > _CHARACTERS_MAX:
            raise ValueError("the continuation token is too long")
        raw = decode_base64url(token)
        version, digest, marker = raw[:1], raw[1 : 1 + _DIGEST_BYTES], raw[1 + _DIGEST_BYTES :]
        if version != _VERSION or digest != _token_digest(marker):
            raise ValueError("the continuation token has a wrong version or digest")
        return marker.decode()
    except ValueError:
        message = "The continuation token provided is incorrect"
        raise invalid_argument("continuation-token", token, message) from None


def _token_digest(raw: bytes) -> bytes:
    return blake3(raw, derive_key_context=_CONTEXT).digest(_DIGEST_BYTES)
