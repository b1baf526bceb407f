"""Groups the puts of many concurrent clients, so that they share a thread and their syncs. Their acknowledgements then
arrive together, so their commands share a sync of the metadata too.

On a fast disk few puts arrive during one sync, so the store finds nothing to group. Each API process therefore reports
how many uploads of the put's kind it is running for this disk. A put waits for at most two thirds of these uploads,
while the others keep the cluster busy. So the put of a single client never waits. PostgreSQL's `commit_siblings` is the
same idea.

A hard drive can only do one sync at a time, so there a put waits for as many uploads as have recently run at once.
A virtual drive that claims to rotate but syncs quickly is treated as a fast disk.

A group has no task and no timer on the event loop, because those cost more than the group's write. The group's thread
does the waiting.
"""

import threading
from collections.abc import Callable
from functools import partial

import trio
from outcome import Outcome, Value

from chunkd.store.store import Store
from chunkd.store.writer import UnverifiedChunk
from chunkd.threads import StoreThreads
from cluster.errors import TrilithError, Unavailable
from cluster.limits import MIB
from cluster.log import get_logger

PUTS_MAX = 8
WAIT_S = 0.01
"""How long a group of puts that will share a sync waits for more puts. It stops waiting earlier once it has `PUTS_MAX`
puts."""

HDD_WAIT_S, HDD_WAITS_MAX = 0.03, 3
"""How long a group on a hard drive waits for more puts, which is less than the sync that the wait can save. It waits
again if puts have arrived meanwhile."""

BYTES_MAX = 4 * MIB
"""A group of puts with this many bytes accepts no additional put, because its writes already take longer than its
syncs."""

UPLOAD_COUNT_TTL_S = 0.05
"""An API process reports with each put how many uploads it is running. That count stays valid for this long after its
last put."""

PEAK_TTL_S = 0.5
"""How long the highest number of uploads is remembered. The current number is too low after a group, because its
clients are all between two requests."""

_log = get_logger("chunkd")

type OnEnd = Callable[[TrilithError | None], None]


class _PutGroup:
    def __init__(self) -> None:
        self.chunks: list[UnverifiedChunk] = []
        self.size = 0
        self.on_ends: list[OnEnd] = []
        # Record the highest metadata revision of these puts for all their chunks. A revision that is too high is safe:
        # it only delays garbage collection.
        self.seen = 0
        self.is_filled = False
        self.filling = threading.Lock()  # held until the group of puts is full; cheaper than a `threading.Event`
        self.filling.acquire()


class PutGroups:
    """Batches concurrent puts of one kind into groups that share a thread and their syncs."""

    def __init__(self, store: Store, threads: StoreThreads) -> None:
        self._store = store
        self._threads = threads
        self._guard = threading.Lock()  # protects `_group` and its contents; never held during disk access
        self._group: _PutGroup | None = None
        self._uploads: dict[str, tuple[int, float]] = {}  # API process -> (upload count, expiry time)
        self._peak, self._peak_until = 0, 0.0

    async def put(self, chunk: UnverifiedChunk, seen: int, peer: str, uploads: int) -> None:
        """Store a chunk as part of a group, and wait for the result even if cancelled.

        Raises WouldBlock if no thread is free, and the errors of `Store.put`.
        """
        task = trio.lowlevel.current_task()
        self.put_nowait(chunk, seen, peer, uploads, lambda error: trio.lowlevel.reschedule(task, Value(error)))
        if error := await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED):
            raise error

    def put_nowait(self, chunk: UnverifiedChunk, seen: int, peer: str, uploads: int, on_end: OnEnd) -> None:
        """Start storing a chunk as part of a group. `on_end` is called later with the error or None.

        Raises WouldBlock if no thread is free.
        """
        wanted = self._target_group_size(peer, uploads)
        with self._guard:
            if (group := self._group) is None:
                group = _PutGroup()
                self._threads.start_write(partial(self._write_group, group), partial(_report_results, group))
                self._group = group
            group.chunks.append(chunk)
            group.on_ends.append(on_end)
            group.seen = max(group.seen, seen)
            group.size += len(chunk.data)
            if group.size >= BYTES_MAX:
                self._group = None
        if (len(group.chunks) >= wanted or group.size >= BYTES_MAX) and not group.is_filled:
            group.is_filled = True
            group.filling.release()

    def _has_slow_hard_drive(self) -> bool:
        return self._store.is_on_hard_drive and not self._store.syncs.are_fast

    def _target_group_size(self, peer: str, uploads: int) -> int:
        now = trio.current_time()
        self._uploads = {other: entry for other, entry in self._uploads.items() if entry[1] > now}
        if uploads > 1:  # ignore a single upload: one client may alternate between API processes
            self._uploads[peer] = uploads, now + UPLOAD_COUNT_TTL_S
        else:
            self._uploads.pop(peer, None)
        running = sum(count for count, _ in self._uploads.values())
        if not self._has_slow_hard_drive():
            return min(PUTS_MAX, running * 2 // 3)
        if running >= self._peak or now > self._peak_until:
            self._peak, self._peak_until = running, now + PEAK_TTL_S
        return self._peak

    def _write_group(self, group: _PutGroup) -> list[TrilithError | None]:
        for wait_s in [HDD_WAIT_S] * HDD_WAITS_MAX if self._has_slow_hard_drive() else [WAIT_S]:
            size = group.size
            if group.filling.acquire(timeout=wait_s) or group.size == size:
                break
        with self._guard:
            if self._group is group:
                self._group = None
        try:
            return self._store.put_many(group.chunks, group.seen)
        finally:
            group.chunks.clear()  # unmap shared memory in this thread, before the clients may reuse it


def _report_results(group: _PutGroup, result: Outcome[list[TrilithError | None]]) -> None:
    try:
        errors = result.unwrap()
    except Exception as failure:  # noqa: BLE001 - the failing requests end here
        _log.error("handler_failed", service="chunkd", exc_info=failure)
        errors = [Unavailable("DiskError", f"writing a group of chunks failed: {failure}")] * len(group.on_ends)
    for on_end, error in zip(group.on_ends, errors, strict=True):
        on_end(error)
