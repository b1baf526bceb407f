"""Parses x-amz-content-sha256, which states how a body is signed and framed (S3 API Reference, 'Authenticating
Requests: Using the Authorization Header').

The value is the last line of the canonical request, so the signature covers it.
"""

import re
from collections.abc import Mapping
from functools import lru_cache

from api.protocols.s3.protocol.errors import invalid_argument
from api.runtime.http.records import record

HEADER = "x-amz-content-sha256"
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"

_SHA256 = re.compile(r"[0-9a-fA-F]{64}")


@record
class UnsignedPayload:
    """A request body whose content is not covered by the signature."""


@record
class HashedPayload:
    """A request body that is signed in one piece, by its SHA-256."""

    sha256: bytes


@record
class ChunkedPayload:
    """A request body in aws-chunked framing. If `signed` is set, each chunk has a signature. If `trailer` is set,
    trailing headers may follow the last chunk."""

    signed: bool
    trailer: bool


type Payload = UnsignedPayload | HashedPayload | ChunkedPayload

_CHUNKED: Mapping[str, ChunkedPayload] = {
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": ChunkedPayload(signed=True, trailer=False),
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": ChunkedPayload(signed=True, trailer=True),
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER": ChunkedPayload(signed=False, trailer=True),
}


@lru_cache(maxsize=8)
def parse_content_sha256(text: str) -> Payload:
    """Parse a value of x-amz-content-sha256. Raises Refused (InvalidArgument)."""
    if text == UNSIGNED_PAYLOAD:
        return UnsignedPayload()
    if _SHA256.fullmatch(text):
        return HashedPayload(bytes.fromhex(text))
    if text in _CHUNKED:
        return _CHUNKED[text]
    allowed = f"{UNSIGNED_PAYLOAD}, {', '.join(_CHUNKED)} or a valid sha256 value."
    raise invalid_argument(HEADER, text, f"{HEADER} must be {allowed}")


def parse_payload_header(headers: Mapping[str, str]) -> Payload:
    """Parse x-amz-content-sha256 of a request whose signature does not cover the body. The default is an unsigned body.

    Raises Refused (InvalidArgument) for an invalid value.
    """
    return parse_content_sha256(headers.get(HEADER, UNSIGNED_PAYLOAD))
