"""Deletes marked garbage through one bounded queue per disk, and removes the deleted replicas from their metadata rows.

Each queued replica keeps the garbage collection horizon of the `MarkGarbage` command that returned it, and that horizon
is used both in the call to the daemon and in `DropGarbage`. The chunk may be referenced again while the replica waits,
so a later horizon would not be safe (`api.steward.garbage_collector`).
"""

from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import batched, islice, takewhile
from typing import NamedTuple

import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.worker import record_error
from api.steward.garbage_backlog import GarbageBacklog
from api.steward.garbage_round import GarbageRound, Throttle
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.chunks import DropGarbage
from metaraft.protocol.model import Scheme
from metaraft.protocol.results import GarbageChunk, GarbageMarked

DELETED_PER_CALL = 100
"""Number of replicas deleted in one call to a daemon. That takes about two seconds for files on a spinning disk."""

QUEUED_MIN = 300
"""When a disk's deletion queue has fewer replicas than this, the garbage collector marks more garbage to refill it.
This many are enough for a few calls to the disk's daemon."""

QUEUED_MAX = 3000
"""Maximum number of replicas in the deletion queue of one disk (about 1 MB of memory)."""

DROPPED_PER_COMMAND = 300
"""Number of chunks in one `DropGarbage` command, which is as many as one `MarkGarbage` returns."""

ALL_DISKS = b""
"""A placeholder disk id in `SkippedGarbage`, for skipped garbage that a later round must mark for deletion again
regardless of which disks are up."""

_log = get_logger("steward")

type _Row = tuple[Scheme, bytes]


class MarkedGarbagePage(NamedTuple):
    """Identifies one page of chunks that were marked as garbage: the garbage collection horizon that `MarkGarbage`
    returned, and the cursor that the command was given."""

    horizon: int
    cursor: bytes


class SkippedGarbage:
    """Remembers where in the garbage listing a later pass must resume, for replicas that were marked as garbage but not
    deleted.

    `failed` has the disks that get no more deletion calls in this period of garbage collection, and `errors` has the
    last error code of each disk.
    """

    def __init__(self) -> None:
        # Disk id -> cursor in the garbage listing from which to retry its undeleted garbage.
        self.cursors: dict[bytes, bytes] = {}
        self.failed: set[bytes] = set()
        self.errors: dict[bytes, str] = {}
        self._revision = 0
        # For garbage that a daemon refused to delete: (cursor in the garbage listing, newest revision at the first
        # refusal).
        self._kept: tuple[bytes, int] | None = None

    def record_undeleted_garbage(self, disk_id: bytes, cursor: bytes) -> None:
        """Record that a disk still has undeleted garbage after this cursor of the garbage listing."""
        self.cursors[disk_id] = min(cursor, self.cursors.get(disk_id, cursor))

    def record_refused_deletion(self, cursor: bytes) -> None:
        """Record that a daemon refused to delete garbage after this cursor of the garbage listing. It may keep refusing
        until the garbage collection horizon has passed the current revision."""
        first, revision = self._kept or (cursor, self._revision)
        self._kept = min(first, cursor), revision

    def retry_refused_deletions_if_due(self, horizon: int, newest: int) -> None:
        """Record the current garbage collection horizon and the newest revision. Once the horizon has advanced far
        enough, schedule the deletions that daemons have refused for another attempt."""
        self._revision = newest
        if self._kept is not None and horizon > self._kept[1]:
            self.record_undeleted_garbage(ALL_DISKS, self._kept[0])
            self._kept = None


class DeletionQueues:
    """The deletion queues of one garbage collection round. Each disk with a queue has a task in the round, named by the
    disk's id."""

    def __init__(
        self,
        meta: MetaCalls,
        nodes: Nodes,
        timings: Timings,
        round_: GarbageRound,
        skipped: SkippedGarbage,
        backlog: GarbageBacklog,
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._timings = timings
        self._round = round_
        self._skipped = skipped
        self._backlog = backlog
        self._queues = defaultdict[bytes, dict[_Row, MarkedGarbagePage]](dict)
        # The disks that have deleted each chunk, keyed by (garbage collection horizon, chunk row).
        self._deleted: dict[tuple[int, _Row], tuple[bytes, ...]] = {}

    def usable_daemons(self) -> dict[bytes, ChunkClient]:
        """Return the daemons that can currently delete chunks, by disk id."""
        return {
            node.disk_id: node for node in self._nodes.responding_daemons() if node.disk_id not in self._skipped.failed
        }

    def add(self, page: GarbageMarked, cursor: bytes, throttle: Throttle) -> set[bytes]:
        """Queue the replicas of a page of marked garbage, and return the usable disks that the page lists. A replica is
        skipped if its disk is not usable or its queue is full."""
        usable, mark = self.usable_daemons(), MarkedGarbagePage(page.horizon, cursor)
        for chunk in page.chunks:
            row = chunk.scheme, chunk.chunk_id
            for disk_id in chunk.holders:
                if disk_id in usable and len(queue := self._queues[disk_id]) < QUEUED_MAX:
                    queue.setdefault(row, mark)
                else:
                    self._skip_replica(disk_id, mark)
        named = usable.keys() & {disk_id for chunk in page.chunks for disk_id in chunk.holders}
        for disk_id in sorted(named):
            self._round.start(disk_id, partial(self._delete_queued_replicas, usable[disk_id]), throttle)
        return named

    def needs_more_garbage(self, disks: set[bytes]) -> bool:
        """Return whether the deletion queues need the next page of garbage to be marked, after a page that listed these
        disks. Among these disks, the one with the shortest queue decides."""
        shortest = min((len(self._queues[disk_id]) for disk_id in disks), default=0)
        return shortest < QUEUED_MIN and len(self._deleted) < QUEUED_MAX

    def start_unregistering_deleted_replicas(self, throttle: Throttle) -> None:
        """Start removing the replicas that were deleted so far from their chunks' metadata rows."""
        self._round.start("drop", self._drop_deleted_replicas, throttle)

    def _skip_replica(self, disk_id: bytes, mark: MarkedGarbagePage) -> None:
        self._skipped.record_undeleted_garbage(disk_id, mark.cursor)
        self._round.tally.waiting += 1

    async def _delete_queued_replicas(self, node: ChunkClient, throttle: Throttle) -> None:
        queue = self._queues[node.disk_id]
        while queue:
            began = trio.current_time()
            try:
                await self._delete_replica_batch(node, queue, *next_deletion_batch(queue))
                self._skipped.errors.pop(node.disk_id, None)
            except TrilithError as error:
                self._record_deletion_failure(node, error)
                while queue:
                    self._skip_replica(node.disk_id, queue.popitem()[1])
            self._round.wake_waiting_tasks()
            if len(self._deleted) >= DROPPED_PER_COMMAND or not any(self._queues.values()):
                self.start_unregistering_deleted_replicas(throttle)
            await throttle.pause_after_step(trio.current_time() - began)

    async def _delete_replica_batch(
        self, node: ChunkClient, queue: dict[_Row, MarkedGarbagePage], horizon: int, rows: list[_Row]
    ) -> None:
        deadline = trio.current_time() + self._timings.request_deadline_s
        results = await self._nodes.deletion_guard.delete(
            node, [chunk_id for _, chunk_id in rows], horizon, deadline=deadline
        )
        for row, is_gone in zip(rows, results, strict=True):
            mark = queue.pop(row)
            if is_gone:
                self._deleted[horizon, row] = (*self._deleted.get((horizon, row), ()), node.disk_id)
                self._round.tally.deleted += 1
            else:
                self._skipped.record_refused_deletion(mark.cursor)
                self._round.tally.kept += 1

    def _record_deletion_failure(self, node: ChunkClient, error: TrilithError) -> None:
        if self._skipped.errors.get(node.disk_id) != error.code:
            _log.warning("chunks_not_deleted", node=node.name, code=error.code, reason=error.message)
        self._skipped.errors[node.disk_id] = error.code
        self._skipped.failed.add(node.disk_id)
        record_error(error, node.name)

    async def _drop_deleted_replicas(self, _throttle: Throttle) -> None:
        """Remove the deleted replicas from their chunks' metadata rows. This task is not throttled, because the pauses
        of the task that marks garbage already account for this work."""
        by_horizon = defaultdict[int, list[GarbageChunk]](list)
        for (horizon, row), disks in self._deleted.items():
            by_horizon[horizon].append(GarbageChunk(*row, disks))
        self._deleted.clear()
        self._round.wake_waiting_tasks()
        for horizon, chunks in by_horizon.items():
            for batch in batched(chunks, DROPPED_PER_COMMAND, strict=False):
                await self._commit_drop_garbage(DropGarbage(horizon, batch, self._round.epoch))

    async def _commit_drop_garbage(self, drop: DropGarbage) -> None:
        self._backlog.record_deleted_chunks((await self._meta.commit(drop)).removed)


def next_deletion_batch(queue: dict[_Row, MarkedGarbagePage]) -> tuple[int, list[_Row]]:
    """Return the next batch of replicas to delete from a disk's queue, with the garbage collection horizon under which
    they were marked. The batch has the leading replicas that share one horizon."""
    horizon = next(iter(queue.values())).horizon
    return horizon, list(takewhile(lambda row: queue[row].horizon == horizon, islice(queue, DELETED_PER_CALL)))


async def send_gc_horizon_to_daemons(nodes: list[ChunkClient], horizon: int, deadline: float) -> None:
    """Send the chunk daemons the garbage collection horizon (the revision below which garbage may be deleted), so that
    they can forget at which older revisions they acknowledged chunks (`chunkd.store.seen_revisions`). Deletes nothing,
    and does not raise."""

    async def send(node: ChunkClient) -> None:
        with suppress(TrilithError):  # a daemon that misses this garbage collection horizon gets the next one
            await node.delete([], horizon, deadline=deadline)

    async with trio.open_nursery() as nursery:
        for node in nodes if horizon else ():
            nursery.start_soon(send, node)
