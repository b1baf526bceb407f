"""Reads for clients, which also verify that a row is absent.

A checksum guards only a row that is found. A damaged key, in a leaf or above, leads LMDB's search astray, and the rows
that it hides would give a false 404, a short listing or an older version. So the rows on both sides of a searched key
must be valid and in order, and so must the row that ends a range.
"""

import time
from collections.abc import Callable, Iterator
from math import inf

import lmdb

from cluster.errors import Corrupt
from metaraft.rows.checksums import unseal


class GapVerifyingReader:
    """`Reader` in one LMDB transaction. Methods raise Corrupt (RowRot, StoreRot)."""

    def __init__(
        self, txn: "lmdb.Transaction[bytes]", check_at: float = inf, check: Callable[[], float] = lambda: inf
    ) -> None:
        """`check` is called before the first lookup after the time `check_at`. It raises, or returns the next time."""
        self.check_at = check_at
        self._check = check
        self._txn = txn
        self.get_unverified = txn.get
        self._cursor = txn.cursor()
        self._at = b""  # the key of the verified row that the cursor is at, if any

    def get(self, key: bytes) -> bytes | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        if (stored := self.get_unverified(key)) is not None:
            return unseal(key, stored)
        if self.first(key, key + b"\0") is not None:
            raise _out_of_order(key)
        return None

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        cursor, at, self._at = self._cursor, self._at, b""
        is_next = b"" < at < start and cursor.next() and cursor.key() >= start  # as in most steps of a listing
        if not (is_next or _seek(cursor, start)):
            return None
        key, stored = cursor.item()
        value = unseal(key, stored)
        if key < start:
            raise _out_of_order(key)
        self._at = key
        return None if key >= stop else (key, value)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        if not _seek(cursor := self._txn.cursor(), start):
            return
        for key, stored in cursor:
            if time.monotonic() > self.check_at:
                self.check_at = self._check()
            value = unseal(key, stored)
            if key < start:
                raise _out_of_order(key)
            if key >= stop:
                return
            start = key
            yield key, value


def _seek(cursor: "lmdb.Cursor[bytes]", start: bytes) -> bool:
    """As `set_range`, and verify the row before that place."""
    is_found = cursor.set_range(start)
    if not (cursor.prev() if is_found else cursor.last()):
        return is_found and cursor.first()
    key, stored = cursor.item()
    unseal(key, stored)
    if key >= start:
        raise _out_of_order(key)
    return is_found and cursor.next()


def _out_of_order(key: bytes) -> Corrupt:
    return Corrupt("StoreRot", f"the row {key.hex()} is not where a search expects it")
