"""Coordinates the store's threads: one lock per chunk, and shared fsyncs of folders.

Both use memory only for the chunks and folders that are in use.
"""

import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from chunkd.store.seen_revisions import ChunkName


class ChunkLocks:
    """One lock per chunk name, created on first use and dropped when no thread holds or awaits it."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._locks: dict[ChunkName, tuple[threading.Lock, int]] = {}

    @contextmanager
    def hold(self, *names: ChunkName) -> Iterator[None]:
        """Hold the locks of the given chunks. The locks are acquired in sorted order to prevent deadlocks."""
        locks = {}
        with self._guard:
            for name in sorted(set(names)):
                locks[name], users = self._locks.get(name) or (threading.Lock(), 0)
                self._locks[name] = (locks[name], users + 1)
        for lock in locks.values():
            lock.acquire()
        try:
            yield
        finally:
            with self._guard:
                for name, lock in locks.items():
                    lock.release()
                    if users := self._locks.pop(name)[1] - 1:
                        self._locks[name] = (lock, users)

    def __len__(self) -> int:
        return len(self._locks)


class _SharedFsync:
    """One shared fsync of a folder and its result. `users` is the number of threads that wait for it."""

    def __init__(self) -> None:
        self.ended = threading.Event()
        self.users = 0
        self.good = False
        self.error: OSError | None = None


class GroupFsync:
    """Lets threads share the fsyncs of folders: all calls that arrive during an fsync share the next one.

    An fsync covers only what was done before it began, so it never serves a call that arrived later. If an fsync fails,
    the next one fails too, for all its waiters: the kernel reports an error only once, so a second fsync proves
    nothing.
    """

    def __init__(self, sync_directory: Callable[[Path], None]) -> None:
        self._sync_directory = sync_directory
        self._guard = threading.Lock()
        self._running: dict[str, _SharedFsync] = {}
        self._next: dict[str, _SharedFsync] = {}

    def sync(self, folder: Path) -> None:
        """Wait until an fsync of the folder that began after this call has finished. Raises OSError if that fsync
        failed."""
        key = str(folder)  # hashing a `Path` is slower than hashing a string
        with self._guard:
            running = self._running.get(key)
            mine = self._next.get(key)
            leads = mine is None
            if mine is None:
                mine = self._next[key] = _SharedFsync()
            mine.users += 1
        if leads:
            if running is not None:
                running.ended.wait()
            self._run_fsync(folder, key, mine, running)
        else:
            mine.ended.wait()
        if not mine.good:
            code = (mine.error and mine.error.errno) or errno.EIO
            raise OSError(code, os.strerror(code), str(folder)) from mine.error

    def _run_fsync(self, folder: Path, key: str, mine: _SharedFsync, before: _SharedFsync | None) -> None:
        with self._guard:
            del self._next[key]
            self._running[key] = mine
        try:
            if before is None or before.good:
                self._sync_directory(folder)
                mine.good = True
            else:
                mine.error = before.error
        except OSError as error:
            mine.error = error
        finally:
            with self._guard:
                if self._running.get(key) is mine:
                    del self._running[key]
            mine.ended.set()
