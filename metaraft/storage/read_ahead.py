"""Turns on the kernel's read-ahead for a database, but only while all of its rows are being read.

A lookup in an uncached database needs a few scattered pages, and read-ahead multiplies the amount that it reads. A scan
needs all pages, and is much slower without read-ahead. LMDB sets the advice only when it opens the database. Source:
madvise(2).

Read-ahead follows the order of the file and not that of the B-tree, so it does not help a scan of a database that is
larger than memory. Such a scan prefetches its next leaf pages instead (`metaraft.storage.prefetch`).
"""

import ctypes
import mmap
import threading

import lmdb

from cluster.linux import libc


class ReadAhead:
    """A context manager that turns on read-ahead for a database while at least one thread is inside it."""

    def __init__(self, env: lmdb.Environment) -> None:
        self._map = ctypes.c_size_t(env.info()["map_addr"]), ctypes.c_size_t(env.info()["map_size"])
        self._lock = threading.Lock()
        self._scans = 0
        self.is_allowed = True
        """Whether read-ahead may be turned on. This is False if the database does not fit in the page cache.

        The pages of a database are scattered, so the cache would evict pages that were read ahead before they are
        needed. A scan would then read the file dozens of times (measured).
        """

    def __enter__(self) -> None:
        self._adjust_scan_count(1)

    def __exit__(self, *_: object) -> None:
        self._adjust_scan_count(-1)

    def _adjust_scan_count(self, scans: int) -> None:
        with self._lock:
            self._scans += scans
            advice = mmap.MADV_NORMAL if self._scans and self.is_allowed else mmap.MADV_RANDOM
            libc.madvise(*self._map, advice)  # errors are ignored, because a failure only costs speed
