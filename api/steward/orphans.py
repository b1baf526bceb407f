"""Deletes orphans: replicas on a disk that no row names, once they are old enough.

Orphans come from writes that ended before their commit, and from late replicas whose writer ended before it reported
them. A replica also becomes an orphan when its garbage chunk is referenced again without that disk. The sweep lists the
chunks of each daemon, and looks each one up in the metadata.

An orphan of a referenced chunk is kept while that chunk has too few replicas. The steward then adds the orphan to the
chunk's row (`api.steward.repair.replicas`). This happens after restoring an older backup, whose rows name the disks of
that time.

The sweep deletes no replica that a row names or will name. One query reads both the space's current horizon H and the
fact that no row names the disk for the chunk. A row can name the disk later only through an acknowledgement with `seen
>= H`, because the metadata accepts no older one, in a commit or as a late acknowledgement. The daemon deletes a chunk
only if each of its acknowledgements had `seen < H`. An active writer renews its chunks and so keeps them. If the writer
renews too late, its commit is refused with PutAgain. A daemon refuses to delete if it serves another disk than the one
in the query.
"""

import math
from collections import Counter
from collections.abc import Mapping
from itertools import batched

import trio

from api.data.nodes import Nodes
from api.steward.horizon import full_s
from api.steward.repair.replicas import find_replicas
from api.workers.throttle import throttled
from api.workers.worker import Worker, note_error
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.chunks import FindOrphans

PAGE = 500
"""Chunks in one step (chosen): some milliseconds of a daemon's time and of the leader's."""

HORIZONS = 4
"""Interval between the sweeps of a disk, in multiples of `timings.horizon_s` (chosen).

An orphan younger than the horizon is not deleted anyway. A nearly full disk is swept again after
`timings.horizon_full_s`, because failed uploads may have filled it.
"""

_log = get_logger("steward")


class OrphanSweep:
    """Sweeps all disks."""

    def __init__(self, meta: Metadata, nodes: Nodes, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._due = math.inf
        self._failed: set[bytes] = set()

    def sweep_soon(self) -> None:
        """Schedule a sweep of all disks for the time when the present orphans are old enough to be deleted."""
        self._due = min(self._due, trio.current_time() + self._timings.horizon_s)

    def worker(self) -> Worker:
        """The worker for a steward that has just acquired the lease."""
        self.sweep_soon()
        return Worker("orphans", self._step, full_s(self._timings), delay_s=full_s(self._timings))

    async def _step(self) -> float:
        """Sweep the nearly full disks and those whose sweep has failed, or all disks if that is due."""
        disks = {node.disk_id for node in self._nodes.status() if node.nearly_full} | self._failed
        self._failed = set()
        is_due = trio.current_time() >= self._due
        if is_due:
            self._due = trio.current_time() + HORIZONS * self._timings.horizon_s
        for node in self._nodes.responding():
            if not is_due and node.disk_id not in disks:
                continue
            try:
                if deleted := await self.sweep(node):
                    _log.info("orphans_deleted", node=node.name, replicas=deleted)
            except TrilithError as error:
                _log.warning("orphan_sweep_failed", node=node.name, code=error.code, reason=error.message)
                note_error(error, node.name)
                self._failed.add(node.disk_id)
        return full_s(self._timings)

    async def sweep(self, node: ChunkClient) -> int:
        """Sweep one disk; returns how many replicas were deleted. Raises what daemon and metadata raise."""
        status = self._nodes.last_status(node)
        quarantined = [] if status is None else [replica.chunk_id for replica in status.bad]
        deleted = 0
        for batch in batched(quarantined, PAGE, strict=False):  # `list` omits quarantined replicas
            async with throttled():
                deleted += await self._delete_orphans(node, batch)
        after, more = b"", True
        while more:
            async with throttled():
                ids, more = await node.list(after, PAGE, deadline=self._meta.deadline())
                if ids:
                    after = ids[-1]
                    deleted += await self._delete_orphans(node, ids)
        return deleted

    async def _delete_orphans(self, node: ChunkClient, ids: tuple[bytes, ...]) -> int:
        found = await self._meta.read(FindOrphans(node.disk_id, ids))
        kept = await self._short(found.needed) if found.needed else set()
        chunk_ids = [chunk_id for chunk_id in found.chunk_ids if chunk_id not in kept]
        if not chunk_ids:
            return 0
        return sum(await node.delete(chunk_ids, found.horizon, deadline=self._meta.deadline()))

    async def _short(self, needed: Mapping[bytes, tuple[int, tuple[bytes, ...]]]) -> set[bytes]:
        """The chunks in `needed` that have too few replicas on the disks that their rows name."""
        wanted = {
            node: [chunk_id for chunk_id, (_, holders) in needed.items() if node.disk_id in holders]
            for node in self._nodes.responding()
        }
        there = Counter(
            chunk_id for ids in (await find_replicas(wanted, self._meta.deadline())).values() for chunk_id in ids
        )
        return {chunk_id for chunk_id, (copies, _) in needed.items() if there[chunk_id] < copies}
