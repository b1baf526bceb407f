"""Reads rows in key order at the speed of the drive, by prefetching their pages, which are scattered over the file.

The kernel's read-ahead follows the order of the file, not of the tree. So this module reads the numbers of the next
leaves from the branch pages, and requests these pages from the kernel while it reads the earlier leaves. Source:
MADV_WILLNEED in madvise(2).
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
"""The number of leaf pages that are prefetched together. At most twice as many are outstanding, which is enough to keep
an SSD busy."""

_RUN_PAGES_MAX = 32  # pages per madvise call; the kernel may ignore the rest of a longer request


class OrderedRows:
    """Reads the rows of a transaction in key order, and prefetches their pages. The transaction must have just begun.

    Damage in the tree raises no error here; it only stops the prefetching.
    """

    def __init__(self, tree: Tree, txn: "lmdb.Transaction[Any]") -> None:
        self._tree = tree
        self._txn = txn
        self._root: Root | None = None
        with suppress(Corrupt):  # also raised if two commits have overwritten the header since the transaction began
            self._root = tree.root(txn.id()) if IS_LINUX else None
        pages = txn.stat()
        self._has_long_values = 16 * pages["overflow_pages"] > pages["leaf_pages"]

    def rows(self, start: bytes, part: int = 0, parts: int = 1) -> Iterator[tuple[bytes, bytes]]:
        """Return an iterator over the keys and stored bytes of the rows from `start` on, without verifying checksums.

        If `parts` is above 1, the rows are distributed round-robin over that many parts, and only `part` is returned.
        Raises lmdb.Error if LMDB fails.
        """
        cursor = self._txn.cursor()
        return self.ahead_of(islice(cursor, part, None, parts) if cursor.set_range(start) else (), start, END)

    def ahead_of(self, rows: Iterable[tuple[bytes, bytes]], start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield `rows`, which come from the range [start, stop) in key order, and prefetch the leaf pages ahead of
        them."""
        requests, due = self._requests(start, stop), b""
        for row in rows:
            while row[0] >= due != END:
                due = next(requests, END)
            yield row

    def request(self, keys: Iterable[bytes]) -> None:
        """Prefetch the leaf pages that contain these keys."""
        if (root := self._root) is not None:
            with suppress(Corrupt):
                self._request(next(self._tree.leaves(root, key))[1] for key in keys)

    def request_from(self, start: bytes) -> None:
        """Prefetch the next leaf pages from the key `start` on, for a later transaction that will read them."""
        list(islice(self._requests(start, END), 2))

    def _requests(self, start: bytes, stop: bytes) -> Iterator[bytes]:
        """Prefetch one group of leaf pages per iteration, and yield the key at which the next group should be
        prefetched."""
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
        for first, count in runs:  # madvise errors are ignored, because they only make reading slower
            libc.madvise(ctypes.c_size_t(address + first * size), ctypes.c_size_t(count * size), mmap.MADV_WILLNEED)
