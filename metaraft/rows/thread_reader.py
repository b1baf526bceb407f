"""Reads a cold database in a thread, without ever holding the GIL while it waits for a page.

py-lmdb touches each 4,096th byte of a value without the GIL, and then copies the value with the GIL (`preload.h`). A
long value begins after the header of a page, so that can miss its last page.
"""

import time
from collections.abc import Callable, Iterator
from hashlib import sha256
from math import inf
from typing import cast, override

import lmdb

from metaraft.rows.ordered_rows import OrderedRows
from metaraft.rows.verified_gaps import GapVerifyingReader

LISTING_S = 0.5
"""A page of a listing ends after this time, and the client asks for the rest (far below an attempt)."""

_UNLOCKED_BYTES = 2048  # hashlib releases the GIL for this many bytes


class _Late(Exception):
    pass


def _copy(value: memoryview) -> bytes:
    if len(value) > _UNLOCKED_BYTES:
        sha256(value[-_UNLOCKED_BYTES:])
    return bytes(value)


class ThreadReader(GapVerifyingReader):
    """`GapVerifyingReader` for a thread."""

    copy = staticmethod(_copy)

    @override
    def skim(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The leaves are requested in advance, because a wait for each would take most of the time."""
        return OrderedRows(self._gaps.tree, self._txn).ahead_of(super().skim(start, stop), start, stop)

    def listing[T](self, read: Callable[[int], T], rows_max: int) -> T:
        """A page from at most `rows_max` rows, or from as many as the drive returns in time."""
        lookups, until = 0, time.monotonic() + LISTING_S

        def count() -> float:
            nonlocal lookups
            lookups += 1
            if time.monotonic() > until:
                raise _Late
            return -inf

        self.check_at, self._check = -inf, count
        try:
            return read(rows_max)
        except _Late:
            pass
        finally:
            self.check_at = inf
        return read(min(lookups, rows_max))  # these rows are cached by now


def copying(txn: "lmdb.Transaction[memoryview]") -> "lmdb.Transaction[bytes]":
    """What a scan needs of a transaction with `buffers`, with bytes as the results."""
    return cast("lmdb.Transaction[bytes]", _Transaction(txn))


class _Transaction:
    def __init__(self, txn: "lmdb.Transaction[memoryview]") -> None:
        self._txn = txn

    def get(self, key: bytes) -> bytes | None:
        return None if (value := self._txn.get(key)) is None else _copy(value)

    def cursor(self) -> "_Cursor":
        return _Cursor(self._txn.cursor())


class _Cursor:
    def __init__(self, cursor: "lmdb.Cursor[memoryview]") -> None:
        self._cursor = cursor
        self.set_range = cursor.set_range

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return ((bytes(key), _copy(value)) for key, value in self._cursor)
