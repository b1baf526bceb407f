"""Searches a byte array of fixed-size entries that are sorted by the chunk id with which each begins. Does no I/O.

Python objects would need four times the memory.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from chunkd.protocol.chunk_format import ID_BYTES

type Entries = bytes | bytearray


def locate_entry(entries: Entries, size: int, chunk_id: Entries) -> slice:
    """Return the slice of `entries` that holds the chunk's entry. If there is none, return an empty slice at the
    position where the entry belongs."""
    start = size * bisect_left(range(0, len(entries), size), chunk_id, key=lambda at: entries[at : at + ID_BYTES])
    return slice(start, start + size if entries[start : start + ID_BYTES] == chunk_id else start)


def ids_after(entries: Entries, size: int, after: Entries) -> Iterator[bytes]:
    """Iterate over the chunk ids in `entries` that are greater than `after`, in order."""
    starts = range(0, len(entries), size)
    first = bisect_right(starts, after, key=lambda at: entries[at : at + ID_BYTES])
    return (bytes(entries[at : at + ID_BYTES]) for at in starts[first:])
