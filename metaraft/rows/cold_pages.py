"""Keeps the event loop from blocking on **cold** database pages, which are pages that are not in the page cache.

A database counts as cold while it is large, and for some time after any slow page fault. A member then uses it only in
threads, because a query that is aborted late would delay Raft. An API process instead asks the kernel about each page
before it touches it, which costs far less than a thread. A read on the event loop is aborted at the first page that is
missing, or after its first slow fault, and is repeated in a thread.

A single fault can take half a minute if the drive has spun down or is stalled. So queries always run in threads there.
"""

import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

import trio
from outcome import Outcome

from cluster.limits import DRIVE_WAIT_S
from cluster.linux import is_in_page_cache, resource
from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.verified_pages import VerifiedTree
from metaraft.rows.verified_rows import VerifyingReader

SLOW_READ_S = 0.002
"""The duration above which a read with page faults counts as slow. Faster reads stay on the event loop, where their
page faults cost less than a thread would."""

COLD_S = 10.0
"""For how long after a slow page fault a large database is still treated as not cached. For a small database, this is
the upper limit of that period."""

COLD_FACTOR = 20
"""After a slow read, a small database counts as cold for this multiple of the read's duration. The period is short
because any page cache evicts single pages now and then, and threads double the cost of a command."""

THREADS_MAX = 64
"""The maximum number of reader threads in one process. This many concurrent reads are enough to keep an SSD busy."""

_STALLED_READ_S = 0.5
_FAULT_SAMPLES = 64


class MayBlock(BaseException):
    """A read would block the event loop on page faults, and must run in a thread instead.

    It is not a subclass of `Exception`, so that no query catches it as an error.
    """


def count_major_faults() -> int:
    """Return the number of major page faults of this thread, which are the faults that had to wait for a drive."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_majflt


class PageFaultTracker:
    """Tracks page faults to decide whether a database counts as cold (not in the page cache) in this process."""

    faults_until = -inf

    def __init__(self) -> None:
        self.is_large = False
        """Whether the database is too large to stay in the page cache."""
        self.may_stall = False
        """Whether the drive may have spun down, or is stalled."""
        self.read_began = -inf
        """The monotonic time at which the latest read on the event loop began."""
        self._loop_faults = count_major_faults()
        self._waits_s = deque[float](maxlen=_FAULT_SAMPLES)

    @property
    def has_recent_faults(self) -> bool:
        """Whether a slow page fault has occurred recently."""
        return time.monotonic() < self.faults_until

    @property
    def is_cold(self) -> bool:
        return self.is_large or self.has_recent_faults

    @property
    def page_read_s(self) -> float:
        """The estimated time that the drive needs to read a page, or 0 if there are too few recent page faults.

        Busy CPUs lengthen many waits, so the estimate is based on the shorter waits.
        """
        waits_s = sorted(self._waits_s.copy())
        return waits_s[_FAULT_SAMPLES // 8] if self.has_recent_faults and len(waits_s) == _FAULT_SAMPLES else 0.0

    def call_and_record_faults[*A, T](self, work: Callable[[*A], T], *arguments: *A) -> T:
        """Call `work`, which uses the database, and record its page faults. May be called in any thread."""
        began, before = time.monotonic(), count_major_faults()
        result = work(*arguments)
        if faults := count_major_faults() - before:
            self._waits_s.append(((now := time.monotonic()) - began) / faults)
            if now > began + SLOW_READ_S:
                self._record_slow_fault(began, now)
        return result

    def check_event_loop_faults(self) -> float:
        """Check whether a slow read on the event loop has had page faults, and return the time of the next check.

        Raises MayBlock if it has.
        """
        now, before, self._loop_faults = time.monotonic(), self._loop_faults, count_major_faults()
        if self._loop_faults > before:
            self._record_slow_fault(self.read_began, now)
            raise MayBlock
        return now + SLOW_READ_S

    def _record_slow_fault(self, began: float, now: float) -> None:
        cold_s = COLD_S if self.is_large else min(COLD_S, COLD_FACTOR * (now - began))
        self.faults_until = max(self.faults_until, now + cold_s)


class ReadTransactionRunner:
    """Runs functions in LMDB read transactions, either on the event loop or in a thread.

    With `asks_kernel`, the cached pages of a cold database are read on the event loop too. Both ways raise Corrupt for
    a damaged database, lmdb.Error for other LMDB failures, and any error of the function.
    """

    def __init__(self, tree: VerifiedTree, pages: PageFaultTracker, *, asks_kernel: bool = False) -> None:
        self._asks_kernel = asks_kernel
        self.tree = tree
        self.pages = pages
        self._free = trio.Semaphore(THREADS_MAX)
        self._running: dict[threading.Lock, float] = {}  # the reads in threads, with their start times
        self._finished_transactions: list[Any] = []

    @property
    def are_all_threads_busy(self) -> bool:
        """Whether all reader threads are busy, so that a new read would have to wait."""
        return not self._free.value

    @property
    def stalled_s(self) -> float:
        """How long the oldest read has been waiting for the drive, or 0 if none is slow or requests have given up."""
        waited_s = time.monotonic() - min(self._running.copy().values(), default=inf)
        return waited_s if _STALLED_READ_S <= waited_s <= DRIVE_WAIT_S else 0.0

    def read_nowait[*A, T](self, read: Callable[[VerifyingReader, *A], T], *arguments: *A) -> T:
        """Run `read` in a read transaction on the event loop.

        Raises MayBlock if a page may not be in the page cache, so that the read must run in a thread.
        """
        pages, now = self.pages, time.monotonic()
        is_cold = pages.is_large or now < pages.faults_until  # `is_cold` is inlined for speed
        if pages.may_stall or (is_cold and not self._asks_kernel):
            raise MayBlock
        pages.read_began = now
        txn, verified = self.tree.begin()
        if is_cold:
            verified.before_reading = self._require_cached_page
        try:
            with txn:
                rows = VerifyingReader(txn, verified, now + SLOW_READ_S, pages.check_event_loop_faults)
                result = read(rows, *arguments)
        finally:
            verified.before_reading = None
        if time.monotonic() > rows.check_at:
            with suppress(MayBlock):
                pages.check_event_loop_faults()
        return result

    def _require_cached_page(self, number: int, _last_page: int) -> None:
        if not is_in_page_cache(self.tree.address + number * self.tree.page_bytes, self.tree.page_bytes):
            raise MayBlock

    async def read_in_thread[*A, T](self, read: Callable[[VerifyingReader, *A], T], *arguments: *A) -> T:
        """Run `read` in a read transaction in a thread. If the caller is cancelled, the thread still finishes the
        read."""
        try:
            self._free.acquire_nowait()
        except trio.WouldBlock:
            await self._free.acquire()
        token, done, outcomes = trio.lowlevel.current_trio_token(), trio.Event(), list[Outcome[T]]()
        (running := threading.Lock()).acquire()
        self._running[running] = time.monotonic()

        def signal_finished() -> None:
            self._free.release()
            done.set()

        def deliver(outcome: Outcome[T]) -> None:
            outcomes.append(outcome)
            del self._running[running]
            running.release()
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(signal_finished)

        trio.lowlevel.start_thread_soon(lambda: self._read(read, *arguments), deliver)
        await done.wait()
        return outcomes.pop().unwrap()

    def _read[*A, T](self, read: Callable[[VerifyingReader, *A], T], *arguments: *A) -> T:
        if self.pages.may_stall:
            self.tree.preload_roots()
        # Acquiring an LMDB reader slot needs a lock, which a paused process could hold forever. So slots are reused: a
        # finished transaction keeps its slot, and py-lmdb reuses the transaction that was dropped last.
        del self._finished_transactions[-1:]
        txn, verified = self.tree.begin(may_be_cold=True)
        with txn:
            result = self.pages.call_and_record_faults(read, ThreadReader(txn, verified), *arguments)
        self._finished_transactions.append(txn)
        return result

    def join(self) -> None:
        """Block until all running reads have finished. Closing the database earlier would unmap memory that they are
        copying."""
        for running in self._running.copy():
            with running:
                pass

    async def aclose(self) -> None:
        """Wait until no thread reads the database, and then close it. Completes even if the caller is cancelled."""
        with trio.CancelScope(shield=True):
            while self._running:
                await trio.to_thread.run_sync(self.join)
        self.tree.env.close()
