"""Lets queries see the rows that an open write transaction has changed, which LMDB shows to no other transaction.

The writer publishes a copy of its changed rows, and a query reads that copy on top of the last committed rows. A
published copy never changes, so any thread may read it without a lock.
"""

import heapq
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple, override

from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.verified_rows import VerifyingReader

type _Row = tuple[bytes, bytes]


class UncommittedRows(NamedTuple):
    """The rows that a transaction has changed by executing the log up to the index `executed`.

    `values` has None for a deleted row. `keys` has the keys of `values` in order.
    """

    executed: int
    values: Mapping[bytes, bytes | None]
    keys: Sequence[bytes]

    def updated(self, executed: int, changes: Mapping[bytes, bytes | None]) -> UncommittedRows:
        """Return a copy that includes later changes."""
        new_keys = [key for key in changes if key not in self.values]
        return UncommittedRows(executed, {**self.values, **changes}, sorted([*self.keys, *new_keys]))

    def on_top_of(self, committed: VerifyingReader) -> VerifyingReader:
        """Return a reader that prefers these rows to those of `committed`, which must be older."""
        return (_MergingThreadReader if isinstance(committed, ThreadReader) else _MergingReader)(committed, self)

    def scan(self, start: bytes, stop: bytes) -> Iterator[_Row]:
        """Yield the written rows in [start, stop) in order."""
        keys = map(self.keys.__getitem__, range(bisect_left(self.keys, start), len(self.keys)))
        return ((key, value) for key in takewhile(stop.__gt__, keys) if (value := self.values[key]) is not None)


class _MergingReader(VerifyingReader):
    def __init__(self, committed: VerifyingReader, changed: UncommittedRows) -> None:
        vars(self).update(vars(committed))
        self._changed = changed

    @override
    def get(self, key: bytes) -> bytes | None:
        return self._changed.values[key] if key in self._changed.values else super().get(key)

    @override
    def first(self, start: bytes, stop: bytes, skips_long: bool = False) -> _Row | None:
        if written := next(self._changed.scan(start, stop), None):
            stop = written[0]
        while start < stop and (row := super().first(start, stop, skips_long)):
            if row[0] not in self._changed.values:
                return row
            start = row[0] + b"\0"
        return written

    @override
    def scan(self, start: bytes, stop: bytes) -> Iterator[_Row]:
        unchanged = (row for row in super().scan(start, stop) if row[0] not in self._changed.values)
        yield from heapq.merge(self._changed.scan(start, stop), unchanged)


class _MergingThreadReader(_MergingReader, ThreadReader):
    pass
