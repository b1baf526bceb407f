"""One process-wide pool of transfer memory: chunk buffers of uploads, pieces of downloads.

Rules:
* The lent memory never exceeds `limits.transfer_memory_bytes_max`. A wait for memory is bounded, and ends in
  Unavailable (SlowDown). Waiting tasks are served in order.
* Small buffers take an upload's first bytes, so that a slow client does not hold 8 MiB for them. A download needs at
  least one small buffer. Small buffers take at most half of the pool.
* Piece buffers are for downloads while memory is plentiful, and take at most a quarter.
* The rest is for whole-chunk buffers. A task that holds one needs no more memory to finish, so there is no deadlock.
  Those for stripes are larger, because they also hold the parity. All sizes wait in one queue.

Buffers are memory mappings. They are reused, because page faults make a fresh one up to ten times as expensive
(measured). A mapping that was not needed between two calls of `trim` is unmapped, which returns its memory to the
system whatever the allocator does. Whole-chunk buffers are shared memory, so the chunk daemons of this host can write
to disk straight from them.
"""

import mmap
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

import outcome
import trio

from cluster.errors import Refused, Unavailable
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

    __slots__ = ("_memory", "_pool", "_reusable", "_users", "_view", "size")

    def __init__(self, pool: "BufferPool", size: int) -> None:
        self.size = size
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
            self._pool._returned(self.size, memory if self._reusable else None)


class _Kind:
    """The buffers of one size: bytes that may be lent, unused mappings, waiting tasks."""

    def __init__(self, size: int, bytes_max: int, waiting: "_Queue | None" = None) -> None:
        self.size = size
        self.bytes_max = bytes_max
        self.lent = 0
        self.spare: list[mmap.mmap] = []
        self.unused = 0  # how many mappings at the start of `spare` were not needed since the last trim
        self.waiting: _Queue = OrderedDict() if waiting is None else waiting

    def take_spare(self) -> mmap.mmap:
        self.unused = min(self.unused, len(self.spare) - 1)
        return self.spare.pop()


type _Queue = OrderedDict[trio.lowlevel.Task, _Kind]


class BufferPool:
    """The pool of one process, for one trio run. Raises Refused (BadConfig) if the limit is too small.

    `on_shortage` is called each time a task begins to wait for a whole-chunk buffer.
    """

    def __init__(self, limits: Limits, *, wait_s: float) -> None:
        total = limits.transfer_memory_bytes_max
        if total < 2 * CHUNK_BYTES:
            text = f"limits.transfer_memory_bytes_max is {total}; it must be at least two chunks, {2 * CHUNK_BYTES}"
            raise Refused("BadConfig", text)
        self._wait_s = wait_s
        self.bytes_max = total
        self._small = _Kind(SMALL_BYTES, total // 2)
        self._large = _Kind(CHUNK_BYTES, total)
        self._piece = _Kind(PIECE_BYTES, total // 4)
        self._kinds = {kind.size: kind for kind in (self._small, self._piece, self._large)}
        self.on_shortage: Callable[[], None] = lambda: None
        self.lent_bytes = 0

    @property
    def waiting(self) -> int:
        """How many tasks wait for a whole-chunk buffer."""
        return len(self._large.waiting)

    async def acquire(self, size: int) -> Buffer:
        """A buffer of SMALL_BYTES, PIECE_BYTES, or CHUNK_BYTES or more, with the caller as its only user.

        Raises Unavailable (SlowDown) if no buffer became free within `wait_s`.
        """
        kind = self._kind(size)
        if not kind.waiting and self._has_room(kind):
            return self._lend(kind)
        task = trio.lowlevel.current_task()
        kind.waiting[task] = kind
        if size >= CHUNK_BYTES:
            self.on_shortage()

        def abort(_raise: object) -> trio.lowlevel.Abort:
            del kind.waiting[task]
            return trio.lowlevel.Abort.SUCCEEDED

        lent: Buffer | None = None
        with trio.move_on_after(self._wait_s):
            lent = await trio.lowlevel.wait_task_rescheduled(abort)
        if lent is None:
            raise Unavailable(
                "SlowDown",
                f"all {self.bytes_max} bytes of transfer memory were in use for {self._wait_s:g} s",
                retry_after_s=1.0,
                limit={"transfer_memory_bytes_max": self.bytes_max},
            )
        return lent

    def maybe_acquire_nowait(self, size: int) -> Buffer | None:
        """A buffer, if there is one at once and no task waits."""
        kind = self._kind(size)
        return self._lend(kind) if not kind.waiting and self._has_room(kind) else None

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

    def _has_room(self, kind: _Kind) -> bool:
        return kind.lent + kind.size <= kind.bytes_max and self.lent_bytes + kind.size <= self.bytes_max

    def _lend(self, kind: _Kind) -> Buffer:
        kind.lent += kind.size
        self.lent_bytes += kind.size
        for each in self._kinds.values():
            while each.spare and self.lent_bytes + self._spare_bytes() - kind.size * bool(kind.spare) > self.bytes_max:
                each.take_spare()
        return Buffer(self, kind.size)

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

    def _returned(self, size: int, memory: mmap.mmap | None) -> None:
        kind = self._kinds[size]
        kind.lent -= size
        self.lent_bytes -= size
        if memory is not None:
            kind.spare.append(memory)
        for each in (self._large, self._small, self._piece):  # whole chunks first: those tasks need no more memory
            while each.waiting and self._has_room(next(iter(each.waiting.values()))):
                task, wanted = each.waiting.popitem(last=False)
                trio.lowlevel.reschedule(task, outcome.Value(self._lend(wanted)))
