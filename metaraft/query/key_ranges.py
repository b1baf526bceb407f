"""Key ranges and paging of bucket listings. Only reads rows.

The key of a listed row consists of the bucket's prefix, the object key, a NUL, and a suffix that distinguishes the rows
of one object. So rows are in byte order of the object keys.

A page merges rows and **common prefixes**. A common prefix represents all keys that begin with it, and costs one seek
regardless of their number. A common prefix is sorted like a key with the same text, and so before every other key of
its group. Therefore a page whose marker is within such a group starts after the entire group.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from cluster.limits import KEY_BYTES_MAX, MIB
from metaraft.rows.schema import Reader, prefix_range_end

PAGE_BYTES_MAX = 4 * MIB
"""The size at which a page of a listing ends early, because a page must fit into one RPC frame (8 MiB)."""

_NUL = b"\x00"


class RowSpan(NamedTuple):
    """A range of row keys, from `start` (inclusive) to `stop` (exclusive)."""

    start: bytes
    stop: bytes


class Scannable(Protocol):
    """The part of a `Reader` that a listing needs."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]: ...


def common_prefix_of_key(key: bytes, prefix: bytes, delimiter: bytes) -> bytes | None:
    """Return the common prefix under which a delimited listing groups `key`, or None if the key is listed
    individually."""
    if not delimiter:
        return None
    found = key.find(delimiter, len(prefix))
    return None if found < 0 else key[: found + len(delimiter)]


def row_key_after_object(base: bytes, key: bytes) -> bytes:
    """Return the smallest row key that sorts after all rows of the object `key`."""
    return base + key + b"\x01"


def row_range_after_marker(
    base: bytes, prefix: bytes, delimiter: bytes, marker: bytes, within_key: Callable[[], bytes] | None = None
) -> RowSpan | None:
    """Return the range of rows of all keys that have `prefix` and sort after `marker`, or None if the range is empty.

    `base` is the prefix of the bucket's row keys. Pass `within_key` if the marker refers to one row of the key
    `marker`, and not to the entire key. `within_key` then returns the row key to start at.
    """
    if len(prefix) > KEY_BYTES_MAX or _NUL in prefix:
        return None
    start = base + prefix
    stop = prefix_range_end(start)
    # The greatest possible object key that does not sort after the pagination marker. Keys contain no NUL, and have at
    # most KEY_BYTES_MAX bytes.
    key = marker.partition(_NUL)[0][:KEY_BYTES_MAX]
    if key:
        group = common_prefix_of_key(key, prefix, delimiter) if key.startswith(prefix) else None
        if group is not None:
            start = max(start, prefix_range_end(base + group))
        elif within_key is not None and key == marker:
            start = max(start, within_key())
        else:
            start = max(start, row_key_after_object(base, key))
    return RowSpan(start, stop) if start < stop else None


def scan_with_common_prefixes(
    rows: Scannable, span: RowSpan, base: bytes, tail_bytes: int, prefix: bytes, delimiter: bytes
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
            group = common_prefix_of_key(key, prefix, delimiter)
            yield row_key, key, value, group
            if group is not None:
                position = prefix_range_end(base + group)
                break


def scan_prefix_after_cursor(rows: Reader, begin: bytes, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the rows whose keys begin with `begin`. If `cursor` is not empty, start after the row
    `begin + cursor`."""
    return rows.scan(begin + cursor + _NUL if cursor else begin, prefix_range_end(begin))
