"""Sorts and joins streams of records that do not fit into memory."""

import heapq
import os
import tempfile
import weakref
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby, pairwise
from pathlib import Path

RECORDS_IN_MEMORY = 16_384
"""The number of records that are sorted in memory at a time. They need less than 2 MB."""

_RECORDS_PER_READ = 32
_MERGE_RUNS_MAX = 1024
"""The maximum number of sorted runs that are merged in one pass. Their buffers need less than 3 MB."""


class SortedRecords:
    """A set of equally sized records, stored in an unnamed temporary file in `folder`. Iteration yields them in byte
    order."""

    def __init__(self, folder: Path, records: Iterable[bytes] = ()) -> None:
        self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 - closed with this object
        weakref.finalize(self, self._file.close)
        self._bounds = [0]  # file offsets at which the sorted runs start and end
        self._unsorted: list[bytes] = []
        self._size = 0
        for record in records:
            self.add(record)

    def add(self, record: bytes) -> None:
        self._size = len(record)
        self._unsorted.append(record)
        if len(self._unsorted) >= RECORDS_IN_MEMORY:
            self._spill_to_file()

    def __bool__(self) -> bool:
        return self._size > 0

    def __iter__(self) -> Iterator[bytes]:
        self._spill_to_file()
        while len(self._bounds) > _MERGE_RUNS_MAX + 1:
            self._append_sorted_run(self._merge_sorted_runs(self._bounds[: _MERGE_RUNS_MAX + 1]))
            del self._bounds[:_MERGE_RUNS_MAX]
        return self._merge_sorted_runs(self._bounds)

    def make_prefix_finder(self) -> Callable[[bytes], list[bytes]]:
        """Return a thread-safe function that finds the records with a given prefix, among the records added so far.

        Unlike with `SortedLookup`, the prefixes may be requested in any order.
        """
        self._append_sorted_run(iter(self))
        del self._bounds[:-2]
        offsets = range(self._bounds[0], self._bounds[1], self._size or 1)

        def find(prefix: bytes) -> list[bytes]:
            first = bisect_left(offsets, prefix, key=partial(os.pread, self._file.fileno(), self._size))
            return SortedLookup(
                self._read(offsets[first], offsets.stop) if first < len(offsets) else ()
            ).take_records_with_prefix(prefix)

        return find

    def _spill_to_file(self) -> None:
        if self._unsorted:
            self._append_sorted_run(sorted(self._unsorted))
            self._unsorted = []

    def _append_sorted_run(self, records: Iterable[bytes]) -> None:
        self._file.writelines(records)
        self._file.flush()
        self._bounds.append(self._file.tell())

    def _merge_sorted_runs(self, bounds: list[int]) -> Iterator[bytes]:
        return (record for record, _ in groupby(heapq.merge(*(self._read(*pair) for pair in pairwise(bounds)))))

    def _read(self, start: int, stop: int) -> Iterator[bytes]:
        step = self._size * _RECORDS_PER_READ
        for offset in range(start, stop, step):
            yield from split_records(os.pread(self._file.fileno(), min(step, stop - offset), offset), self._size)


class SortedLookup:
    """Finds records by prefix in a sorted stream. The prefixes must be requested in ascending order."""

    def __init__(self, records: Iterable[bytes]) -> None:
        self._records = iter(records)
        self._next = next(self._records, None)

    def take_records_with_prefix(self, prefix: bytes) -> list[bytes]:
        """Advance the stream to the given prefix, and return the records that start with it."""
        found = []
        while self._next is not None and (head := self._next[: len(prefix)]) <= prefix:
            if head == prefix:
                found.append(self._next)
            self._next = next(self._records, None)
        return found


def split_records(data: bytes, size: int) -> Iterator[bytes]:
    """Split `data` into records of `size` bytes, ignoring an incomplete record at the end."""
    return (data[start : start + size] for start in range(0, len(data) - size + 1, size))
