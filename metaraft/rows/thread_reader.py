"""Reads a database that is not in the page cache from a thread, without holding the GIL while it waits for a page.

py-lmdb touches every 4,096th byte of a value without the GIL, and then copies the value with the GIL (`preload.h`). A
long value begins after a page header, so py-lmdb can miss the value's last page. This module loads that page first.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from hashlib import sha256
from math import inf
from typing import cast, override

import lmdb

from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.verified_gaps import GapVerifyingReader

LISTING_TIME_LIMIT_S = 0.5
"""The time after which a page of a listing is cut off, so that the client requests the rest. It is far below the
timeout of one attempt."""

_GIL_RELEASE_BYTES = 2048  # hashlib releases the GIL for inputs of at least this size

_ROWS_BEFORE_READ_AHEAD = 8  # so that lookups and short ranges cost nothing


class _ReadAhead:
    """The state of `PrefetchingReader.follow_listing` for one key range."""

    rows = 0
    due = b""
    steps: Generator[bytes, bytes] | None = None


class _ListingTimeout(Exception):
    pass


def _preload_and_copy_value(value: memoryview) -> bytes:
    if len(value) > _GIL_RELEASE_BYTES:
        sha256(value[-_GIL_RELEASE_BYTES:])
    return bytes(value)


class ThreadReader(GapVerifyingReader):
    """A row reader for use in a thread. Like `GapVerifyingReader` it checks that no damaged page hides a row, but it
    releases the GIL while it waits for pages."""

    copy = staticmethod(_preload_and_copy_value)

    _read_aheads: defaultdict[bytes, _ReadAhead] | None = None  # during a listing, by the end of each key range

    @override
    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if (row := super().first(start, stop)) is not None and self._read_aheads is not None:
            self._read_ahead(self._read_aheads[stop], row[0], stop)
        return row

    @override
    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        ahead = _ReadAhead()
        for row in super().scan(start, stop):
            if row[0] >= ahead.due:
                self._read_ahead(ahead, row[0], stop)
            yield row

    def _read_ahead(self, ahead: _ReadAhead, key: bytes, stop: bytes) -> None:
        ahead.rows += 1
        if key >= ahead.due and ahead.rows > _ROWS_BEFORE_READ_AHEAD:
            if ahead.steps is None:
                ahead.steps = PrefetchingReader(self._gaps.tree, self._txn, self._gaps.root).follow_listing(stop)
                next(ahead.steps)
            ahead.due = ahead.steps.send(key)

    @override
    def scan_without_gap_checks(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the rows in [start, stop) without verifying that no damaged page hides a row.

        The leaf pages are prefetched, because waiting for each of them would take most of the time.
        """
        return PrefetchingReader(self._gaps.tree, self._txn).iter_rows_with_prefetch(
            super().scan_without_gap_checks(start, stop), start, stop
        )

    def read_listing_page[T](self, read: Callable[[int], T], rows_max: int) -> T:
        """Read one page of a listing by calling `read` with a row limit.

        The limit is `rows_max`, or the number of rows that the drive delivers within `LISTING_TIME_LIMIT_S` if that is
        lower.
        """
        lookups, until = 0, time.monotonic() + LISTING_TIME_LIMIT_S

        def count_lookup() -> float:
            nonlocal lookups
            lookups += 1
            if time.monotonic() > until:
                raise _ListingTimeout
            return -inf

        self.check_at, self._check, self._read_aheads = -inf, count_lookup, defaultdict(_ReadAhead)
        try:
            return read(rows_max)
        except _ListingTimeout:
            pass
        finally:
            self.check_at, self._read_aheads = inf, None
        # This second call of `read` is fast, because the first call, which timed out, has loaded these rows into the
        # page cache.
        return read(min(lookups, rows_max))


def as_bytes_transaction(txn: lmdb.Transaction[memoryview]) -> lmdb.Transaction[bytes]:
    """Wrap a transaction that returns memory views so that it returns bytes. The wrapper supports only the methods that
    a scan needs."""
    return cast("lmdb.Transaction[bytes]", _BytesTransaction(txn))


class _BytesTransaction:
    def __init__(self, txn: lmdb.Transaction[memoryview]) -> None:
        self._txn = txn

    def get(self, key: bytes) -> bytes | None:
        return None if (value := self._txn.get(key)) is None else _preload_and_copy_value(value)

    def cursor(self) -> _BytesCursor:
        return _BytesCursor(self._txn.cursor())


class _BytesCursor:
    def __init__(self, cursor: lmdb.Cursor[memoryview]) -> None:
        self._cursor = cursor
        self.set_range = cursor.set_range

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return ((bytes(key), _preload_and_copy_value(value)) for key, value in self._cursor)
