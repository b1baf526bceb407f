"""Works on the replicas of a page of chunks: finds them, makes missing ones, and drops surplus ones.

Silent daemons (`api.data.nodes`) are not called, because each call would wait for its deadline. Their replicas still
count. A silent daemon is neither the source nor the target of a copy, and its replica never justifies dropping another.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched

import msgspec
import trio

from api.data.nodes import Nodes
from api.steward.repair.rebuild import rebuild
from api.steward.repair.repair import CopyJob, Repair
from api.steward.repair.replica_plan import DiskSet, ReplicaPlan, plan_replicas
from api.steward.repair.throttle import throttled
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import DropSurplus, SurplusReplica
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.chunks import GetHolders, ListedChunk

_DROPPED_MAX = 1000
"""Replicas in one command."""

_log = get_logger("steward")


@dataclass(frozen=True, slots=True)
class Located:
    """A chunk and the disks that have its replicas.

    `there` includes the holders whose daemons do not respond. `confirmed` has only the disks whose daemons reported the
    replica. `made` has the disks that got a new replica after the chunk was located.
    """

    chunk: ListedChunk
    there: set[bytes]
    confirmed: set[bytes]
    made: set[bytes] = field(default_factory=set)

    def is_single(self, absent: Set[bytes]) -> bool:
        """Whether the chunk should have several replicas and has only one. Absent disks do not count."""
        return len(self.there - absent) == 1 < self.chunk.scheme.disks


@dataclass(slots=True)
class Work:
    """The result of work on some chunks.

    `made` and `dropped` count replicas. `lost` counts the chunks left without a replica, and `short` those left with
    too few. `failed` has the ids of the short chunks that a disk could have taken. `crowded` counts the chunks
    with replicas in the same zone, of which one could move to another zone.
    """

    made: int = 0
    dropped: int = 0
    lost: int = 0
    short: int = 0
    crowded: int = 0
    failed: list[bytes] = field(default_factory=list)


class Replicas:
    """The replicas of one space."""

    def __init__(self, meta: Metadata, nodes: Nodes, timings: Timings, repair: Repair) -> None:
        self._meta = meta
        self._nodes = nodes
        self._timings = timings
        self._repair = repair

    async def locate(self, chunks: Sequence[ListedChunk]) -> list[Located]:
        """Find the replicas of some chunks.

        If a chunk has too few, replicas that its row does not name are added to the row.
        """
        async with throttled():
            nodes = self._nodes.responding()
            wanted = {node: [chunk.chunk_id for chunk in chunks if node.disk_id in chunk.holders] for node in nodes}
            found = await find_replicas(wanted, self._deadline())
        located = []
        for chunk in chunks:
            confirmed = {disk_id for disk_id in chunk.holders if chunk.chunk_id in found.get(disk_id, ())}
            silent = {disk_id for disk_id in chunk.holders if disk_id not in found}
            located.append(Located(chunk, confirmed | silent, confirmed))
        await self._add_unknown([one for one in located if len(one.confirmed) < one.chunk.scheme.disks])
        return located

    async def _add_unknown(self, short: Sequence[Located]) -> None:
        """Look for the chunks on disks that their rows do not name, and add the replicas found there to the rows."""
        nodes = self._nodes.responding()
        wanted = {node: [one.chunk.chunk_id for one in short if node.disk_id not in one.there] for node in nodes}
        found = await find_replicas(wanted, self._deadline())
        unknown = {}
        for one in short:
            disks = {disk_id for disk_id, ids in found.items() if one.chunk.chunk_id in ids} - one.there
            if disks:
                unknown[one.chunk.place] = one.chunk, disks
        added = await self._repair.report(unknown, nodes)
        for one in short:
            new = added.get(one.chunk.place, set())
            one.there.update(new)
            one.confirmed.update(new)

    def plan(self, located: Iterable[Located], disks: DiskSet) -> list[ReplicaPlan]:
        """What each of the chunks needs."""
        states = {state.disk_id: state.status for state in self._nodes.status()}
        responding = [node.disk_id for node in self._nodes.responding()]
        able = {disk_id for disk_id in responding if (status := states[disk_id]) is None or status.state == "ok"}
        return [plan_replicas(one.chunk, one.there, disks, able) for one in located]

    async def restore(self, chunks: Sequence[ListedChunk], disks: DiskSet) -> Work:
        """Make the missing replicas of under-replicated chunks."""
        located = await self.locate(chunks)
        await self._rebuild([one for one in located if not one.there])
        plans = self.plan(located, disks)
        lacking = [(one, plan) for one, plan in zip(located, plans, strict=True) if plan.lacking]
        work = await self._make(lacking)
        work.lost = sum(not one.there for one in located)
        movable = [one for one, plan in zip(located, plans, strict=True) if plan.missing and not plan.lacking]
        work.crowded = sum(disks.zones.is_crowded(one.chunk.scheme, one.there) for one in movable)
        tried = [one for one, _ in lacking]
        for one, plan in zip(tried, self.plan(tried, disks), strict=True):
            work.short += plan.lacking > 0
            if plan.lacking and plan.missing and one.confirmed:
                work.failed.append(one.chunk.chunk_id)
        return work

    async def _rebuild(self, lost: Sequence[Located]) -> None:
        """Store chunks again that no disk has in full, but whose blocks may be valid in different corrupt replicas."""
        statuses = [state.status for state in self._nodes.status() if state.status is not None]
        quarantined = {replica.chunk_id for status in statuses for replica in status.bad}
        complete = all(status.bad_count <= len(status.bad) for status in statuses)
        for one in lost:
            if complete and one.chunk.chunk_id not in quarantined:
                continue
            disk_id = await rebuild(self._meta, one.chunk, self._nodes.responding(), self._timings)
            if disk_id is not None:
                for found in (one.there, one.confirmed, one.made):
                    found.add(disk_id)

    async def move(self, chunks: Sequence[ListedChunk], disks: DiskSet, epoch: int) -> Work:
        """Make replicas on the disks where they belong, then drop the replicas that have become surplus."""
        located = await self.locate(chunks)
        work = await self._make(list(zip(located, self.plan(located, disks), strict=True)))
        plans = zip(located, self.plan(located, disks), strict=True)
        work.dropped = await self._drop([one for one, plan in plans if plan.surplus], disks, epoch)
        return work

    async def _drop(self, crowded: Sequence[Located], disks: DiskSet, epoch: int) -> int:
        """Drop the surplus replicas of chunks, and return their number.

        All kept replicas of a chunk must exist on working disks. One of them must be newly made, or pass verification.
        """
        made = {one.chunk.place: one.made for one in crowded}
        chunks = [
            msgspec.structs.replace(one.chunk, holders=tuple({*one.chunk.holders, *one.there})) for one in crowded
        ]
        located = await self.locate(chunks)  # again: copying may have taken minutes
        states = {state.disk_id: state.status for state in self._nodes.status()}
        working = {disk_id for disk_id, status in states.items() if status is not None and status.state != "failed"}
        nodes = {node.disk_id: node for node in self._nodes.responding() if node.disk_id in working}
        surplus: dict[Scheme, list[SurplusReplica]] = {}

        async def check(one: Located, plan: ReplicaPlan) -> None:
            chunk = one.chunk
            new = made[chunk.place] & {*plan.kept}
            if new or await self._repair.verify(chunk, [nodes[disk_id] for disk_id in plan.kept]):
                replicas = surplus.setdefault(chunk.scheme, [])
                replicas += [SurplusReplica(chunk.chunk_id, disk_id, plan.kept) for disk_id in plan.surplus]

        async with trio.open_nursery() as nursery:
            for one, plan in zip(located, self.plan(located, disks), strict=True):
                if plan.surplus and (one.confirmed & nodes.keys()).issuperset(plan.kept):
                    nursery.start_soon(check, one, plan)
        for scheme, replicas in surplus.items():
            for batch in batched(replicas, _DROPPED_MAX, strict=False):
                await self._meta.commit(DropSurplus(scheme, batch, epoch), deadline=self._deadline())
        return sum(map(len, surplus.values()))

    async def _make(self, wanted: Sequence[tuple[Located, ReplicaPlan]]) -> Work:
        """Make replicas, and record them in each chunk's `Located`."""
        work = Work()
        nodes = {node.disk_id: node for node in self._nodes.responding()}
        jobs = [
            CopyJob(one.chunk, sources, plan.targets, plan.missing)
            for one, plan in wanted
            if plan.missing and (sources := frozenset(one.confirmed & nodes.keys()))
        ]
        if not jobs:
            return work
        made = await self._repair.make(jobs, nodes)
        for one, _ in wanted:
            new = made.get(one.chunk.place, set())
            one.there.update(new)
            one.confirmed.update(new)
            one.made.update(new)
            work.made += len(new)
        if work.made:
            _log.info("replicas_made", replicas=work.made)
        return work

    def _deadline(self) -> float:
        return trio.current_time() + self._timings.metadata_deadline_s


async def find_replicas(wanted: Mapping[ChunkClient, Sequence[bytes]], deadline: float) -> dict[bytes, set[bytes]]:
    """Which of the wanted chunks each node has, by disk id. Nodes that do not respond are left out."""
    found: dict[bytes, set[bytes]] = {}

    async def query(node: ChunkClient, ids: Sequence[bytes]) -> None:
        with suppress(TrilithError):
            there = await node.have(ids, deadline=deadline)
            found[node.disk_id] = {chunk_id for chunk_id, has in zip(ids, there, strict=True) if has}

    async with trio.open_nursery() as nursery:
        for node, ids in wanted.items():
            if ids:
                nursery.start_soon(query, node, ids)
    return found


async def read_rows(meta: Metadata, scheme: Scheme, chunk_ids: Sequence[bytes], deadline: float) -> list[ListedChunk]:
    """Read the rows of the chunks under a scheme, and return those that have references."""
    found = await meta.read(GetHolders(scheme, tuple(chunk_ids)), deadline=deadline)
    return [
        ListedChunk(scheme, chunk_id, chunk.size, chunk.holders)
        for chunk_id, chunk in found.chunks.items()
        if chunk.count
    ]
