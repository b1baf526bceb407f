"""The process-wide pool of transfer memory, which provides chunk buffers for uploads and piece buffers for downloads.

Rules:

* The lent memory never exceeds `limits.transfer_memory_bytes_max`. A task keeps waiting for memory while its queue
  advances, up to a time limit, and then gets Unavailable (SlowDown). Callers share the pool, and each kind of buffer,
  by the rules of `cluster.fairness`.
* A whole-chunk buffer has the size of a chunk including its parity. A task that holds such a buffer needs no more
  memory to finish. Requests for all chunk sizes wait in one queue, and the other kinds of buffers together leave enough
  memory for the largest size.
* A first buffer is a small buffer for the first bytes of an upload, so that a slow client does not hold 8 MiB for them.
* A download needs at least one small buffer, and gets piece buffers while memory is plentiful. Download buffers always
  leave memory for first buffers, because a copy is a download that waits for an upload. This prevents a deadlock.
* A slow transfer releases its buffer when other tasks are waiting (`api.core.data.receiver`, `api.core.data.download`).
* A download gets memory for prefetching only while half of the pool stays free.

Buffers are memory mappings. They are reused, because page faults make a fresh mapping up to ten times as expensive
(measured). A mapping that was unused between two calls of `unmap_idle_buffers` is unmapped, which returns its memory to
the system regardless of the allocator. Whole-chunk buffers are shared memory, so the chunk daemons of this host can
write to disk directly from them.
"""

import mmap
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf
from operator import attrgetter

import trio

from cluster.errors import Refused, Unavailable
from cluster.fairness import QUEUE_WAIT_S_MAX, FairQueue, current_caller, drive_stalled_at, is_within_fair_share
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.memory import memory_budget
from cluster.rpc.shared_memory import SharedMemory

SMALL_BYTES = 256 * KIB
"""The size of a small buffer. It is enough for a slow client, or for an object of a few blocks (not measured)."""

PIECE_BYTES = MIB
"""The size of the buffer for one piece of a download, which is also the amount that a chunk daemon sends in one
message.

Transferring a byte through a buffer of this size costs a quarter as much as through a small buffer (measured).
"""

HOLD_S_MAX = 2.0
"""How long a client may keep a buffer while other tasks are waiting for one (not measured)."""

TRIM_S = 10.0
"""The interval between calls of `BufferPool.unmap_idle_buffers`."""

SCARCE_TRIM_S = 0.5
"""That interval under a small memory limit. It is shorter than the time that a command needs to start."""

_length_of: Callable[[_BufferWaitQueue], int] = attrgetter("length")


class Buffer:
    """A reference-counted buffer borrowed from the pool. `view` is valid until the last reference is released.

    The task that acquired the buffer holds the first reference, and `retain` adds another. New memory is mapped on the
    first use of `view`. So a buffer whose `view` is never used can account for memory that is allocated elsewhere.
    """

    __slots__ = ("_kind", "_memory", "_pool", "_reusable", "_users", "_view", "caller", "size")

    def __init__(self, pool: BufferPool, kind: _BufferKind, caller: str, memory: mmap.mmap | None) -> None:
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
        """The buffer's memory. Its initial contents are undefined."""
        if self._view is None:
            self._memory = self._memory or self._pool._reuse_memory(self._kind) or self._kind.map_new_memory()
            self._view = memoryview(self._memory)
        return self._view

    def discard_contents(self) -> None:
        """Let other buffers use this memory until the next use of `view`, which gets the most recently used memory.

        Concurrent downloads then share memory that is still in the CPU's cache, which saves a tenth of their time
        (measured).
        """
        assert self._users == 1, "another holder may still use the contents"
        if self._memory is not None:
            self._kind.spare.append(self._memory)
            self._memory = self._view = None

    @property
    def has_waiters(self) -> bool:
        """Whether other tasks are waiting for a buffer of this kind."""
        return self._kind.waiting.length > 0

    async def allocate_huge_pages(self) -> None:
        """Back a fresh whole-chunk buffer with huge pages before its first use. This takes a few milliseconds, so it
        runs in a thread."""
        is_fresh = self._memory is None
        memory = self.view.obj
        if is_fresh and isinstance(memory, SharedMemory):
            await trio.to_thread.run_sync(memory.use_huge_pages)

    @property
    def file(self) -> int | None:
        """The file descriptor of the buffer if it is shared memory that other processes can map, and otherwise None."""
        return self._memory.file if isinstance(self._memory, SharedMemory) else None

    def prevent_reuse(self) -> None:
        """Prevent the pool from reusing this shared memory after the last release, because another process may still be
        reading it."""
        if self.file is not None:
            self._reusable = False

    def retain(self) -> Buffer:
        """Add a reference to the buffer, and return the buffer."""
        assert self._users > 0, "a buffer was used after it had been returned to the pool"
        self._users += 1
        return self

    def release(self) -> None:
        """Drop one reference, whose holder must not use `view` afterwards. The last release returns the memory to the
        pool."""
        assert self._users > 0, "a buffer was released more often than it was acquired"
        self._users -= 1
        if not self._users:
            memory, self._memory, self._view = self._memory, None, None
            self._pool._take_back_buffer(self._kind, self.caller, memory if self._reusable else None)


class _BufferRequest:
    """A task's queued request for a buffer. `buffer` is set when the `granted` event fires."""

    def __init__(self, kind: _BufferKind) -> None:
        self.kind = kind
        self.granted = trio.Event()
        self.buffer: Buffer | None = None


class _BufferWaitQueue(FairQueue[_BufferRequest]):
    """The queue of tasks that are waiting for memory. `served_at` is when a task in the queue last received a
    buffer."""

    served_at = -inf


class _BufferKind:
    """The state of the buffers of one size and purpose: their memory limit, their unused mappings and their waiting
    tasks."""

    def __init__(
        self, size: int, waiting: _BufferWaitQueue, bytes_max: int = 0, *, is_whole_chunk: bool = False
    ) -> None:
        self.size = size
        self.is_whole_chunk = is_whole_chunk
        self.bytes_max = bytes_max
        self.lent = 0
        self.spare: list[mmap.mmap] = []
        self.unused = 0  # the number of mappings at the start of `spare` unused since idle buffers were last unmapped
        self.held: dict[str, int] = {}  # lent bytes, keyed by caller
        self.waiting = waiting

    def pop_unused_mapping(self) -> mmap.mmap:
        self.unused = min(self.unused, len(self.spare) - 1)
        return self.spare.pop()

    def map_new_memory(self) -> mmap.mmap:
        if self.is_whole_chunk:
            with suppress(OSError):  # a sandbox may forbid shared memory, and an old C library may lack the call
                return SharedMemory(self.size)
        return mmap.mmap(-1, self.size)


class BufferPool:
    """The pool of transfer buffers of one process. It must be used within a single trio run.

    `on_shortage` is called whenever a task is about to wait for a whole-chunk buffer, and may release buffers. The
    constructor raises Refused (BadConfig) if the memory limit is too small.
    """

    def __init__(self, limits: Limits, *, wait_s: float) -> None:
        total = memory_budget.transfer_memory_bytes_max(limits)
        if total < 2 * CHUNK_BYTES:
            text = (
                f"limits.transfer_memory_bytes_max is {total}; it must be at least {2 * CHUNK_BYTES} bytes, "
                "the size of two chunks"
            )
            raise Refused("BadConfig", text)
        self._wait_s = wait_s
        self.bytes_max = total
        self._held: dict[str, int] = {}  # lent bytes, keyed by caller
        self._first = _BufferKind(SMALL_BYTES, _BufferWaitQueue(self._held))
        self._small = _BufferKind(SMALL_BYTES, _BufferWaitQueue(self._held))
        self._piece = _BufferKind(PIECE_BYTES, _BufferWaitQueue(self._held))
        self._whole_chunk_kinds: dict[int, _BufferKind] = {}
        self._whole_chunk_queue = _BufferWaitQueue(self._held)
        self._kinds = [self._first, self._small, self._piece]
        self._queues = (self._whole_chunk_queue, self._small.waiting, self._first.waiting, self._piece.waiting)
        self._partial_bytes_max = total  # the limit for all buffers other than whole-chunk buffers
        self._reserve_for_chunk_buffers(max(total // 8, min(2 * CHUNK_BYTES, total * 2 // 3)))
        self.on_shortage: Callable[[], None] = lambda: None
        self.lent_bytes = 0

    @property
    def chunk_buffer_waiters(self) -> int:
        """The number of tasks that are waiting for a whole-chunk buffer."""
        return self._whole_chunk_queue.length

    @property
    def total_waiting_tasks(self) -> int:
        """The number of tasks that are waiting for a buffer of any kind."""
        return sum(map(_length_of, self._queues))

    @property
    def has_memory_for_slow_uploads(self) -> bool:
        """Whether a slow upload may take a buffer, because half of the pool and of the first buffers would stay
        free."""
        return 2 * (self.lent_bytes + CHUNK_BYTES) <= self.bytes_max and 2 * self._first.lent < self._first.bytes_max

    async def acquire(self, size: int) -> Buffer:
        """Wait for a buffer and return it with one reference. `size` is SMALL_BYTES, PIECE_BYTES, or at least
        CHUNK_BYTES.

        Raises Unavailable (SlowDown) if the queue makes no progress for `wait_s`, or the total wait is too long.
        """
        kind, caller = self._kind_for_size(size), current_caller.get()
        return (
            self._lend_buffer(kind, caller)
            if self._may_lend_buffer_to(kind, caller)
            else await self._wait_for_buffer(kind, caller)
        )

    async def acquire_for_upload(self, size: int) -> Buffer:
        """Wait for an upload buffer and return it: a buffer for the upload's first bytes if `size` is SMALL_BYTES, and
        otherwise a whole-chunk buffer.

        Raises Unavailable (SlowDown) if no memory becomes free in time.
        """
        kind, caller = self._first if size == SMALL_BYTES else self._whole_chunk_kind(size), current_caller.get()
        return (
            self._lend_buffer(kind, caller)
            if self._may_lend_buffer_to(kind, caller)
            else await self._wait_for_buffer(kind, caller)
        )

    @asynccontextmanager
    async def reserve_memory(self, size: int) -> AsyncIterator[None]:
        """Reserve `size` bytes of the pool, without mapping them, for work that allocates its own memory.

        Reserves at most as many bytes as the pool is always able to free. Raises Unavailable (SlowDown) if no memory
        becomes free in time.
        """
        lent = min(size, self.bytes_max - self._partial_bytes_max)
        kind, caller = (
            _BufferKind(lent, self._whole_chunk_queue, self.bytes_max, is_whole_chunk=True),
            current_caller.get(),
        )
        loan = (
            self._lend_buffer(kind, caller)
            if self._may_lend_buffer_to(kind, caller)
            else await self._wait_for_buffer(kind, caller)
        )
        try:
            self._unmap_unused_buffers(self.bytes_max - self.lent_bytes - (size - lent))
            yield
        finally:
            loan.release()

    def maybe_acquire_nowait(self, size: int) -> Buffer | None:
        """Return a buffer if one is available immediately and no task is waiting. Otherwise return None."""
        return self._maybe_lend_buffer(self._kind_for_size(size))

    def acquire_if_memory_plentiful(self, size: int) -> Buffer | None:
        """Return a buffer if one is available immediately and half of the pool would stay free. Otherwise return
        None."""
        is_plentiful = self.lent_bytes + size <= self.bytes_max // 2
        return self.maybe_acquire_nowait(size) if is_plentiful else None

    def maybe_acquire_same_kind_of_buffer(self, buffer: Buffer) -> Buffer | None:
        """Return another buffer of the same kind as `buffer` if more than half of the pool is free. Otherwise return
        None."""
        return self._maybe_lend_buffer(buffer._kind) if self.lent_bytes < self.bytes_max // 2 else None

    async def unmap_idle_buffers(self) -> bool:
        """Unmap the buffers that were unused since the last call, which gives their memory back to the system. Return
        whether there were any."""
        unused: list[mmap.mmap] = []
        for kind in self._kinds:
            unused += kind.spare[: kind.unused]
            del kind.spare[: kind.unused]
            kind.unused = len(kind.spare)
        if has_any := bool(unused):  # unmap in a thread, because this may free the whole pool page by page
            await trio.to_thread.run_sync(unused.clear)
        return has_any

    def _kind_for_size(self, size: int) -> _BufferKind:
        return (
            self._small if size == SMALL_BYTES else self._piece if size == PIECE_BYTES else self._whole_chunk_kind(size)
        )

    def _whole_chunk_kind(self, size: int) -> _BufferKind:
        if size not in self._whole_chunk_kinds:
            if (least := size + PIECE_BYTES) > self.bytes_max:
                text = (
                    f"this erasure coding scheme needs {least} bytes of transfer memory, "
                    f"but the API process has only {self.bytes_max}"
                )
                raise Refused("BadConfig", f"{text}; raise its memory limit, or limits.transfer_memory_bytes_max")
            kind = self._whole_chunk_kinds[size] = _BufferKind(
                size, self._whole_chunk_queue, self.bytes_max, is_whole_chunk=True
            )
            self._kinds.append(kind)
            self._reserve_for_chunk_buffers(size)
        return self._whole_chunk_kinds[size]

    def _reserve_for_chunk_buffers(self, size: int) -> None:
        """Lower the limits of the smaller buffers, so that at least `size` bytes remain for whole-chunk buffers."""
        rest = self._partial_bytes_max = min(self._partial_bytes_max, self.bytes_max - size)
        self._first.bytes_max = self._small.bytes_max = min(self.bytes_max // 2, rest * 6 // 10)
        self._piece.bytes_max = min(self.bytes_max // 4, rest * 3 // 10)

    async def _wait_for_buffer(self, kind: _BufferKind, caller: str) -> Buffer:
        if kind.is_whole_chunk:
            self.on_shortage()
            if self._may_lend_buffer_to(kind, caller):
                return self._lend_buffer(kind, caller)
        loan, began = _BufferRequest(kind), trio.current_time()
        kind.waiting.add(caller, loan)
        try:
            while loan.buffer is None:
                until = min(
                    max(began, kind.waiting.served_at, drive_stalled_at.get()) + self._wait_s,
                    began + max(QUEUE_WAIT_S_MAX, self._wait_s),
                )
                if trio.current_time() >= until:
                    raise self._slow_down_error(until - began)
                with trio.move_on_at(until):
                    await loan.granted.wait()
        except BaseException:
            if loan.buffer is None:
                kind.waiting.remove(caller, loan)
                self._grant_buffers_to_waiters()  # the next task in the queue may need less memory
            else:
                loan.buffer.release()
            raise
        return loan.buffer

    def _slow_down_error(self, waited_s: float) -> Unavailable:
        return Unavailable(
            "SlowDown",
            f"the server is out of transfer memory: none of its {self.bytes_max} bytes became available to this "
            f"caller within {waited_s:.3g} s",
            retry_after_s=1.0,
            limit={"transfer_memory_bytes_max": self.bytes_max},
        )

    def _maybe_lend_buffer(self, kind: _BufferKind) -> Buffer | None:
        caller = current_caller.get()
        return (
            self._lend_buffer(kind, caller)
            if not self.total_waiting_tasks and self._has_free_memory(kind, caller)
            else None
        )

    def _may_lend_buffer_to(self, kind: _BufferKind, caller: str) -> bool:
        """Return whether a caller may get a buffer without queueing: there is enough free memory, and the caller holds
        fewer buffer bytes than every waiting caller."""
        if kind.waiting.length and self._held.get(caller, 0) >= self._held.get(kind.waiting.next_item_to_serve()[0], 0):
            return False
        return self._has_free_memory(kind, caller)

    def _has_free_memory(self, kind: _BufferKind, caller: str) -> bool:
        free, free_of_kind = self.bytes_max - self.lent_bytes, kind.bytes_max - kind.lent
        if self.lent_bytes + kind.size < free_of_kind // 2:
            return True
        if not kind.is_whole_chunk:
            partial_bytes = self._first.lent + self._small.lent + self._piece.lent
            free_of_kind = min(free_of_kind, self._partial_bytes_max - partial_bytes)
        return (
            kind.size <= min(free, free_of_kind)
            and is_within_fair_share(caller, self._held.get(caller, 0), free)
            and is_within_fair_share(caller, kind.held.get(caller, 0), free_of_kind)
        )

    def _lend_buffer(self, kind: _BufferKind, caller: str) -> Buffer:
        for held in (self._held, kind.held):
            held[caller] = held.get(caller, 0) + kind.size
        kind.lent += kind.size
        self.lent_bytes += kind.size
        return Buffer(self, kind, caller, self._reuse_memory(kind))

    def _reuse_memory(self, kind: _BufferKind) -> mmap.mmap | None:
        """Return an unused mapping for a lent buffer. If there is none, unmap others to fit a new one."""
        if kind.spare:
            return kind.pop_unused_mapping()
        self._unmap_unused_buffers(self.bytes_max - self.lent_bytes)
        return None

    def _unmap_unused_buffers(self, kept_bytes: int) -> None:
        for kind in self._kinds:
            while kind.spare and self._unused_mapped_bytes() > kept_bytes:
                kind.pop_unused_mapping()

    def _unused_mapped_bytes(self) -> int:
        return sum(len(kind.spare) * kind.size for kind in self._kinds)

    def _take_back_buffer(self, kind: _BufferKind, caller: str, memory: mmap.mmap | None) -> None:
        kind.lent -= kind.size
        self.lent_bytes -= kind.size
        for held in (self._held, kind.held):
            if left := held.pop(caller) - kind.size:
                held[caller] = left
        if memory is not None:
            kind.spare.append(memory)
        if any(map(_length_of, self._queues)):
            self._grant_buffers_to_waiters()

    def _grant_buffers_to_waiters(self) -> None:
        queues = [queue for queue in self._queues if queue.length]
        # If the same caller is first in the wait queues of several buffer kinds, serve the queue that received a buffer
        # least recently.
        for queue in sorted(queues, key=lambda one: (self._held.get(one.next_item_to_serve()[0], 0), one.served_at)):
            while queue.length:
                caller, loan = queue.next_item_to_serve()
                if not self._has_free_memory(loan.kind, caller):
                    break
                queue.remove(caller, loan)
                queue.served_at = trio.current_time()
                loan.buffer = self._lend_buffer(loan.kind, caller)
                loan.granted.set()
