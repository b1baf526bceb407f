"""Reads rows in key order at the speed of the drive, by prefetching their pages, which are scattered over the file.

The kernel's read-ahead follows the order of the file, not of the tree. So this module reads the numbers of the next
leaves from the branch pages, and requests these pages from the kernel while it reads the earlier leaves. Source:
MADV_WILLNEED in madvise(2).
"""

import ctypes
import mmap
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from itertools import batched, islice, takewhile
from typing import Any

import lmdb

from cluster.errors import Corrupt
from cluster.limits import KIB
from cluster.linux import IS_LINUX, libc
from metaraft.rows.tree import MAX_KEY, Root, Tree

_PREFETCH_LEAVES = 32
"""The number of leaf pages that are prefetched together. At most twice as many are outstanding, which is enough to keep
an SSD busy."""

_RUN_BYTES_MAX = 128 * KIB  # per madvise call; the kernel may ignore the rest of a longer request


class PrefetchingReader:
    """Reads the rows of a transaction in key order, and prefetches their pages.

    The transaction must have just begun, unless its `root` is given. Damage in the tree raises no error here; it only
    stops the prefetching.
    """

    def __init__(self, tree: Tree, txn: lmdb.Transaction[Any], root: Root | None = None) -> None:
        self._tree = tree
        self._txn = txn
        self._root: Root | None = None
        # Also raised if two commits have overwritten the LMDB file header since the transaction began.
        with suppress(Corrupt):
            self._root = (root or tree.read_root(txn.id())) if IS_LINUX else None
        pages = txn.stat()
        self._has_long_values = 16 * pages["overflow_pages"] > pages["leaf_pages"]

    def rows(self, start: bytes, part: int = 0, parts: int = 1) -> Iterator[tuple[bytes, bytes]]:
        """Return an iterator over the keys and stored bytes of the rows from `start` on, without verifying checksums.

        If `parts` is above 1, the rows are distributed round-robin over that many parts, and only `part` is returned.
        Raises lmdb.Error if LMDB fails.
        """
        cursor = self._txn.cursor()
        requests, due = self._prefetch_leaf_groups(start), b""
        for row in islice(cursor, part, None, parts) if cursor.set_range(start) else ():
            while row[0] >= due != MAX_KEY:
                due = next(requests, MAX_KEY)
            yield row

    def follow_listing(self, stop: bytes) -> Generator[bytes, bytes]:
        """Prefetch the leaves ahead of a listing that ends at `stop`. The caller sends a key that the listing has
        reached, and receives the key at which to send again.

        Like the kernel's read-ahead, the amount grows while the listing steps from leaf to leaf, and returns to zero
        when the listing jumps, as it does over a common prefix.
        """
        key = yield b""
        with suppress(Corrupt):
            while (root := self._root) is not None:
                leaves = takewhile(lambda leaf: leaf[0] < stop, self._tree.leaves(root, key))
                group = [*islice(leaves, 1, 3)]
                if len(group) < 2:
                    break
                while len(group) > 1 and (key := (yield group[0][0])) < group[1][0]:
                    reached, group = group, [*islice(leaves, min(_PREFETCH_LEAVES, 4 * len(group)))]
                    self._prefetch_pages(number for _, number in (reached[1], *group))
                    self._prefetch_long_values(root, reached)
        yield MAX_KEY

    def prefetch_leaves_of_keys(self, keys: Iterable[bytes]) -> None:
        """Prefetch the leaf pages that contain these keys."""
        if (root := self._root) is not None:
            with suppress(Corrupt):
                self._prefetch_pages(next(self._tree.leaves(root, key))[1] for key in keys)

    def prefetch_leaves_from_key(self, start: bytes) -> None:
        """Prefetch the next leaf pages from the key `start` on, for a later transaction that will read them."""
        list(islice(self._prefetch_leaf_groups(start), 2))

    def _prefetch_leaf_groups(self, start: bytes) -> Iterator[bytes]:
        """Prefetch one group of leaf pages per iteration, and yield the key at which the next group should be
        prefetched."""
        if (root := self._root) is None:
            return
        with suppress(Corrupt):
            for group in batched(self._tree.leaves(root, start), _PREFETCH_LEAVES, strict=False):
                self._prefetch_pages(number for _, number in group)
                yield group[0][0]
                self._prefetch_long_values(root, group)

    def _prefetch_long_values(self, root: Root, leaves: Iterable[tuple[bytes, int]]) -> None:
        if self._has_long_values:
            self._prefetch_pages(page for _, number in leaves for page in self._tree.overflow_pages(root, number))

    def _prefetch_pages(self, pages: Iterable[int]) -> None:
        # madvise needs an address at the start of a memory page. A database from another host may have smaller pages.
        address, size = self._tree.address, max(self._tree.page_bytes, mmap.PAGESIZE)
        runs: list[list[int]] = []
        for page in sorted({number * self._tree.page_bytes // size for number in pages}):
            if runs and page == sum(runs[-1]) and runs[-1][1] * size < _RUN_BYTES_MAX:
                runs[-1][1] += 1
            else:
                runs.append([page, 1])
        for first, count in runs:  # madvise errors are ignored, because they only make reading slower
            libc.madvise(ctypes.c_size_t(address + first * size), ctypes.c_size_t(count * size), mmap.MADV_WILLNEED)
