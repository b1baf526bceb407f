"""Parses a Range header with a single byte range (RFC 9110 14). Does no I/O.

An invalid range, a unit other than bytes, and a header with several ranges are ignored, so the response contains the
entire object (14.2). A valid range that contains no byte of the object is refused. For an empty object, this applies to
every range except a suffix range (the last N bytes). A suffix range selects the entire empty object, which a
Content-Range cannot express (14.1.2; S3 behaves the same way).
"""

import re
from typing import NamedTuple

from cluster.errors import Refused

_OFFSET_MAX = 1 << 62  # larger than any object, and small enough for msgpack
_RANGE = re.compile(r"bytes=([0-9]{0,4000})-([0-9]{0,4000})", re.IGNORECASE | re.ASCII)
"""Matches a single byte range. Each number may have up to 4,000 digits, because Python parses integers of up to 4,300
digits."""


class Span(NamedTuple):
    """A byte range from `start` (inclusive) to `stop` (exclusive)."""

    start: int
    stop: int


def parse_range(header: str | None, size: int) -> Span | None:
    """Return the byte range that a Range header selects from an object of `size` bytes, or None for the entire object.

    The range is never empty, and ends at or before `size`. Raises Refused (InvalidRange, status 416) if the range
    contains no byte of the object.
    """
    requested = _parse_single_range(header)
    if header is None or requested is None:
        return None
    first, last = requested
    if first is None:
        if last == 0:
            raise _invalid_range_error(header, size, "the range is empty")
        return Span(max(0, size - last), size) if size else None
    if first >= size:
        raise _invalid_range_error(header, size, "the range starts after the end of the object")
    return Span(first, min(last + 1, size))


def requested_start_and_length(header: str | None) -> tuple[int, int | None]:
    """Return the start and the maximum length of the requested range, for use before the object's size is known.

    A negative start is relative to the end of the object.
    """
    if (requested := _parse_single_range(header)) is None:
        return 0, None
    first, last = requested
    if first is None:
        return -min(last, _OFFSET_MAX), None
    return min(first, _OFFSET_MAX), min(last + 1 - first, _OFFSET_MAX)


def content_range(span: Span, size: int) -> str:
    """Return the value of the Content-Range header for a 206 response."""
    return f"bytes {span.start}-{span.stop - 1}/{size}"


def _parse_single_range(header: str | None) -> tuple[int | None, int] | None:
    """Return the first and last byte of a header's range, or (None, n) for the last n bytes.

    Returns None unless the header contains exactly one valid range.
    """
    match = None if header is None else _RANGE.fullmatch(header)
    if match is None or match[1] == match[2] == "":
        return None
    if not match[1]:
        return None, int(match[2])
    first = int(match[1])
    last = int(match[2]) if match[2] else max(first, _OFFSET_MAX)
    return (first, last) if first <= last else None


def _invalid_range_error(header: str, size: int, why: str) -> Refused:
    return Refused(
        "InvalidRange",
        f"the range {header[:80]!r} is not valid for an object of {size} bytes: {why}",
        detail={"content_range": f"bytes */{size}"},
    )
