"""Reads the rows of a member's database from verified copies of its pages (`metaraft.rows.verified_pages`).

A row's checksum shows neither that the row is current, nor that a row which is not found is really absent. The
checksums of the pages show both.

LMDB does not search for these rows, because it would read the pages from the file, where they may have changed since
they were verified. Its transaction only keeps the pages from being overwritten.
"""

import struct
import sys
import time
from collections.abc import Callable, Iterator
from math import inf

import lmdb
from awscrt.checksums import crc32c

from cluster.errors import Corrupt
from metaraft.rows.checksums import CRC32C_RESIDUE, row_checksum_error
from metaraft.rows.tree import KEY_OFFSET, LOWER_WORD, MAX_KEY, NODE_HEADER, PAGE_HEADER, POINTERS_WORD
from metaraft.rows.verified_pages import VerifiedPages

_KNOWN_VALUE_BYTES_MAX = 2048

_NODE_OFFSET = PAGE_HEADER.size
_unpack_node = NODE_HEADER.unpack_from


class VerifyingReader:
    """Implements `Reader` on one LMDB read transaction.

    The methods raise Corrupt for a wrong checksum of a row (RowRot) or of a page (StoreRot).
    """

    _leaf = b"", b"", b"", memoryview(b"")  # the last leaf's lower and upper key bound, its bytes, and its 16-bit words

    def __init__(
        self,
        txn: lmdb.Transaction[memoryview],
        pages: VerifiedPages,
        check_at: float = inf,
        check: Callable[[], float] = lambda: inf,
    ) -> None:
        """Create a reader. It calls `check` before the first lookup after the monotonic time `check_at`.

        `check` either raises to abort the read, or returns the time of the next check.
        """
        self.check_at = check_at
        self.pages = pages
        self._check = check
        self._txn = txn

    def get(self, key: bytes) -> bytes | None:
        if key in (known := self.pages.known_values):
            return known[key]
        row = VerifyingReader.first(self, key, key + b"\0")  # a subclass does more in its `first`
        value = None if row is None else row[1]
        if (most := self.pages.tree.known_values_max) and len(value or b"") <= _KNOWN_VALUE_BYTES_MAX:
            if len(known) >= most:
                known.clear()
            known[key] = value
        return value

    def first(self, start: bytes, stop: bytes, skips_long: bool = False) -> tuple[bytes, bytes] | None:
        """Return the first row in a range. With `skips_long`, a value that has pages of its own is returned empty."""
        if time.monotonic() > self.check_at:
            self.check_at = self._check()
        page, pointers, high = self._seek(start)
        while not pointers:
            if high >= stop or high is MAX_KEY:
                return None
            page, pointers, high = self._seek(high)
        size, flags, key_bytes = _unpack_node(page, (at := pointers[0]) + _NODE_OFFSET)
        if (key := page[(at := at + KEY_OFFSET) : at + key_bytes]) >= stop:
            return None
        if skips_long and flags:
            return key, b""
        at += key_bytes + 1 & ~1
        stored = self._read_long_value(page[at : at + 8], size) if flags else page[at : at + size]
        if crc32c(key + stored) != CRC32C_RESIDUE:  # `verify_and_strip_checksum` is inlined for speed
            raise row_checksum_error(key)
        return key, stored[:-4]

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        monotonic = time.monotonic
        while start < stop and start is not MAX_KEY:
            page, pointers, start = self._seek(start)
            for at in pointers:
                if monotonic() > self.check_at:
                    self.check_at = self._check()
                try:
                    size, flags, key_bytes = _unpack_node(page, at + _NODE_OFFSET)
                except struct.error:
                    raise _wrong_pointer_error() from None
                if (key := page[(key_at := at + KEY_OFFSET) : key_at + key_bytes]) >= stop:
                    return
                value_at = key_at + key_bytes + 1 & ~1
                if flags:
                    stored = self._read_long_value(page[value_at : value_at + 8], size)
                else:
                    stored = page[value_at : value_at + size]
                if crc32c(key + stored) != CRC32C_RESIDUE:
                    raise row_checksum_error(key)
                yield key, stored[:-4]

    def split_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Return keys that divide the range [start, stop) into parts with similar numbers of pages (see
        `Tree.split_keys`)."""
        return self.pages.tree.split_keys(self.pages.commit.root, start, stop, count)

    def _seek(self, key: bytes) -> tuple[bytes, memoryview, bytes]:
        """Return the leaf for a key, the pointers to its rows from that key on, and its upper key bound."""
        low, high, page, words = self._leaf
        if not low <= key < high:
            low, number, high = self.pages.find_leaf(key)
            words = memoryview(page := self.pages.read_page(number)).cast("H")
            self._leaf = low, high, page, words
        # `bisect` would need a Python call for each step.
        first, after = POINTERS_WORD, (end := POINTERS_WORD + (words[LOWER_WORD] >> 1))
        try:
            while first < after:
                at = words[middle := first + after >> 1] + KEY_OFFSET
                if page[at : at + words[at - 2 >> 1]] < key:
                    first = middle + 1
                else:
                    after = middle
        except IndexError:
            raise _wrong_pointer_error() from None
        return page, words[first:end], high

    def _read_long_value(self, first_page: bytes, size: int) -> bytes:
        numbers = self.pages.tree.pages_of_value(int.from_bytes(first_page, sys.byteorder), size)
        return b"".join(map(self.pages.read_page, numbers))[_NODE_OFFSET : _NODE_OFFSET + size]


def _wrong_pointer_error() -> Corrupt:
    """Return the error for a leaf that was damaged in memory, before its checksum was computed."""
    return Corrupt("StoreRot", "a leaf of the database has a wrong pointer")
