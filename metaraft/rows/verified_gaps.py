"""Readers and writers for LMDB that also verify that a row which is not found is really absent.

A checksum protects only a row that is found. Rows that damage has hidden would cause a false 404, an incomplete listing
or a read of an older version. A **gap** is the key range between two adjacent rows.

* A damaged key, in a leaf or a branch, misdirects LMDB's search. So the rows on both sides of a searched key must be
  valid and in order, and so must the row that ends a range.
* A damaged count or pointer skips rows. So the pages of each gap are verified (`metaraft.rows.tree`).
* LMDB rebuilds a page that it splits or merges, which erases all evidence of the damage. So such writes verify the
  affected pages.

Transactions are opened with `buffers`, because only the address of a key shows which page it is in.
"""

import time
from collections.abc import Callable, Iterator
from math import inf

import lmdb
from awscrt.checksums import crc32c

from cluster.errors import Corrupt
from metaraft.rows.checksums import CRC32C_RESIDUE, row_checksum_error, verify_and_strip_checksum
from metaraft.rows.lmdb import LmdbRows
from metaraft.rows.schema import prefix_range_end
from metaraft.rows.tree import MAX_KEY, GapVerifier

SINGLE_PAGE_VALUE_BYTES_MAX = 2048
"""The largest value that can be copied without preloading it. Such a value lies within one page, which LMDB has already
loaded without the GIL."""


class GapVerifyingReader:
    """Implements `Reader` on one LMDB transaction, and verifies that no damaged page hides a row from a lookup or scan.

    The methods raise Corrupt for a wrong checksum (RowRot) or a damaged page (StoreRot).
    """

    copy: Callable[[memoryview], bytes] = staticmethod(bytes)
    """The function that copies a value out of LMDB's memory map."""

    def __init__(
        self,
        txn: lmdb.Transaction[memoryview],
        gaps: GapVerifier,
        check_at: float = inf,
        check: Callable[[], float] = lambda: inf,
    ) -> None:
        """Create a reader. It calls `check` before the first lookup after the monotonic time `check_at`.

        `check` either raises to abort the read, or returns the time of the next check.
        """
        self.check_at = check_at
        self._check = check
        self._txn = txn
        self._gaps = gaps
        self.get_unverified = txn.get
        self._cursor = txn.cursor()
        self._at = b""  # key of the verified row that the cursor points to, or empty

    def get(self, key: bytes) -> bytes | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        if (stored := self.get_unverified(key)) is not None:
            return verify_and_strip_checksum(key, self.copy(stored))
        if self.first(key, key + b"\0") is not None:
            raise _out_of_order_error(key)
        return None

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        cursor, at, self._at = self._cursor, self._at, b""
        # Fast path: the wanted row directly follows the last one, as in most steps of a listing.
        is_next = b"" < at < start and cursor.next() and bytes(cursor.key()) >= start
        if not (is_next or self._seek_and_verify_previous_row(cursor, start)):
            self._gaps.verify(start, stop)
            return None
        found, stored = cursor.item()
        value = verify_and_strip_checksum(key := bytes(found), self.copy(stored))
        if key < start:
            raise _out_of_order_error(key)
        if not self._gaps.verify_gap_within_leaf(found):
            self._gaps.verify(start, min(key, stop))
        self._at = key
        return None if key >= stop else (key, value)

    def find_single_row(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """Return the row in [start, stop), or None, for a range that has at most one row.

        This is faster than `first`: if the row is found, there is no need to verify that no damaged page hides another
        row.
        """
        self._at = b""
        if (cursor := self._cursor).set_range(start):
            found, stored = cursor.item()
            if start <= (key := bytes(found)) < stop:
                return key, verify_and_strip_checksum(key, self.copy(stored))
        return self.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for found, stored in cursor if self._seek_and_verify_previous_row(cursor := self._txn.cursor(), start) else ():
            if time.monotonic() > self.check_at:
                self.check_at = self._check()
            value = verify_and_strip_checksum(key := bytes(found), self.copy(stored))
            if key < start:
                raise _out_of_order_error(key)
            if not self._gaps.verify_gap_within_leaf(found):
                self._gaps.verify(start, min(key, stop))
            if key >= stop:
                return
            start = key
            yield key, value
        self._gaps.verify(start, stop)

    def scan_without_gap_checks(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the rows in [start, stop) without verifying the pages between adjacent rows.

        This takes less than half the time of `scan`, but a damaged page may hide rows.
        """
        copy, monotonic = self.copy, time.monotonic
        for found, stored in cursor if self._seek_and_verify_previous_row(cursor := self._txn.cursor(), start) else ():
            if monotonic() > self.check_at:
                self.check_at = self._check()
            key, value = bytes(found), bytes(stored) if len(stored) <= SINGLE_PAGE_VALUE_BYTES_MAX else copy(stored)
            if crc32c(key + value) != CRC32C_RESIDUE:  # the checksum test is inlined to save a function call per row
                verify_and_strip_checksum(key, value)
            if key < start:
                raise _out_of_order_error(key)
            if key >= stop:
                return
            start = key
            yield key, value[:-4]

    def split_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Return keys that divide the range [start, stop) into parts with similar numbers of pages (see
        `Tree.split_keys`)."""
        return self._gaps.split_keys(start, stop, count)

    def _seek_and_verify_previous_row(self, cursor: lmdb.Cursor[memoryview], start: bytes) -> bool:
        """Move the cursor to the first row at or after `start`, and verify the preceding row. Returns whether there is
        such a first row."""
        is_found = cursor.set_range(start)
        if not (cursor.prev() if is_found else cursor.last()):
            return is_found and cursor.first()
        found, stored = cursor.item()
        verify_and_strip_checksum(key := bytes(found), self.copy(stored))
        if key >= start:
            raise _out_of_order_error(key)
        return is_found and cursor.next()


class _LastLookup:
    """The state of the latest lookup among the rows of one kind: its cursor, and the verified empty key range that it
    found.

    No row of this kind lies between `low` and `high`. `limit` is the lowest key of the next kind.
    """

    __slots__ = ("cursor", "high", "limit", "low")

    def __init__(self, cursor: lmdb.Cursor[memoryview], kind: bytes) -> None:
        self.cursor = cursor
        self.low = self.high = b""
        self.limit = kind.rstrip(b"\xff") and prefix_range_end(kind)


class _LastLookupByKind(dict[bytes, _LastLookup]):
    """The state of the latest lookup for each kind of row, indexed by the first byte of the key."""

    def __init__(self, txn: lmdb.Transaction[memoryview]) -> None:
        self._txn = txn

    def __missing__(self, kind: bytes) -> _LastLookup:
        search = self[kind] = _LastLookup(self._txn.cursor(), kind)
        return search


class GapVerifyingRows(LmdbRows):
    """Implements `Rows` on one LMDB write transaction, and verifies that no damaged page hides a row.

    `gaps`, the verifier of the key ranges between rows, works on the tree of the last commit, because LMDB does not
    overwrite the pages of that tree during this transaction.

    The latest verified empty key range is cached for each kind of row. So no second search is needed to insert a row
    that a lookup has just missed, for ascending inserts, or for lookups of a kind that has no rows.
    """

    def __init__(self, txn: lmdb.Transaction[memoryview], set_hash: int, gaps: GapVerifier) -> None:
        super().__init__(txn, set_hash)
        self._buffers = txn
        self._gaps = gaps
        self._searches = _LastLookupByKind(txn)
        # For each lookup, the leaf that contains its entire empty key range, or 0.
        self._leaves: dict[_LastLookup, int] = {}
        self._pages = txn.stat()

    def get(self, key: bytes) -> bytes | None:
        search = self._searches[key[:1]]
        if search.low < key < search.high:
            return None
        row = self._find_first_row_and_cache_gap(search, key, key + b"\0")
        return None if row is None else row[1]

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        search = self._searches[start[:1]]
        return (
            None
            if search.low < start and stop <= search.high
            else self._find_first_row_and_cache_gap(search, start, stop)
        )

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return GapVerifyingReader(self._buffers, self._gaps).scan(start, stop)

    def _find_first_row_and_cache_gap(
        self, search: _LastLookup, start: bytes, stop: bytes
    ) -> tuple[bytes, bytes] | None:
        """Return the first row in [start, stop), or None. Store the verified empty key range around `start` in
        `search`."""
        cursor, search.high = search.cursor, b""
        low, high, row, found = b"", MAX_KEY, None, None
        if cursor.set_range(start):
            found, stored = cursor.item()
            if crc32c((high := found.tobytes()) + stored) != CRC32C_RESIDUE:
                raise row_checksum_error(high)
            if high < stop:
                if high < start:
                    raise _out_of_order_error(high)
                row = high, stored[:-4].tobytes()
                if high == start:
                    return row
        if cursor.last() if found is None else cursor.prev():
            before, stored = cursor.item()
            if crc32c((low := before.tobytes()) + stored) != CRC32C_RESIDUE:
                raise row_checksum_error(low)
            if low >= start:
                raise _out_of_order_error(low)
        if not (leaf := 0 if found is None else self._gaps.verify_gap_within_leaf(found)):
            lowest, highest = self._gaps.verify(start, min(high, stop))
            low, high = max(low, lowest), min(high, highest)
        search.low, search.high = low, high if high < search.limit else search.limit
        self._leaves[search] = leaf
        return row

    def _put(self, key: bytes, stored: bytes, *, is_new: bool) -> bool:
        search, leaf = self._searches[key[:1]], 0
        if not is_new:
            self._txn.put(key, stored)
            # The row is new although `is_new` is false. That happens only in `put_local`, which does not know whether
            # its row exists.
            if search.low < key < search.high:
                search.low = key
        elif search.low < key < search.high or self._find_first_row_and_cache_gap(search, key, key + b"\0") is None:
            # Inserts through the cursor, because a new search from the root could be misdirected by a damaged key.
            if not search.cursor.put(key, stored, False, False):
                raise _out_of_order_error(key)
            search.low, leaf = key, self._leaves.get(search, 0)
        elif self._get(key) is None:
            raise _out_of_order_error(key)
        else:
            return False
        before, pages = self._pages, self._txn.stat()
        if pages["leaf_pages"] != before["leaf_pages"] or pages["branch_pages"] != before["branch_pages"]:
            self._verify_rebuilt_pages(key, pages, leaf)
        return True

    def _pop(self, key: bytes) -> bytes | None:
        # The row is missing because of damage, or because of a bug that the caller reports.
        if (stored := self._txn.pop(key)) is None:
            GapVerifyingReader(self._buffers, self._gaps).get(key)
        self._leaves.clear()  # a delete may move rows between leaves, so the cached leaf numbers are stale
        before, pages = self._pages, self._txn.stat()
        if pages["leaf_pages"] != before["leaf_pages"] or pages["branch_pages"] != before["branch_pages"]:
            self._verify_rebuilt_pages(key, pages, 0)
        return stored

    def _verify_rebuilt_pages(self, key: bytes, pages: lmdb._StatDict, leaf: int) -> None:
        """Verify the pages that a write has split or merged. `leaf` is the page number of the key's leaf, or 0 if it is
        unknown."""
        before, self._pages = self._pages, pages
        has_other_branches = pages["branch_pages"] != before["branch_pages"]
        if has_other_branches or pages["leaf_pages"] < before["leaf_pages"]:
            self._gaps.verify_sibling_pages(key, of_branches=has_other_branches)
        elif leaf:
            self._gaps.verify_leaf(leaf)
        else:
            self._gaps.verify(key, key)


def _out_of_order_error(key: bytes) -> Corrupt:
    return Corrupt("StoreRot", f"the row {key.hex()} is not where a search expects it")
