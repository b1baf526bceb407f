"""One byte range of an object (RFC 9110 14). Pure.

A range that the RFC calls invalid is ignored, as are other units, and several ranges in one header: the answer is the
whole object (14.2). A range that is valid and has no byte of the object is refused. Of an empty object that is every
range but the last N bytes, which are the whole of it, and no Content-Range can say that (14.1.2; S3 does the same).
"""

import re
from typing import NamedTuple

from cluster.errors import Refused

_OFFSET_MAX = 1 << 62  # beyond any object, and msgpack can encode it
_RANGE = re.compile(r"bytes=([0-9]{0,4000})-([0-9]{0,4000})", re.IGNORECASE | re.ASCII)
"""Up to 4,000 digits, because Python parses integers of up to 4,300."""


class Span(NamedTuple):
    """Bytes `start` up to `stop`, `stop` not among them."""

    start: int
    stop: int


def parse_range(header: str | None, size: int) -> Span | None:
    """The requested span, None for the whole object. Raises Refused (InvalidRange), which becomes a 416.

    `size` is the object's. A span is never empty and ends at most at `size`.
    """
    requested = _one_range(header)
    if header is None or requested is None:
        return None
    first, last = requested
    if first is None:
        if last == 0:
            raise _refused(header, size, "it has no byte")
        return Span(max(0, size - last), size) if size else None
    if first >= size:
        raise _refused(header, size, "it begins after the end")
    return Span(first, min(last + 1, size))


def range_hint(header: str | None) -> tuple[int, int | None]:
    """Start and greatest length of the requested span without knowing the size. A negative start is from the end."""
    if (requested := _one_range(header)) is None:
        return 0, None
    first, last = requested
    if first is None:
        return -min(last, _OFFSET_MAX), None
    return min(first, _OFFSET_MAX), min(last + 1 - first, _OFFSET_MAX)


def content_range(span: Span, size: int) -> str:
    """The value of Content-Range for a 206."""
    return f"bytes {span.start}-{span.stop - 1}/{size}"


def _one_range(header: str | None) -> tuple[int | None, int] | None:
    """First and last byte of a header's single valid range; (None, n) for the last n bytes."""
    match = None if header is None else _RANGE.fullmatch(header)
    if match is None or match[1] == match[2] == "":
        return None
    if not match[1]:
        return None, int(match[2])
    first = int(match[1])
    last = int(match[2]) if match[2] else max(first, _OFFSET_MAX)
    return (first, last) if first <= last else None


def _refused(header: str, size: int, why: str) -> Refused:
    return Refused(
        "InvalidRange",
        f"range {header[:80]!r} cannot be served from {size} bytes: {why}",
        detail={"content_range": f"bytes */{size}"},
    )
