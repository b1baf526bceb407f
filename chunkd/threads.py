"""The threads in which a chunk daemon calls its store.

Reads and writes have separate thread limits, so writers that wait for an fsync never block readers. Listings have their
own limit too, because they may wait for the locks of writers.
"""

import math
import time
from collections.abc import Awaitable, Callable

import trio
from outcome import Outcome

from chunkd.budget import DiskBudget
from cluster.errors import Unavailable
from cluster.tasks import in_thread

READ_THREADS = 8
"""Maximum number of threads for reads, which is enough to keep a disk's queue busy."""

WRITE_THREADS = 24
"""Maximum number of threads for writes. It is high because most of these threads wait in fsync, which the file system
groups."""


class StoreThreads:
    """Runs calls to the store in threads.

    A call that has started is awaited even after a cancellation, so that its result (an open file) is never lost. An
    OSError is raised as Unavailable (DiskError).
    """

    def __init__(self) -> None:
        self.budget = DiskBudget()
        self._background = trio.Semaphore(1)
        self._reads = trio.Semaphore(READ_THREADS)
        self._listings = trio.Semaphore(READ_THREADS)
        self._writes = trio.Semaphore(WRITE_THREADS)
        self.write_began_at = 0.0
        self.client_calls: list[float] = []
        """The start times of the running client reads and writes, oldest first."""

    @property
    def client_wait_s(self) -> float:
        """How long the oldest running client read or write has been running."""
        return time.monotonic() - self.client_calls[0] if self.client_calls else 0.0

    @property
    def has_free_write_thread(self) -> bool:
        """Whether a write thread is free, so that a write would start immediately."""
        return self._writes.value > 0

    @property
    def write_stall_duration_s(self) -> float:
        """How long all write threads have been occupied by the same writes, as happens on a frozen file system."""
        return 0.0 if self.has_free_write_thread else time.monotonic() - self.write_began_at

    def read[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> Awaitable[T]:
        return _in_thread(self._reads, call, *arguments)

    def run_listing[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> Awaitable[T]:
        return _in_thread(self._listings, call, *arguments)

    def write[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> Awaitable[T]:
        def begin() -> T:
            self.write_began_at = time.monotonic()
            return call(*arguments)

        if self.has_free_write_thread:
            self.write_began_at = time.monotonic()
        return _in_thread(self._writes, begin)

    def start_write[T](self, call: Callable[[], T], on_outcome: Callable[[Outcome[T]], None]) -> None:
        """Start a client write in a thread, without a task that waits for it.

        `on_outcome` is called with the outcome on the event loop, and must not raise. Raises WouldBlock if all write
        threads are busy.
        """

        def on_thread_done(result: Outcome[T]) -> None:
            self._writes.release()
            self.client_calls.remove(began)
            self.budget.remove_waiting_client()
            on_outcome(result)

        if not self.has_free_write_thread:
            raise trio.WouldBlock
        token = trio.lowlevel.current_trio_token()
        trio.lowlevel.start_thread_soon(call, lambda result: token.run_sync_soon(on_thread_done, result))
        self._writes.acquire_nowait()
        self.write_began_at = began = time.monotonic()
        self.client_calls.append(began)
        self.budget.add_waiting_client()

    async def run_background[*A, T](self, call: Callable[[*A], T], *arguments: *A, until: float = math.inf) -> T:
        """Run background work in a thread, within one time slice of the disk's budget. Raises the errors of
        `DiskBudget.reserve_time_slice`."""
        async with self.budget.reserve_time_slice(until):
            return await _in_thread(self._background, call, *arguments)


class ClientThreads:
    """Runs store calls that a client is waiting for, in the daemon's threads. Background work yields to these calls."""

    def __init__(self, threads: StoreThreads) -> None:
        self._threads = threads

    @property
    def has_free_write_thread(self) -> bool:
        return self._threads.has_free_write_thread

    async def read[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> T:
        self._threads.client_calls.append(began := time.monotonic())
        try:
            with self._threads.budget.client_waiting():
                return await self._threads.read(call, *arguments)
        finally:
            self._threads.client_calls.remove(began)

    async def write[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> T:
        self._threads.client_calls.append(began := time.monotonic())
        try:
            with self._threads.budget.client_waiting():
                return await self._threads.write(call, *arguments)
        finally:
            self._threads.client_calls.remove(began)


async def _in_thread[*A, T](free: trio.Semaphore, call: Callable[[*A], T], *arguments: *A) -> T:
    if free.value:
        free.acquire_nowait()  # acquiring without `await` saves a pass through the event loop
    else:
        await free.acquire()
    try:
        return await in_thread(call, *arguments)
    except OSError as error:
        raise Unavailable("DiskError", f"disk error: {error.strerror or error}") from error
    finally:
        free.release()
