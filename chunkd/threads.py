"""The threads in which a chunk daemon calls its store. Reads and writes have separate thread limits, so writers that
wait for an fsync never block readers."""

from collections.abc import Awaitable, Callable

import trio

from cluster.errors import Unavailable
from cluster.tasks import in_thread

READ_THREADS = 8
"""Chosen: enough to keep a disk's queue busy."""

WRITE_THREADS = 24
"""Chosen: most of them wait in fsync, which the file system groups."""


class Threads:
    """Runs calls to the store in threads. A call that has begun is awaited even after a cancel, so that its result (an
    open file) is never lost. An OSError is raised as Unavailable (DiskError)."""

    def __init__(self) -> None:
        self._reads = trio.Semaphore(READ_THREADS)
        self._writes = trio.Semaphore(WRITE_THREADS)

    @property
    def can_write(self) -> bool:
        """Whether a write would begin at once."""
        return self._writes.value > 0

    def read[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> Awaitable[T]:
        return _in_thread(self._reads, call, *arguments)

    def write[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> Awaitable[T]:
        return _in_thread(self._writes, call, *arguments)


async def _in_thread[*A, T](free: trio.Semaphore, call: Callable[[*A], T], *arguments: *A) -> T:
    if free.value:
        free.acquire_nowait()  # saves a pass through the event loop
    else:
        await free.acquire()
    try:
        return await in_thread(call, *arguments)
    except OSError as error:
        raise Unavailable("DiskError", f"disk error: {error.strerror or error}") from error
    finally:
        free.release()
