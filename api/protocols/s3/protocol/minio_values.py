"""Normalizes numbers, ETags, ranges and queries that MinIO accepts but S3 does not. Does no I/O."""

import re

from api.protocols.s3.protocol.routing import is_application_parameter
from api.runtime.http.messages import parse_query

_NUMBER = re.compile(r"\+?([0-9]{1,40})")
_SPAN = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")


def normalize_number(text: str) -> str:
    """Remove a plus sign and leading zeros from a number. Return any other text unchanged."""
    return str(int(found[1])) if (found := _NUMBER.fullmatch(text)) else text


def normalize_etag(text: str) -> str:
    """Remove the extra pair of quotes from an ETag that a client has quoted twice."""
    return text[1:-1] if len(text) > 4 and text[:2] == text[-2:] == '""' else text


def normalize_range(text: str) -> str:
    """Replace a range that ends before its start with an unsatisfiable range.

    S3 ignores such a range, so a client that reads at the end of an object would get the entire object.
    """
    found = _SPAN.fullmatch(text)
    return "bytes=-0" if found and int(found[1]) > int(found[2]) else text


def normalize_query(query: bytes) -> bytes:
    """Return the query without exact duplicates and without application-specific parameters. Raises the errors of
    `parse_query`."""

    def is_kept(item: bytes) -> bool:
        return not any(value and is_application_parameter(name, "GET") for name, value in parse_query(item).items())

    return b"&".join([item for item in dict.fromkeys(query.split(b"&")) if is_kept(item)])
