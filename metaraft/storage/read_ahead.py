"""Turns the kernel's read-ahead on for a database, only while something reads all of its rows.

A lookup in a cold database needs a few scattered pages, and read-ahead multiplies what it reads. A scan needs all
pages, and is much slower without it. LMDB sets the advice only when it opens the database. Source: madvise(2).
"""

import ctypes
import mmap
import threading

import lmdb

from cluster.linux import libc


class ReadAhead:
    """A context with read-ahead, which several threads may be in."""

    def __init__(self, env: lmdb.Environment) -> None:
        self._map = ctypes.c_size_t(env.info()["map_addr"]), ctypes.c_size_t(env.info()["map_size"])
        self._lock = threading.Lock()
        self._scans = 0
        self.is_allowed = True
        """False if the database does not stay in the page cache. Its pages are scattered, so the cache would drop those
        that were read ahead before their turn, and a scan would read the file dozens of times (measured)."""

    def __enter__(self) -> None:
        self._count(1)

    def __exit__(self, *_: object) -> None:
        self._count(-1)

    def _count(self, scans: int) -> None:
        with self._lock:
            self._scans += scans
            advice = mmap.MADV_NORMAL if self._scans and self.is_allowed else mmap.MADV_RANDOM
            libc.madvise(*self._map, advice)  # a failure costs speed
