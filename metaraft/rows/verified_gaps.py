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
from metaraft.rows.checksums import RESIDUE, rotten, unseal
from metaraft.rows.lmdb import LmdbRows
from metaraft.rows.schema import successor
from metaraft.rows.tree import END, Gaps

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
        self._at = b""  # the key of the verified row that the cursor is at, if any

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
        cursor, at, self._at = self._cursor, self._at, b""
        is_next = b"" < at < start and cursor.next() and bytes(cursor.key()) >= start  # as in most steps of a listing
        if not (is_next or self._seek(cursor, start)):
            self._gaps.verify(start, stop)
            return None
        found, stored = cursor.item()
        value = unseal(key := bytes(found), self.copy(stored))
        if key < start:
            raise _out_of_order(key)
        if not self._gaps.inner_leaf(found):
            self._gaps.verify(start, min(key, stop))
        self._at = key
        return None if key >= stop else (key, value)

    def only(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """As `first`, for a range that has one row at most. A row that is found then needs no verified gap."""
        self._at = b""
        if (cursor := self._cursor).set_range(start):
            found, stored = cursor.item()
            if start <= (key := bytes(found)) < stop:
                return key, unseal(key, self.copy(stored))
        return self.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for found, stored in cursor if self._seek(cursor := self._txn.cursor(), start) else ():
            if time.monotonic() > self.check_at:
                self.check_at = self._check()
            value = unseal(key := bytes(found), self.copy(stored))
            if key < start:
                raise _out_of_order(key)
            if not self._gaps.inner_leaf(found):
                self._gaps.verify(start, min(key, stop))
            if key >= stop:
                return
            start = key
            yield key, value
        self._gaps.verify(start, stop)

    def skim(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """As `scan` in less than half the time, but a damaged page may hide rows."""
        copy, monotonic = self.copy, time.monotonic
        for found, stored in cursor if self._seek(cursor := self._txn.cursor(), start) else ():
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

    def _seek(self, cursor: "lmdb.Cursor[memoryview]", start: bytes) -> bool:
        """As `set_range`, and verify the row before that place."""
        is_found = cursor.set_range(start)
        if not (cursor.prev() if is_found else cursor.last()):
            return is_found and cursor.first()
        found, stored = cursor.item()
        unseal(key := bytes(found), self.copy(stored))
        if key >= start:
            raise _out_of_order(key)
        return is_found and cursor.next()


class _Search:
    """The latest search for a key of one kind: its cursor, and the verified gap that the search has found.

    No row of this kind lies between `low` and `high`. `limit` is the least key of the next kind.
    """

    __slots__ = ("cursor", "high", "limit", "low")

    def __init__(self, cursor: "lmdb.Cursor[memoryview]", kind: bytes) -> None:
        self.cursor = cursor
        self.low = self.high = b""
        self.limit = kind.rstrip(b"\xff") and successor(kind)


class _Searches(dict[bytes, _Search]):
    """The latest search by the first byte of its key."""

    def __init__(self, txn: "lmdb.Transaction[memoryview]") -> None:
        self._txn = txn

    def __missing__(self, kind: bytes) -> _Search:
        search = self[kind] = _Search(self._txn.cursor(), kind)
        return search


class GapVerifyingRows(LmdbRows):
    """`Rows` in one write transaction. `gaps` verifies the tree of the last commit, because LMDB does not overwrite
    the pages of that tree during this transaction.

    The latest gap of each kind of row is remembered. So the insert of a row that was just missed needs no second
    search, and neither do ascending inserts, or lookups of a kind that has no rows.
    """

    def __init__(self, txn: "lmdb.Transaction[memoryview]", set_hash: int, gaps: Gaps) -> None:
        super().__init__(txn, set_hash)
        self._buffers = txn
        self._gaps = gaps
        self._searches = _Searches(txn)
        self._leaves: dict[_Search, int] = {}  # the leaf that contains the whole gap of a search, or 0
        self._pages = txn.stat()

    def get(self, key: bytes) -> bytes | None:
        search = self._searches[key[:1]]
        if search.low < key < search.high:
            return None
        row = self._find(search, key, key + b"\0")
        return None if row is None else row[1]

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        search = self._searches[start[:1]]
        return None if search.low < start and stop <= search.high else self._find(search, start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return GapVerifyingReader(self._buffers, self._gaps).scan(start, stop)

    def _find(self, search: _Search, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """As `first`. It leaves the gap around `start` in `search`."""
        cursor, search.high = search.cursor, b""
        low, high, row, found = b"", END, None, None
        if cursor.set_range(start):
            found, stored = cursor.item()
            if crc32c((high := found.tobytes()) + stored) != RESIDUE:
                raise rotten(high)
            if high < stop:
                if high < start:
                    raise _out_of_order(high)
                row = high, stored[:-4].tobytes()
                if high == start:
                    return row
        if cursor.last() if found is None else cursor.prev():
            before, stored = cursor.item()
            if crc32c((low := before.tobytes()) + stored) != RESIDUE:
                raise rotten(low)
            if low >= start:
                raise _out_of_order(low)
        if not (leaf := 0 if found is None else self._gaps.inner_leaf(found)):
            lowest, highest = self._gaps.verify(start, min(high, stop))
            low, high = max(low, lowest), min(high, highest)
        search.low, search.high = low, high if high < search.limit else search.limit
        self._leaves[search] = leaf
        return row

    def _put(self, key: bytes, stored: bytes, *, is_new: bool) -> bool:
        search, leaf = self._searches[key[:1]], 0
        if not is_new:
            self._txn.put(key, stored)
            if search.low < key < search.high:  # only `note` writes a row without knowing whether it is new
                search.low = key
        elif search.low < key < search.high or self._find(search, key, key + b"\0") is None:
            if not search.cursor.put(key, stored, False, False):  # from the root, a damaged key could lead elsewhere
                raise _out_of_order(key)
            search.low, leaf = key, self._leaves.get(search, 0)
        elif self._get(key) is None:
            raise _out_of_order(key)
        else:
            return False
        before, pages = self._pages, self._txn.stat()
        if pages["leaf_pages"] != before["leaf_pages"] or pages["branch_pages"] != before["branch_pages"]:
            self._verify_rebuilt(key, pages, leaf)
        return True

    def _pop(self, key: bytes) -> bytes | None:
        if (stored := self._txn.pop(key)) is None:  # damage, or else a defect that the caller reports
            GapVerifyingReader(self._buffers, self._gaps).get(key)
        self._leaves.clear()  # a row may have moved to another leaf
        before, pages = self._pages, self._txn.stat()
        if pages["leaf_pages"] != before["leaf_pages"] or pages["branch_pages"] != before["branch_pages"]:
            self._verify_rebuilt(key, pages, 0)
        return stored

    def _verify_rebuilt(self, key: bytes, pages: "lmdb._StatDict", leaf: int) -> None:
        """Verify the pages that a write has split or merged. `leaf` is the number of the key's leaf, or 0."""
        before, self._pages = self._pages, pages
        has_other_branches = pages["branch_pages"] != before["branch_pages"]
        if has_other_branches or pages["leaf_pages"] < before["leaf_pages"]:
            self._gaps.verify_siblings(key, of_branches=has_other_branches)
        elif leaf:
            self._gaps.verify_leaf(leaf)
        else:
            self._gaps.verify(key, key)


def _out_of_order(key: bytes) -> Corrupt:
    return Corrupt("StoreRot", f"the row {key.hex()} is not where a search expects it")
