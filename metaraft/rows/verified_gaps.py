"""Reads and writes that also verify that a row is absent.

A checksum guards only a row that is found. Hidden rows would give a false 404, a short listing or an older version.

* A damaged key, in a leaf or above, leads LMDB's search astray. So the rows on both sides of a searched key must be
  valid and in order, and so must the row that ends a range.
* A damaged count or pointer skips rows. So the pages of each gap are verified (`metaraft.rows.tree`).
* LMDB rebuilds a page that it splits or merges, and the damage then leaves no trace. So such writes verify pages.

Transactions have `buffers`, because only the address of a key shows its page.
"""

import time
from collections.abc import Callable, Iterator
from math import inf

import lmdb
from awscrt.checksums import crc32c

from cluster.errors import Corrupt
from metaraft.rows.checksums import RESIDUE, unseal
from metaraft.rows.lmdb import LmdbRows
from metaraft.rows.tree import Gaps

SHORT_BYTES_MAX = 2048
"""A value of at most this size lies within one page, which LMDB has touched without the GIL."""


class GapVerifyingReader:
    """`Reader` in one LMDB transaction. Methods raise Corrupt (RowRot, StoreRot)."""

    copy: Callable[[memoryview], bytes] = staticmethod(bytes)
    """Takes a value out of the map."""

    def __init__(
        self,
        txn: "lmdb.Transaction[memoryview]",
        gaps: Gaps,
        check_at: float = inf,
        check: Callable[[], float] = lambda: inf,
    ) -> None:
        """`check` is called before the first lookup after the time `check_at`. It raises, or returns the next time."""
        self.check_at = check_at
        self._check = check
        self._txn = txn
        self._gaps = gaps
        self.get_unverified = txn.get
        self._cursor = txn.cursor()
        self.at = b""
        """The key of the verified row that the cursor is at, if any. A write must clear it."""

    def get(self, key: bytes) -> bytes | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        if (stored := self.get_unverified(key)) is not None:
            return unseal(key, self.copy(stored))
        if self.first(key, key + b"\0") is not None:
            raise _out_of_order(key)
        return None

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        cursor, at, self.at = self._cursor, self.at, b""
        is_next = b"" < at < start and cursor.next() and bytes(cursor.key()) >= start  # as in most steps of a listing
        if not (is_next or self.seek(cursor, start)):
            self._gaps.verify(start, stop)
            return None
        found, stored = cursor.item()
        value = unseal(key := bytes(found), self.copy(stored))
        if key < start:
            raise _out_of_order(key)
        self._gaps.verify_before(found, start, min(key, stop))
        self.at = key
        return None if key >= stop else (key, value)

    def only(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """As `first`, for a range that has one row at most. A row that is found then needs no verified gap."""
        self.at = b""
        if (cursor := self._cursor).set_range(start):
            found, stored = cursor.item()
            if start <= (key := bytes(found)) < stop:
                return key, unseal(key, self.copy(stored))
        return self.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for found, stored in cursor if self.seek(cursor := self._txn.cursor(), start) else ():
            if time.monotonic() > self.check_at:
                self.check_at = self._check()
            value = unseal(key := bytes(found), self.copy(stored))
            if key < start:
                raise _out_of_order(key)
            self._gaps.verify_before(found, start, min(key, stop))
            if key >= stop:
                return
            start = key
            yield key, value
        self._gaps.verify(start, stop)

    def skim(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """As `scan` in less than half the time, but a damaged page may hide rows."""
        copy, monotonic = self.copy, time.monotonic
        for found, stored in cursor if self.seek(cursor := self._txn.cursor(), start) else ():
            if monotonic() > self.check_at:
                self.check_at = self._check()
            key, value = bytes(found), bytes(stored) if len(stored) <= SHORT_BYTES_MAX else copy(stored)
            if crc32c(key + value) != RESIDUE:  # saves a call for each row
                unseal(key, value)
            if key < start:
                raise _out_of_order(key)
            if key >= stop:
                return
            start = key
            yield key, value[:-4]

    def spaced_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """See `Tree.spaced_keys`."""
        return self._gaps.spaced_keys(start, stop, count)

    def seek(self, cursor: "lmdb.Cursor[memoryview]", start: bytes) -> bool:
        """As `set_range`, and verify the row before that place."""
        is_found = cursor.set_range(start)
        if not (cursor.prev() if is_found else cursor.last()):
            return is_found and cursor.first()
        found, stored = cursor.item()
        unseal(key := bytes(found), self.copy(stored))
        if key >= start:
            raise _out_of_order(key)
        return is_found and cursor.next()


class GapVerifyingRows(LmdbRows):
    """`Rows` in one write transaction. `gaps` verifies the tree of the last commit, because LMDB does not overwrite
    the pages of that tree during this transaction."""

    def __init__(self, txn: "lmdb.Transaction[memoryview]", set_hash: int, gaps: Gaps) -> None:
        super().__init__(txn, set_hash)
        self._reader = reader = GapVerifyingReader(txn, gaps)
        self.get, self.first, self.scan = reader.get, reader.first, reader.scan
        self._gaps = gaps
        self._pages = txn.stat()

    def _put(self, key: bytes, stored: bytes, *, is_new: bool) -> bool:
        # A write searches from the root, and so does only a new cursor.
        if is_new and self._reader.seek(cursor := self._txn.cursor(), key) and bytes(cursor.key()) < key:
            raise _out_of_order(key)
        is_stored = self._txn.put(key, stored, overwrite=not is_new)
        self._verify_rebuilt(key)
        return is_stored

    def _pop(self, key: bytes) -> bytes | None:
        if (stored := super()._pop(key)) is None:  # damage, or else a defect that the caller reports
            GapVerifyingReader(self._txn, self._gaps).get(key)
        self._verify_rebuilt(key)
        return stored

    def _verify_rebuilt(self, key: bytes) -> None:
        self._reader.at = b""
        before, pages = self._pages, self._txn.stat()
        if pages["leaf_pages"] < before["leaf_pages"] or pages["branch_pages"] != before["branch_pages"]:
            self._gaps.verify_siblings(key)
        elif pages["leaf_pages"] > before["leaf_pages"]:
            self._gaps.verify(key, key)
        self._pages = pages


def _out_of_order(key: bytes) -> Corrupt:
    return Corrupt("StoreRot", f"the row {key.hex()} is not where a search expects it")
