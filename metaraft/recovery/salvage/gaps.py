"""A set of key ranges, which records where a salvaged database has lost rows. Does no I/O. Its size depends on the
amount of damage, not on the size of the database."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

from metaraft.rows.schema import STATE_KEY, prefix_range_end

type KeyRange = tuple[bytes, bytes]
"""A range of row keys: the start (inclusive) and the stop (exclusive)."""

ALL_ROWS: KeyRange = (STATE_KEY, b"\xf0")
"""The key range that contains all replicated rows."""


def single_key_range(key: bytes) -> KeyRange:
    return key, key + b"\0"


def prefix_range(start: bytes) -> KeyRange:
    """Return the range of all keys that have the prefix `start`."""
    return start, prefix_range_end(start)


class Gaps:
    """The key ranges whose rows are unknown, kept disjoint and sorted."""

    def __init__(self, ranges: Iterable[KeyRange] = ()) -> None:
        self._edges: list[bytes] = []  # alternating start and stop keys of the ranges
        for one in ranges:
            self.add(one)

    def __bool__(self) -> bool:
        return bool(self._edges)

    def __iter__(self) -> Iterator[KeyRange]:
        return zip(self._edges[::2], self._edges[1::2], strict=True)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._edges, key) % 2 == 1

    def add(self, keys: KeyRange) -> None:
        self._add_or_remove(keys, 0)

    def remove(self, keys: KeyRange) -> None:
        self._add_or_remove(keys, 1)

    def intersection(self, keys: KeyRange) -> list[KeyRange]:
        """Return the intersections of the gaps (key ranges whose rows are unknown) with the range `keys`."""
        start, stop = keys
        low, high = bisect_right(self._edges, start), bisect_left(self._edges, stop)
        edges = [start] * (low % 2) + self._edges[low:high] + [stop] * (high % 2) if start < stop else []
        return [*zip(edges[::2], edges[1::2], strict=True)]

    def _add_or_remove(self, keys: KeyRange, parity: int) -> None:
        start, stop = max(keys[0], ALL_ROWS[0]), min(keys[1], ALL_ROWS[1])
        if start < stop:
            low, high = bisect_left(self._edges, start), bisect_right(self._edges, stop)
            self._edges[low:high] = [start] * (low % 2 == parity) + [stop] * (high % 2 == parity)
