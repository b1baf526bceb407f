"""Key ranges and paging of bucket listings. Pure.

The key of a listed row consists of the bucket's prefix, the object key, a NUL, and a suffix that distinguishes the rows
of one object. So rows are in byte order of the object keys.

A page merges rows and **common prefixes**. A common prefix stands for all keys that begin with it, and costs one seek
however many keys these are. A common prefix sorts as itself, and so before every other key of its group. Therefore a
page whose marker lies within such a group starts after the whole group.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from cluster.limits import KEY_BYTES_MAX, MIB
from metaraft.rows.schema import Reader, successor

PAGE_BYTES_MAX = 4 * MIB
"""A longer page ends early, because a page is sent in one frame (8 MiB)."""

_NUL = b"\x00"


class Span(NamedTuple):
    """The rows of [start, stop)."""

    start: bytes
    stop: bytes


class Scannable(Protocol):
    """The part of a `Reader` that a listing needs."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]: ...


def group_of(key: bytes, prefix: bytes, delimiter: bytes) -> bytes | None:
    """The common prefix that stands for a key, or None."""
    if not delimiter:
        return None
    found = key.find(delimiter, len(prefix))
    return None if found < 0 else key[: found + len(delimiter)]


def after_key(base: bytes, key: bytes) -> bytes:
    """The least row key after all rows of an object."""
    return base + key + b"\x01"


def span_after(
    base: bytes, prefix: bytes, delimiter: bytes, marker: bytes, within_key: Callable[[], bytes] | None = None
) -> Span | None:
    """The rows of all keys with a prefix that come after a marker. None: there can be none.

    `base` is the prefix of the bucket's row keys. Pass `within_key` if the marker names one row of the key `marker` and
    not the whole key. `within_key` then returns the row key to start at.
    """
    if len(prefix) > KEY_BYTES_MAX or _NUL in prefix:
        return None
    start = base + prefix
    stop = successor(start)
    # The greatest possible key that is not above the marker: keys have no NUL, and at most KEY_BYTES_MAX bytes.
    key = marker.partition(_NUL)[0][:KEY_BYTES_MAX]
    if key:
        group = group_of(key, prefix, delimiter) if key.startswith(prefix) else None
        if group is not None:
            start = max(start, successor(base + group))
        elif within_key is not None and key == marker:
            start = max(start, within_key())
        else:
            start = max(start, after_key(base, key))
    return Span(start, stop) if start < stop else None


def scan_groups(
    rows: Scannable, span: Span, base: bytes, tail_bytes: int, prefix: bytes, delimiter: bytes
) -> Iterator[tuple[bytes, bytes, bytes, bytes | None]]:
    """Yield (row key, object key, value, common prefix) for each row of a span. A common prefix yields only its first
    row.

    `tail_bytes` is the length of a row key after the object key.
    """
    position: bytes | None = span.start
    while position is not None:
        start, position = position, None
        for row_key, value in rows.scan(start, span.stop):
            key = row_key[len(base) : -tail_bytes]
            group = group_of(key, prefix, delimiter)
            yield row_key, key, value, group
            if group is not None:
                position = successor(base + group)
                break


def scan_after(rows: Reader, begin: bytes, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The rows whose keys begin with `begin`, after the row `begin + cursor` if there is a cursor."""
    return rows.scan(begin + cursor + _NUL if cursor else begin, successor(begin))
