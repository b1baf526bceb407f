"""One process-wide pool of transfer memory: chunk buffers of uploads, pieces of downloads.

Rules:
* The lent memory never exceeds `limits.transfer_memory_bytes_max`. A wait for memory is bounded, and ends in
  Unavailable (SlowDown). Callers share the pool, and each part of it, by the rules of `cluster.fairness`.
* Small buffers take an upload's first bytes, so that a slow client does not hold 8 MiB for them. A download needs at
  least one small buffer. Small buffers take at most half of the pool.
* Piece buffers are for downloads while memory is plentiful, and take at most a quarter.
* The rest is for whole-chunk buffers. A task that holds one needs no more memory to finish, so there is no deadlock.
  Those for stripes are larger, because they also hold the parity. All sizes wait in one queue.
* A download gets memory to fetch ahead only while half of the pool stays free.

Buffers are memory mappings. They are reused, because page faults make a fresh one up to ten times as expensive
(measured). A mapping that was not needed between two calls of `trim` is unmapped, which returns its memory to the
system whatever the allocator does. Whole-chunk buffers are shared memory, so the chunk daemons of this host can write
to disk straight from them.
"""

import mmap
from collections.abc import Callable
from contextlib import suppress

import outcome
import trio

from cluster.errors import Refused, Unavailable
from cluster.fairness import FairQueue, current_caller, is_within_share
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.rpc.shared_memory import SharedMemory

SMALL_BYTES = 256 * KIB
"""Size of a small buffer: enough for a slow client, or for an object of a few blocks (chosen, not measured)."""

PIECE_BYTES = MIB
"""Size of a piece buffer, and of what a daemon sends at once.

A byte costs a quarter of what it does in a small buffer (measured).
"""

TRIM_S = 10.0
"""Interval of `BufferPool.trim` (chosen)."""


class Buffer:
    """A reference-counted loan of memory: `view` is valid until its last user has released it.

    The task that acquired the buffer is the first user; `keep` adds one. Memory is mapped at the first use of `view`,
    so a loan that never uses `view` can account for bytes that are held elsewhere.
    """

    __slots__ = ("_memory", "_pool", "_reusable", "_users", "_view", "caller", "size")

    def __init__(self, pool: "BufferPool", size: int, caller: str) -> None:
        self.size = size
        self.caller = caller
        self._pool = pool
        self._users = 1
        self._memory: mmap.mmap | None = None
        self._view: memoryview | None = None
        self._reusable = True

    @property
    def view(self) -> memoryview:
        """The memory; its initial contents are undefined."""
        if self._view is None:
            self._memory = self._pool._map(self.size)
            self._view = memoryview(self._memory)
        return self._view

    async def prepare(self) -> None:
        """Prepare a whole-chunk buffer for its first use. Fresh memory takes some milliseconds, so a thread does it."""
        is_fresh = not self._pool._kinds[self.size].spare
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
            self._pool._returned(self.size, self.caller, memory if self._reusable else None)


class _Kind:
    """The buffers of one size: bytes that may be lent, unused mappings, waiting tasks."""

    def __init__(self, size: int, bytes_max: int, waiting: "_Queue") -> None:
        self.size = size
        self.bytes_max = bytes_max
        self.lent = 0
        self.spare: list[mmap.mmap] = []
        self.unused = 0  # how many mappings at the start of `spare` were not needed since the last trim
        self.held: dict[str, int] = {}  # bytes by caller
        self.waiting = waiting

    def take_spare(self) -> mmap.mmap:
        self.unused = min(self.unused, len(self.spare) - 1)
        return self.spare.pop()


type _Queue = FairQueue[tuple[trio.lowlevel.Task, _Kind]]


class BufferPool:
    """The pool of one process, for one trio run. Raises Refused (BadConfig) if the limit is too small.

    `on_shortage` is called each time a task is about to wait for a whole-chunk buffer. It may release buffers.
    """

    def __init__(self, limits: Limits, *, wait_s: float) -> None:
        total = limits.transfer_memory_bytes_max
        if total < 2 * CHUNK_BYTES:
            text = f"limits.transfer_memory_bytes_max is {total}; it must be at least two chunks, {2 * CHUNK_BYTES}"
            raise Refused("BadConfig", text)
        self._wait_s = wait_s
        self.bytes_max = total
        self._held: dict[str, int] = {}  # bytes by caller
        self._small = _Kind(SMALL_BYTES, total // 2, FairQueue(self._held))
        self._large = _Kind(CHUNK_BYTES, total, FairQueue(self._held))
        self._piece = _Kind(PIECE_BYTES, total // 4, FairQueue(self._held))
        self._kinds = {kind.size: kind for kind in (self._small, self._piece, self._large)}
        self.on_shortage: Callable[[], None] = lambda: None
        self.lent_bytes = 0

    @property
    def waiting(self) -> int:
        """How many tasks wait for a whole-chunk buffer."""
        return self._large.waiting.length

    async def acquire(self, size: int) -> Buffer:
        """A buffer of SMALL_BYTES, PIECE_BYTES, or CHUNK_BYTES or more, with the caller as its only user.

        Raises Unavailable (SlowDown) if no buffer became free within `wait_s`.
        """
        kind, caller = self._kind(size), current_caller.get()
        if self._may_lend(kind, caller):
            return self._lend(kind, caller)
        if size >= CHUNK_BYTES:
            self.on_shortage()  # before this task is in the queue, because a release must not wake a running task
            if self._may_lend(kind, caller):
                return self._lend(kind, caller)
        task = trio.lowlevel.current_task()
        kind.waiting.add(caller, (task, kind))

        def abort(_raise: object) -> trio.lowlevel.Abort:
            kind.waiting.remove(caller, (task, kind))
            return trio.lowlevel.Abort.SUCCEEDED

        lent: Buffer | None = None
        with trio.move_on_after(self._wait_s):
            lent = await trio.lowlevel.wait_task_rescheduled(abort)
        if lent is None:
            raise Unavailable(
                "SlowDown",
                f"none of the {self.bytes_max} bytes of transfer memory was free for this caller in {self._wait_s:g} s",
                retry_after_s=1.0,
                limit={"transfer_memory_bytes_max": self.bytes_max},
            )
        return lent

    def maybe_acquire_nowait(self, size: int) -> Buffer | None:
        """A buffer, if there is one at once and no task waits."""
        kind, caller = self._kind(size), current_caller.get()
        return self._lend(kind, caller) if not kind.waiting.length and self._has_room(kind, caller) else None

    def maybe_acquire_spare(self, size: int) -> Buffer | None:
        """As `maybe_acquire_nowait`, if half of the pool stays free."""
        is_plentiful = self.lent_bytes + size <= self.bytes_max // 2
        return self.maybe_acquire_nowait(size) if is_plentiful else None

    async def trim(self) -> None:
        """Return the mappings to the system that were not needed since the last call."""
        unused: list[mmap.mmap] = []
        for kind in self._kinds.values():
            unused += kind.spare[: kind.unused]
            del kind.spare[: kind.unused]
            kind.unused = len(kind.spare)
        if unused:  # in a thread, because this may free the whole pool page by page
            await trio.to_thread.run_sync(unused.clear)

    def _kind(self, size: int) -> _Kind:
        if size not in self._kinds:
            assert size > CHUNK_BYTES, "only whole-chunk buffers have several sizes"
            if size > self.bytes_max:
                raise Refused("BadConfig", f"limits.transfer_memory_bytes_max must be at least {size} for this coding")
            self._kinds[size] = _Kind(size, self.bytes_max, self._large.waiting)
        return self._kinds[size]

    def _may_lend(self, kind: _Kind, caller: str) -> bool:
        """Whether there is room for a caller, and it holds less than all callers that wait."""
        if kind.waiting.length and self._held.get(caller, 0) >= self._held.get(kind.waiting.first()[0], 0):
            return False
        return self._has_room(kind, caller)

    def _has_room(self, kind: _Kind, caller: str) -> bool:
        free, free_of_kind = self.bytes_max - self.lent_bytes, kind.bytes_max - kind.lent
        if kind.size > min(free, free_of_kind):
            return False
        return self.lent_bytes < free_of_kind // 2 or (
            is_within_share(caller, self._held.get(caller, 0), free)
            and is_within_share(caller, kind.held.get(caller, 0), free_of_kind)
        )

    def _lend(self, kind: _Kind, caller: str) -> Buffer:
        for held in (self._held, kind.held):
            held[caller] = held.get(caller, 0) + kind.size
        kind.lent += kind.size
        self.lent_bytes += kind.size
        for each in self._kinds.values():
            while each.spare and self.lent_bytes + self._spare_bytes() - kind.size * bool(kind.spare) > self.bytes_max:
                each.take_spare()
        return Buffer(self, kind.size, caller)

    def _map(self, size: int) -> mmap.mmap:
        kind = self._kinds[size]
        if kind.spare:
            return kind.take_spare()
        if size >= CHUNK_BYTES:
            with suppress(OSError):  # a sandbox may forbid shared memory, and an old C library may lack the call
                return SharedMemory(size)
        return mmap.mmap(-1, size)

    def _spare_bytes(self) -> int:
        return sum(len(kind.spare) * kind.size for kind in self._kinds.values())

    def _returned(self, size: int, caller: str, memory: mmap.mmap | None) -> None:
        kind = self._kinds[size]
        kind.lent -= size
        self.lent_bytes -= size
        for held in (self._held, kind.held):
            if left := held.pop(caller) - size:
                held[caller] = left
        if memory is not None:
            kind.spare.append(memory)
        kinds = [each for each in (self._large, self._small, self._piece) if each.waiting.length]
        # Among the tasks of one caller whole chunks stay first, because those tasks need no more memory.
        for each in sorted(kinds, key=lambda one: self._held.get(one.waiting.first()[0], 0)):
            while each.waiting.length:
                first, (task, wanted) = each.waiting.first()
                if not self._has_room(wanted, first):
                    break
                each.waiting.remove(first, (task, wanted))
                trio.lowlevel.reschedule(task, outcome.Value(self._lend(wanted, first)))
