"""Reads rows in the order of their keys at the speed of the drive, although their pages are scattered over the file.

The kernel's read-ahead follows the file, and not the tree. So this module takes the numbers of the next leaves from the
branch pages, and asks the kernel for these pages while it reads the earlier ones. Source: MADV_WILLNEED in madvise(2).
"""

import ctypes
import mmap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import batched, islice, takewhile
from typing import Any

import lmdb

from cluster.errors import Corrupt
from cluster.linux import IS_LINUX, libc
from metaraft.rows.tree import END, Root, Tree

_LEAVES = 32
"""Leaves that are requested together. At most twice as many wait for the drive (enough to keep an SSD busy)."""

_RUN_PAGES_MAX = 32  # the kernel may ignore the rest of a longer request


class OrderedRows:
    """The rows of a transaction that has just begun. Damage in the tree only ends the requests for pages."""

    def __init__(self, tree: Tree, txn: "lmdb.Transaction[Any]") -> None:
        self._tree = tree
        self._txn = txn
        self._root: Root | None = None
        with suppress(Corrupt):  # also if two commits have overwritten the header since the begin
            self._root = tree.root(txn.id()) if IS_LINUX else None
        pages = txn.stat()
        self._has_long_values = 16 * pages["overflow_pages"] > pages["leaf_pages"]

    def rows(self, start: bytes, part: int = 0, parts: int = 1) -> Iterator[tuple[bytes, bytes]]:
        """The keys from `start` on with their stored bytes, unverified. With several `parts` the rows are dealt
        out in turn, and only one `part` is returned. Raises lmdb.Error."""
        cursor = self._txn.cursor()
        return self.ahead_of(islice(cursor, part, None, parts) if cursor.set_range(start) else (), start, END)

    def ahead_of(self, rows: Iterable[tuple[bytes, bytes]], start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Pass on rows that the caller reads from this range in order, and ask for their leaves in advance."""
        requests, due = self._requests(start, stop), b""
        for row in rows:
            while row[0] >= due != END:
                due = next(requests, END)
            yield row

    def request(self, keys: Iterable[bytes]) -> None:
        """Ask for the leaves of these keys."""
        if (root := self._root) is not None:
            with suppress(Corrupt):
                self._request(next(self._tree.leaves(root, key))[1] for key in keys)

    def request_from(self, start: bytes) -> None:
        """Ask for the next leaves from a key on, which a later transaction will read."""
        list(islice(self._requests(start, END), 2))

    def _requests(self, start: bytes, stop: bytes) -> Iterator[bytes]:
        """Each step asks for a group of leaves, and yields the key at which the next step is due."""
        if (root := self._root) is None:
            return
        with suppress(Corrupt):
            leaves = takewhile(lambda leaf: leaf[0] < stop, self._tree.leaves(root, start))
            for group in batched(leaves, _LEAVES, strict=False):
                self._request(number for _, number in group)
                yield group[0][0]
                if self._has_long_values:
                    self._request(page for _, number in group for page in self._tree.far_pages(root, number))

    def _request(self, pages: Iterable[int]) -> None:
        runs: list[list[int]] = []
        for page in sorted(set(pages)):
            if runs and page == sum(runs[-1]) and runs[-1][1] < _RUN_PAGES_MAX:
                runs[-1][1] += 1
            else:
                runs.append([page, 1])
        address, size = self._tree.address, self._tree.page_bytes
        for first, count in runs:  # a failure costs speed
            libc.madvise(ctypes.c_size_t(address + first * size), ctypes.c_size_t(count * size), mmap.MADV_WILLNEED)
