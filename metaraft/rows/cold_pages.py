"""Keeps an event loop from waiting for **cold** pages of a database, which are not in the page cache.

LMDB reads through a map, so a thread learns of a cold page only by waiting for it. A database therefore counts as cold
while it is large, and for some time after any slow page fault. It is then read in threads: py-lmdb releases the GIL
for each lookup. A read on the event loop stops after its first slow fault, and is repeated in a thread.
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

from cluster.linux import resource
from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.tree import Tree
from metaraft.rows.verified_gaps import GapVerifyingReader

SLOW_S = 0.002
"""Quicker work may have page faults on the event loop, where they cost less than a thread."""

COLD_S = 10.0
"""How long a slow fault counts as recent in a large database, and at most in a small database."""

COLD_FACTOR = 20
"""A small database counts as cold for this multiple of the time that the slow work took. The time is short
because any page cache drops single pages, and threads double the cost of a command."""

THREADS_MAX = 64
"""Reads of one process that wait for the drive at the same time (enough to keep an SSD busy)."""

_SAMPLES = 64


class MayBlock(BaseException):
    """The read must run in a thread. It is no `Exception`, so that no query takes it for an error."""


def major_faults() -> int:
    """How often this thread has waited for a drive to get a page."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_majflt


class ColdPages:
    """Whether a database counts as cold in this process."""

    faults_until = -inf

    def __init__(self) -> None:
        self.is_large = False
        """Whether the database is too large to stay in the page cache."""
        self.read_began = -inf
        """When the latest read on the event loop began."""
        self._loop_faults = major_faults()
        self._waits_s = deque[float](maxlen=_SAMPLES)

    @property
    def has_faults(self) -> bool:
        """Whether a slow fault was recent."""
        return time.monotonic() < self.faults_until

    @property
    def is_cold(self) -> bool:
        return self.is_large or self.has_faults

    @property
    def page_s(self) -> float:
        """How long the drive takes for a page; 0 without enough recent faults. Busy processors lengthen many waits, so
        the time is taken from the quicker waits."""
        waits_s = sorted(self._waits_s.copy())
        return waits_s[_SAMPLES // 8] if self.has_faults and len(waits_s) == _SAMPLES else 0.0

    def measured[*A, T](self, work: Callable[[*A], T], *arguments: *A) -> T:
        """Call a function that uses the database, in any thread, and note its faults."""
        began, before = time.monotonic(), major_faults()
        result = work(*arguments)
        if faults := major_faults() - before:
            self._waits_s.append(((now := time.monotonic()) - began) / faults)
            if now > began + SLOW_S:
                self._note_slow(began, now)
        return result

    def check_loop(self) -> float:
        """Raises MayBlock if a read on the event loop is slow because of faults. Returns the time of the next check."""
        now, before, self._loop_faults = time.monotonic(), self._loop_faults, major_faults()
        if self._loop_faults > before:
            self._note_slow(self.read_began, now)
            raise MayBlock
        return now + SLOW_S

    def _note_slow(self, began: float, now: float) -> None:
        cold_s = COLD_S if self.is_large else min(COLD_S, COLD_FACTOR * (now - began))
        self.faults_until = max(self.faults_until, now + cold_s)


class Readers:
    """Runs functions in read transactions. Both ways raise Corrupt, lmdb.Error, and the function's errors."""

    def __init__(self, tree: Tree, pages: ColdPages) -> None:
        self.tree = tree
        self.pages = pages
        self._free = trio.Semaphore(THREADS_MAX)
        self._running: set[threading.Lock] = set()
        self._ended: list[Any] = []

    @property
    def is_full(self) -> bool:
        """Whether a read would have to wait for a thread."""
        return not self._free.value

    def read_nowait[*A, T](self, read: Callable[[GapVerifyingReader, *A], T], *arguments: *A) -> T:
        """Read on the event loop. Raises MayBlock."""
        pages, now = self.pages, time.monotonic()
        if pages.is_large or now < pages.faults_until:  # `is_cold` without its calls
            raise MayBlock
        pages.read_began = now
        txn, gaps = self.tree.begin()
        with txn:
            rows = GapVerifyingReader(txn, gaps, now + SLOW_S, pages.check_loop)
            result = read(rows, *arguments)
        if time.monotonic() > rows.check_at:
            with suppress(MayBlock):
                pages.check_loop()
        return result

    async def read_in_thread[*A, T](self, read: Callable[[GapVerifyingReader, *A], T], *arguments: *A) -> T:
        """After a cancel the thread finishes its read."""
        try:
            self._free.acquire_nowait()
        except trio.WouldBlock:
            await self._free.acquire()
        token, done, outcomes = trio.lowlevel.current_trio_token(), trio.Event(), list[Outcome[T]]()
        (running := threading.Lock()).acquire()
        self._running.add(running)

        def end() -> None:
            self._free.release()
            done.set()

        def deliver(outcome: Outcome[T]) -> None:
            outcomes.append(outcome)
            self._running.remove(running)
            running.release()
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(end)

        trio.lowlevel.start_thread_soon(lambda: self._read(read, *arguments), deliver)
        await done.wait()
        return outcomes.pop().unwrap()

    def _read[*A, T](self, read: Callable[[GapVerifyingReader, *A], T], *arguments: *A) -> T:
        # Taking a reader slot needs a lock, which a paused process could hold forever. An ended transaction keeps its
        # slot, and py-lmdb reuses the last transaction that was dropped.
        del self._ended[-1:]
        txn, gaps = self.tree.begin()
        with txn:
            result = self.pages.measured(read, ThreadReader(txn, gaps), *arguments)
        self._ended.append(txn)
        return result

    def join(self) -> None:
        """Block until the running reads have ended. Closing their database sooner would unmap what they copy."""
        for running in self._running.copy():
            with running:
                pass

    async def aclose(self) -> None:
        """Close the database once no thread reads it, also after a cancel."""
        with trio.CancelScope(shield=True):
            while self._running:
                await trio.to_thread.run_sync(self.join)
        self.tree.env.close()
