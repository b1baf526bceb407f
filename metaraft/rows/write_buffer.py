"""Collects the state machine's changes in memory, and writes them to the database together. Does no I/O.

A row that many commands change is then written and hashed once. The other rows are written in one short loop and in key
order, which costs less than writing each between the steps of its command (measured). Likewise, `read_ahead`
looks up the rows of many commands in one loop.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator

from metaraft.rows.schema import Kind, Rows, versions_range_end

BUFFERED_ROWS_MAX = 4096
"""The number of changed rows from which the buffer is written without waiting for the commit."""

READ_AHEAD_BYTES_MAX = 1024 * 1024
"""The size of the versions from which `read_ahead` stops. It bounds the memory for a batch of deletes."""

_VERSION = int(Kind.VERSION)


class WriteBuffer:
    """Implements `Rows` on top of `stored`, which has all changes only after `flush`.

    The buffer outlives transactions, as the state machine does. Replace `stored` only while the buffer is empty.
    """

    def __init__(self, stored: Rows) -> None:
        self.stored = stored
        self._values: dict[bytes, bytes | None] = {}  # None for a deleted row
        self._keys: list[bytes] = []  # the keys of `_values` in order
        self._inserted: set[bytes] = set()
        self._found: dict[bytes, bytes | None] = {}  # what `stored.get` has returned since the last flush
        self._newest: dict[tuple[bytes, bytes], tuple[bytes, bytes] | None] = {}  # the same for `stored.first`

    def read_ahead(self, keys: Iterable[bytes]) -> None:
        """Look up the rows that the next commands will need. A `versions_prefix` stands for its newest version."""
        get, first = self.stored.get, self.stored.first
        found, newest = self._found, self._newest = {}, {}
        bytes_left = READ_AHEAD_BYTES_MAX
        for key in keys:
            if key[0] != _VERSION:
                found[key] = get(key)
                continue
            stop = versions_range_end(key)
            row = newest[key, stop] = first(key, stop)
            if row is not None and (bytes_left := bytes_left - len(row[1])) < 0:
                return

    def get(self, key: bytes) -> bytes | None:
        if key in self._values:
            return self._values[key]
        return self._found[key] if key in self._found else self.stored.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if (at := bisect_left(keys := self._keys, start)) < len(keys) and keys[at] < stop:
            self.flush()
        return self._newest[span] if (span := (start, stop)) in self._newest else self.stored.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        self.flush()  # also rows outside the range, because a flush during the scan would move its cursor
        yield from self.stored.scan(start, stop)

    def put(self, key: bytes, value: bytes) -> None:
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value

    def insert(self, key: bytes, value: bytes) -> None:
        if key in self._values:
            self.flush()
        insort(self._keys, key)
        self._values[key] = value
        self._inserted.add(key)

    def delete(self, key: bytes) -> None:
        if key in self._values:
            self.flush()
        insort(self._keys, key)
        self._values[key] = None

    def flush_if_full(self) -> None:
        if len(self._keys) >= BUFFERED_ROWS_MAX:
            self.flush()

    def flush(self) -> None:
        """Write all changes to `stored`. After an error, discard the buffer."""
        stored, values, inserted = self.stored, self._values, self._inserted
        for key in self._keys:
            if (value := values[key]) is None:
                stored.delete(key)
            elif key in inserted:
                stored.insert(key, value)
            else:
                stored.put(key, value)
        self._values, self._keys, self._inserted = {}, [], set()
        self._found, self._newest = {}, {}
