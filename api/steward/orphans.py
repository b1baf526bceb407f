"""Deletes orphans, once they are old enough. An orphan is a replica on a disk that no metadata row lists.

Orphans come from writes that were aborted before their commit, and from late replicas whose writer stopped before it
reported them. A replica also becomes an orphan when its garbage chunk is referenced again without that disk. The sweep
lists the chunks of each daemon, and looks each one up in the metadata.

A sweep covers only one part of the ids of a large disk, and the next sweep covers the next part. All disks begin with
the same part, so their lookups read the same rows. That part is derived from the state time, so a new steward does not
start over. Replicas that repair has dropped need no sweep, because the steward remembers their ids.

An orphan of a referenced chunk is kept while that chunk has too few replicas. If no holder can supply the chunk, the
steward adds the orphan to the chunk's row (`api.steward.repair.replicas`). This happens after restoring an older
backup, whose rows list the disks of that time.

The sweep deletes no replica that a row lists or will list. One query reads both the space's current horizon H and the
fact that no row lists the disk for the chunk. A row can list the disk later only through an acknowledgement with
`seen >= H`, because the metadata accepts no older one, in a commit or as a late acknowledgement. The daemon deletes a
chunk only if each of its acknowledgements had `seen < H`. An active writer renews its chunks and so keeps them. If the
writer renews too late, its commit is refused with PutAgain. A daemon refuses to delete if it serves a different disk
than the one in the query.
"""

import math
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import batched, islice

import trio

from api.core.data.layout import group_by
from api.core.data.locations import find_replicas
from api.core.data.nodes import Nodes
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker, record_error
from api.steward.catch_up import first_full_round_s
from api.steward.horizon import ChunksToKeep, nearly_full_horizon_s, round_period_s
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.idle import is_avoiding_drive_access
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.chunks import KEPT_PREFIX_BYTES, SurplusReplica
from metaraft.protocol.queries.chunks import FindOrphans

PAGE_CHUNKS = 500
"""Number of chunks checked in one step of a sweep (a search of a disk for replicas that the metadata does not list). A
step takes a few milliseconds on the daemon and on the leader."""

SWEEP_INTERVAL_HORIZONS = 4
"""Interval between two searches (sweeps) of a disk for orphaned replicas, in multiples of `timings.horizon_s`.

An orphan younger than the garbage collection horizon is not deleted anyway. A nearly full disk is swept again after
`timings.horizon_full_s`, because failed uploads may have filled it.
"""

PART_REPLICAS_MAX = 300_000
"""Average number of replicas of one disk that one search for orphaned replicas (a sweep) covers. That amounts to 21
lookups per second for each disk, and 11 days to cover 17 million replicas."""

DROPPED_MAX = 500_000
"""Maximum number of surplus replicas that a steward remembers for later deletion (about 100 MB). The periodic search
for orphaned replicas finds any others."""

_IDS = 2**256

_log = get_logger("steward")


def orphan_scan_partition_count(nodes: Nodes) -> int:
    """Return how many searches for orphaned replicas it takes to cover all chunk ids, since each search covers one part
    of the ids. The number is a power of two, and depends on the disk with the most replicas."""
    replicas = max((node.status.chunks for node in nodes.status() if node.status is not None), default=0)
    return 1 << (replicas // PART_REPLICAS_MAX).bit_length()


class OrphanSweep:
    """Finds and deletes orphans (replicas that the metadata does not list) on all disks."""

    def __init__(
        self, meta: TimedMetadata, nodes: Nodes, timings: Timings, chunks_to_keep: ChunksToKeep | None = None
    ) -> None:
        self._chunks_to_keep = chunks_to_keep
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._due = math.inf
        self._failed: set[bytes] = set()
        self._positions: dict[bytes, int] = {}  # the chunk id at which the next search for orphans on each disk begins
        self._dropped = deque[tuple[float, SurplusReplica]]()  # (time at which to delete, replica)

    def worker(self) -> Worker:
        """Return the worker that searches the disks for orphaned replicas, for a steward that has just acquired the
        lease."""
        first_s = first_full_round_s(self._timings) + 2 * round_period_s(self._timings, nearly_full=False)
        self._due = min(self._due, trio.current_time() + first_s)
        return Worker(
            "orphans",
            self._sweep_due_disks,
            nearly_full_horizon_s(self._timings),
            delay_s=nearly_full_horizon_s(self._timings),
        )

    def surplus_deletion_worker(self) -> Worker:
        """Return the worker that deletes the replicas passed to `schedule_replica_deletion`. It needs no lease."""
        return Worker("surplus", self._delete_surplus_replicas, nearly_full_horizon_s(self._timings))

    def schedule_replica_deletion(self, replicas: Iterable[SurplusReplica]) -> None:
        """Schedule surplus replicas for deletion once the garbage collection horizon has passed the current revision,
        if the metadata still does not list them then."""
        due = trio.current_time() + self._timings.horizon_s + 3 * round_period_s(self._timings, nearly_full=False)
        self._dropped.extend((due, replica) for replica in islice(replicas, DROPPED_MAX - len(self._dropped)))

    async def _delete_surplus_replicas(self) -> float:
        """Delete the scheduled surplus replicas that are due, trying each only once. The periodic search for orphaned
        replicas finds what is left, and reports a disk that keeps failing."""
        due = []
        while self._dropped and self._dropped[0][0] <= trio.current_time() and not is_avoiding_drive_access():
            due.append(self._dropped.popleft()[1])
        by_disk = group_by(due, lambda replica: replica.disk_id)
        for node in self._nodes.responding_daemons():
            with suppress(TrilithError):
                if deleted := await self._delete_orphans_in_batches(
                    node, (one.chunk_id for one in by_disk.get(node.disk_id, ()))
                ):
                    _log.info("orphans_deleted", node=node.name, replicas=deleted)
        return nearly_full_horizon_s(self._timings)

    async def _sweep_due_disks(self) -> float:
        """Search for orphaned replicas on the disks that are nearly full or whose last search failed, or on all disks
        if the regular search is due."""
        disks = {node.disk_id for node in self._nodes.status() if node.nearly_full} | self._failed
        self._failed = set()
        is_due = trio.current_time() >= self._due and not is_avoiding_drive_access()
        if is_due:
            self._due = trio.current_time() + SWEEP_INTERVAL_HORIZONS * self._timings.horizon_s
        for node in self._nodes.responding_daemons():
            if not is_due and node.disk_id not in disks:
                continue
            try:
                if deleted := await self.delete_orphans_on_disk(node):
                    _log.info("orphans_deleted", node=node.name, replicas=deleted)
            except TrilithError as error:
                _log.warning("orphan_sweep_failed", node=node.name, code=error.code, reason=error.message)
                record_error(error, node.name)
                self._failed.add(node.disk_id)
        return nearly_full_horizon_s(self._timings)

    async def delete_orphans_on_disk(self, node: ChunkClient) -> int:
        """Search the next range of chunk ids on a disk for replicas that the metadata does not list, and delete them.
        Return how many replicas were deleted.

        Raises the errors of the daemon and of the metadata client.
        """
        status, width = self._nodes.last_status(node), _IDS // orphan_scan_partition_count(self._nodes)
        quarantined = [] if status is None else [replica.chunk_id for replica in status.bad]
        deleted = await self._delete_orphans_in_batches(node, quarantined)  # `list` omits quarantined replicas
        turn = int(self._meta.client.state_time_ms / 1000 / (SWEEP_INTERVAL_HORIZONS * self._timings.horizon_s))
        turn += turn // 6  # an odd step per day, so that a server that starts at the same hour covers all parts
        start = self._positions.get(node.disk_id, turn * width) % _IDS // width * width
        after, last, more = (start - 1).to_bytes(32) if start else b"", (start + width - 1).to_bytes(32), True
        while more and after < last:
            async with throttled():
                ids, more = await node.list(after, PAGE_CHUNKS, deadline=self._meta.deadline())
                if ids:
                    after = ids[-1]
                    deleted += await self._delete_orphans(node, ids)
        self._positions[node.disk_id] = start + width
        return deleted

    async def delete_abandoned_chunks(self, chunk_ids: Sequence[bytes]) -> None:
        """Delete the orphans among the chunks of failed uploads from all disks, without throttling.

        Errors are only logged, because the periodic search finds what is left.
        """

        async def delete_from(node: ChunkClient) -> None:
            try:
                for batch in batched(chunk_ids, PAGE_CHUNKS, strict=False):
                    if deleted := await self._delete_orphans(node, batch):
                        _log.info("orphans_deleted", node=node.name, replicas=deleted)
            except TrilithError as error:
                _log.warning("orphan_sweep_failed", node=node.name, code=error.code, reason=error.message)

        async with trio.open_nursery() as nursery:
            for node in self._nodes.responding_daemons():
                nursery.start_soon(delete_from, node)

    async def _delete_orphans_in_batches(self, node: ChunkClient, ids: Iterable[bytes]) -> int:
        deleted = 0
        for batch in batched(ids, PAGE_CHUNKS, strict=False):
            async with throttled():
                deleted += await self._delete_orphans(node, batch)
        return deleted

    async def _delete_orphans(self, node: ChunkClient, ids: tuple[bytes, ...]) -> int:
        found = await self._meta.read(FindOrphans(node.disk_id, ids))
        kept = await self._under_replicated_chunks(found.needed) if found.needed else set()
        chunk_ids = [chunk_id for chunk_id in found.chunk_ids if chunk_id not in kept]
        if chunk_ids and self._chunks_to_keep is not None:
            in_use = set(await self._chunks_to_keep(found.horizon))
            chunk_ids = [chunk_id for chunk_id in chunk_ids if chunk_id[:KEPT_PREFIX_BYTES] not in in_use]
        if not chunk_ids:
            return 0
        # Deleting a page of chunks takes seconds on a spinning disk.
        deadline = trio.current_time() + self._timings.request_deadline_s
        return sum(await self._nodes.deletion_guard.delete(node, chunk_ids, found.horizon, deadline=deadline))

    async def _under_replicated_chunks(self, needed: Mapping[bytes, tuple[int, tuple[bytes, ...]]]) -> set[bytes]:
        """Return the chunks in `needed` that have too few replicas on the disks that the metadata lists for them."""
        wanted = {
            node: [chunk_id for chunk_id, (_, holders) in needed.items() if node.disk_id in holders]
            for node in self._nodes.responding_daemons()
        }
        there = Counter(
            chunk_id for ids in (await find_replicas(wanted, self._meta.deadline())).values() for chunk_id in ids
        )
        return {chunk_id for chunk_id, (copies, _) in needed.items() if there[chunk_id] < copies}
