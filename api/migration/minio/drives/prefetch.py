"""Loads MinIO's files into the kernel's caches ahead of their reader.

Each object costs a hard drive several seeks: for its folder, its inodes and its content. The kernel and the drive serve
concurrent reads in the order of their positions, which takes a fraction of the time. Linux can open a file only
synchronously, so this needs threads.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import BinaryIO

from cluster.disk import Disk
from cluster.limits import MIB
from cluster.linux import IS_LINUX

WINDOW_ITEMS = 256
"""How many entries of a folder are loaded together."""

SEEK_S = 0.002
"""A read that takes longer than this has waited for a hard drive or for a network."""

_READ_AHEAD_BYTES = 4 * MIB
_THREADS = 64
_ITEMS_MIN = 4


def prefetch[T](load: Callable[[T], object], items: Sequence[T]) -> None:
    """Call `load` concurrently for all items, unless the last item loads quickly. Ignores each OSError, which the
    actual reader then reports."""

    def try_load(item: T) -> None:
        with suppress(OSError):
            load(item)

    if len(items) < _ITEMS_MIN:
        return
    began = time.monotonic()
    try_load(items[-1])
    if time.monotonic() - began > SEEK_S:
        # A RuntimeError means that the container allows no more threads.
        with suppress(RuntimeError), ThreadPoolExecutor(_THREADS) as threads:
            deque(threads.map(try_load, items[:-1]), 0)


def read_sequentially(file: BinaryIO, size: int) -> bytes:
    """Read the next `size` bytes of a file, and request the file from its drive in large pieces.

    With the kernel's small read-ahead, a hard drive would keep seeking between the files that are being copied.
    """
    offset = file.tell()
    for start in range(offset + -offset % _READ_AHEAD_BYTES, offset + size, _READ_AHEAD_BYTES) if IS_LINUX else ():
        Disk().read_ahead(file.fileno(), start, _READ_AHEAD_BYTES)
    return file.read(size)
