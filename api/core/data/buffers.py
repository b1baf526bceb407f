"""One process-wide pool of transfer memory: chunk buffers of uploads, pieces of downloads.

Rules:
* The lent memory never exceeds `limits.transfer_memory_bytes_max`. A task waits for memory while its queue advances,
  but not without end, and then gets Unavailable (SlowDown). Callers share the pool, and each part of it, by the rules
  of `cluster.fairness`.
* Whole-chunk buffers have the size of their chunk, with its parity. A task that holds one needs no more memory to
  finish. All sizes wait in one queue, and the other buffers together leave room for the largest size.
* First buffers take an upload's first bytes, so that a slow client does not hold 8 MiB for them.
* A download needs at least one small buffer. It gets piece buffers while memory is plentiful. Together they leave room
  for first buffers, because a copy is a download that waits for an upload. So there is no deadlock.
* A slow transfer gives up its buffer when others wait (`api.core.data.receiver`, `api.core.data.download`).
* A download gets memory to fetch ahead only while half of the pool stays free.

Buffers are memory mappings. They are reused, because page faults make a fresh one up to ten times as expensive
(measured). A mapping that was not needed between two calls of `trim` is unmapped, which returns its memory to the
system whatever the allocator does. Whole-chunk buffers are shared memory, so the chunk daemons of this host can write
to disk straight from them.
"""

import mmap
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf

import trio

from cluster.errors import Refused, Unavailable
from cluster.fairness import ADVANCING_S, FairQueue, current_caller, is_within_share
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.memory import memory_budget
from cluster.rpc.shared_memory import SharedMemory

SMALL_BYTES = 256 * KIB
"""Size of a small buffer: enough for a slow client, or for an object of a few blocks (not measured)."""

PIECE_BYTES = MIB
"""Size of a piece buffer, and of what a daemon sends at once.

A byte costs a quarter of what it does in a small buffer (measured).
"""

HELD_S = 2.0
"""For how long a client may keep one buffer in use while others wait for one (not measured)."""

TRIM_S = 10.0
"""Interval of `BufferPool.trim`."""


class Buffer:
    """A reference-counted loan of memory: `view` is valid until its last user has released it.

    The task that acquired the buffer is the first user; `keep` adds one. New memory is mapped at the first use of
    `view`, so a loan that never uses `view` can account for bytes that are held elsewhere.
    """

    __slots__ = ("_kind", "_memory", "_pool", "_reusable", "_users", "_view", "caller", "size")

    def __init__(self, pool: "BufferPool", kind: "_Kind", caller: str, memory: mmap.mmap | None) -> None:
        self.size = kind.size
        self._kind = kind
        self.caller = caller
        self._pool = pool
        self._users = 1
        self._memory = memory
        self._view: memoryview | None = None
        self._reusable = True

    @property
    def view(self) -> memoryview:
        """The memory; its initial contents are undefined."""
        if self._view is None:
            self._memory = self._memory or self._kind.map()
            self._view = memoryview(self._memory)
        return self._view

    @property
    def is_wanted(self) -> bool:
        """Whether tasks wait for a buffer of this kind."""
        return self._kind.waiting.length > 0

    async def prepare(self) -> None:
        """Prepare a whole-chunk buffer for its first use. Fresh memory takes some milliseconds, so a thread does it."""
        is_fresh = self._memory is None
        memory = self.view.obj
        if is_fresh and isinstance(memory, SharedMemory):
            await trio.to_thread.run_sync(memory.use_huge_pages)

    @property
    def file(self) -> int | None:
        """The descriptor of the memory, if other processes can map it."""
        return self._memory.file if isinstance(self._memory, SharedMemory) else None

    def keep_contents(self) -> None:
        """Never reuse this memory after the last release, because another process may still read it."""
        if self.file is not None:
            self._reusable = False

    def keep(self) -> "Buffer":
        """Add a user."""
        assert self._users > 0, "a returned buffer is used again"
        self._users += 1
        return self

    def release(self) -> None:
        """Remove a user, which must not touch `view` afterwards. The last release returns the memory to the pool."""
        assert self._users > 0, "a buffer is released more often than it was kept"
        self._users -= 1
        if not self._users:
            memory, self._memory, self._view = self._memory, None, None
            self._pool._returned(self._kind, self.caller, memory if self._reusable else None)


class _Loan:
    """The place of a task in a queue. It has the `buffer` once it is `granted`."""

    def __init__(self, kind: "_Kind") -> None:
        self.kind = kind
        self.granted = trio.Event()
        self.buffer: Buffer | None = None


class _Queue(FairQueue[_Loan]):
    """Tasks that wait for memory. `served_at` is when the last one got some."""

    served_at = -inf


class _Kind:
    """The buffers of one size and purpose: bytes that may be lent, unused mappings, waiting tasks."""

    def __init__(self, size: int, waiting: _Queue, bytes_max: int = 0, *, is_whole: bool = False) -> None:
        self.size = size
        self.is_whole = is_whole
        self.bytes_max = bytes_max
        self.lent = 0
        self.spare: list[mmap.mmap] = []
        self.unused = 0  # how many mappings at the start of `spare` were not needed since the last trim
        self.held: dict[str, int] = {}  # bytes by caller
        self.waiting = waiting

    def take_spare(self) -> mmap.mmap:
        self.unused = min(self.unused, len(self.spare) - 1)
        return self.spare.pop()

    def map(self) -> mmap.mmap:
        if self.is_whole:
            with suppress(OSError):  # a sandbox may forbid shared memory, and an old C library may lack the call
                return SharedMemory(self.size)
        return mmap.mmap(-1, self.size)


class BufferPool:
    """The pool of one process, for one trio run. Raises Refused (BadConfig) if the limit is too small.

    `on_shortage` is called each time a task is about to wait for a whole-chunk buffer. It may release buffers.
    """

    def __init__(self, limits: Limits, *, wait_s: float) -> None:
        total = memory_budget.transfer_memory_bytes_max(limits)
        if total < 2 * CHUNK_BYTES:
            text = f"limits.transfer_memory_bytes_max is {total}; it must be at least two chunks, {2 * CHUNK_BYTES}"
            raise Refused("BadConfig", text)
        self._wait_s = wait_s
        self.bytes_max = total
        self._held: dict[str, int] = {}  # bytes by caller
        self._first = _Kind(SMALL_BYTES, _Queue(self._held))
        self._small = _Kind(SMALL_BYTES, _Queue(self._held))
        self._piece = _Kind(PIECE_BYTES, _Queue(self._held))
        self._wholes: dict[int, _Kind] = {}
        self._whole_queue = _Queue(self._held)
        self._kinds = [self._first, self._small, self._piece]
        self._queues = (self._whole_queue, self._small.waiting, self._first.waiting, self._piece.waiting)
        self._partial_bytes_max = total  # of all buffers but the whole-chunk ones
        self._leave_room(max(total // 8, min(2 * CHUNK_BYTES, total * 2 // 3)))
        self.on_shortage: Callable[[], None] = lambda: None
        self.lent_bytes = 0

    @property
    def waiting(self) -> int:
        """How many tasks wait for a whole-chunk buffer."""
        return self._whole_queue.length

    @property
    def all_waiting(self) -> int:
        """How many tasks wait for any buffer."""
        return sum(queue.length for queue in self._queues)

    async def acquire(self, size: int) -> Buffer:
        """A buffer of SMALL_BYTES, PIECE_BYTES, or CHUNK_BYTES or more, with the caller as its only user.

        Raises Unavailable (SlowDown) if the queue stands still for `wait_s`, or is too long.
        """
        kind, caller = self._kind(size), current_caller.get()
        return self._lend(kind, caller) if self._may_lend(kind, caller) else await self._wait(kind, caller)

    async def acquire_for_upload(self, size: int) -> Buffer:
        """A first buffer for SMALL_BYTES, and a whole-chunk buffer for any other size. Raises as `acquire`."""
        kind, caller = self._first if size == SMALL_BYTES else self._whole(size), current_caller.get()
        return self._lend(kind, caller) if self._may_lend(kind, caller) else await self._wait(kind, caller)

    @asynccontextmanager
    async def set_aside(self, size: int) -> AsyncIterator[None]:
        """Keep `size` bytes of the pool unmapped for work that allocates its own memory, or as many bytes as the pool
        can always free. Raises as `acquire`."""
        lent = min(size, self.bytes_max - self._partial_bytes_max)
        kind, caller = _Kind(lent, self._whole_queue, self.bytes_max, is_whole=True), current_caller.get()
        loan = self._lend(kind, caller) if self._may_lend(kind, caller) else await self._wait(kind, caller)
        try:
            self._unmap_spare(self.bytes_max - self.lent_bytes - (size - lent))
            yield
        finally:
            loan.release()

    def maybe_acquire_nowait(self, size: int) -> Buffer | None:
        """A buffer, if there is one at once and no task waits."""
        return self._maybe_lend(self._kind(size))

    def maybe_acquire_spare(self, size: int) -> Buffer | None:
        """As `maybe_acquire_nowait`, if half of the pool stays free."""
        is_plentiful = self.lent_bytes + size <= self.bytes_max // 2
        return self.maybe_acquire_nowait(size) if is_plentiful else None

    def maybe_acquire_like(self, buffer: Buffer) -> Buffer | None:
        """A second buffer of the same kind, while more than half of the pool is free."""
        return self._maybe_lend(buffer._kind) if self.lent_bytes < self.bytes_max // 2 else None

    async def trim(self) -> None:
        """Return the mappings to the system that were not needed since the last call."""
        unused: list[mmap.mmap] = []
        for kind in self._kinds:
            unused += kind.spare[: kind.unused]
            del kind.spare[: kind.unused]
            kind.unused = len(kind.spare)
        if unused:  # in a thread, because this may free the whole pool page by page
            await trio.to_thread.run_sync(unused.clear)

    def _kind(self, size: int) -> _Kind:
        return self._small if size == SMALL_BYTES else self._piece if size == PIECE_BYTES else self._whole(size)

    def _whole(self, size: int) -> _Kind:
        if size not in self._wholes:
            if (least := size + PIECE_BYTES) > self.bytes_max:
                text = f"this coding needs {least} bytes of transfer memory, and the process has {self.bytes_max}"
                raise Refused("BadConfig", f"{text}; raise its memory limit, or limits.transfer_memory_bytes_max")
            kind = self._wholes[size] = _Kind(size, self._whole_queue, self.bytes_max, is_whole=True)
            self._kinds.append(kind)
            self._leave_room(size)
        return self._wholes[size]

    def _leave_room(self, size: int) -> None:
        """Keep at least `size` bytes for whole-chunk buffers."""
        rest = self._partial_bytes_max = min(self._partial_bytes_max, self.bytes_max - size)
        self._first.bytes_max = self._small.bytes_max = min(self.bytes_max // 2, rest * 6 // 10)
        self._piece.bytes_max = min(self.bytes_max // 4, rest * 3 // 10)

    async def _wait(self, kind: _Kind, caller: str) -> Buffer:
        if kind.is_whole:
            self.on_shortage()
            if self._may_lend(kind, caller):
                return self._lend(kind, caller)
        loan, began = _Loan(kind), trio.current_time()
        kind.waiting.add(caller, loan)
        try:
            while loan.buffer is None:
                until = min(max(began, kind.waiting.served_at) + self._wait_s, began + max(ADVANCING_S, self._wait_s))
                if trio.current_time() >= until:
                    raise self._slow_down(until - began)
                with trio.move_on_at(until):
                    await loan.granted.wait()
        except BaseException:
            if loan.buffer is None:
                kind.waiting.remove(caller, loan)
                self._serve()  # the next task may want less
            else:
                loan.buffer.release()
            raise
        return loan.buffer

    def _slow_down(self, waited_s: float) -> Unavailable:
        return Unavailable(
            "SlowDown",
            f"none of the {self.bytes_max} bytes of transfer memory was free for this caller in {waited_s:.3g} s",
            retry_after_s=1.0,
            limit={"transfer_memory_bytes_max": self.bytes_max},
        )

    def _maybe_lend(self, kind: _Kind) -> Buffer | None:
        caller = current_caller.get()
        return self._lend(kind, caller) if not self.all_waiting and self._has_room(kind, caller) else None

    def _may_lend(self, kind: _Kind, caller: str) -> bool:
        """Whether there is room for a caller, and it holds less than all callers that wait."""
        if kind.waiting.length and self._held.get(caller, 0) >= self._held.get(kind.waiting.first()[0], 0):
            return False
        return self._has_room(kind, caller)

    def _has_room(self, kind: _Kind, caller: str) -> bool:
        free, free_of_kind = self.bytes_max - self.lent_bytes, kind.bytes_max - kind.lent
        if self.lent_bytes + kind.size < free_of_kind // 2:
            return True
        if not kind.is_whole:
            partial_bytes = self._first.lent + self._small.lent + self._piece.lent
            free_of_kind = min(free_of_kind, self._partial_bytes_max - partial_bytes)
        return (
            kind.size <= min(free, free_of_kind)
            and is_within_share(caller, self._held.get(caller, 0), free)
            and is_within_share(caller, kind.held.get(caller, 0), free_of_kind)
        )

    def _lend(self, kind: _Kind, caller: str) -> Buffer:
        for held in (self._held, kind.held):
            held[caller] = held.get(caller, 0) + kind.size
        kind.lent += kind.size
        self.lent_bytes += kind.size
        memory = kind.take_spare() if kind.spare else None
        if memory is None:
            self._unmap_spare(self.bytes_max - self.lent_bytes)
        return Buffer(self, kind, caller, memory)

    def _unmap_spare(self, kept_bytes: int) -> None:
        for kind in self._kinds:
            while kind.spare and self._spare_bytes() > kept_bytes:
                kind.take_spare()

    def _spare_bytes(self) -> int:
        return sum(len(kind.spare) * kind.size for kind in self._kinds)

    def _returned(self, kind: _Kind, caller: str, memory: mmap.mmap | None) -> None:
        kind.lent -= kind.size
        self.lent_bytes -= kind.size
        for held in (self._held, kind.held):
            if left := held.pop(caller) - kind.size:
                held[caller] = left
        if memory is not None:
            kind.spare.append(memory)
        self._serve()

    def _serve(self) -> None:
        queues = [queue for queue in self._queues if queue.length]
        # Among the tasks of one caller, the queues take turns.
        for queue in sorted(queues, key=lambda one: (self._held.get(one.first()[0], 0), one.served_at)):
            while queue.length:
                caller, loan = queue.first()
                if not self._has_room(loan.kind, caller):
                    break
                queue.remove(caller, loan)
                queue.served_at = trio.current_time()
                loan.buffer = self._lend(loan.kind, caller)
                loan.granted.set()
