"""Works on the replicas and fragments of a page of chunks: finds them, makes missing ones, and drops surplus ones.

Silent daemons (`api.core.data.nodes`) are not called, because each call would wait for its deadline. Their replicas
still count. A silent daemon is neither the source nor the target of a copy, and its replica never justifies dropping
another.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched, compress

import trio

from api.core.data.chunk_rows import Place
from api.core.data.locations import find_replicas
from api.core.data.nodes import Nodes
from api.steward.repair.located import Located, LocatedFile
from api.steward.repair.rebuild import Quarantined
from api.steward.repair.repair import OnMade, Repair
from api.steward.repair.replica_plan import ChunkPlan, DiskSet, ReplicaPlan
from api.steward.repair.spreading import plan_spread
from api.steward.repair.stripe_plan import plan_chunk
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.tasks import open_calls
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.chunks import DropSurplus, SurplusReplica
from metaraft.protocol.model import Scheme, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk

_TRIES = 2
"""Calls to a daemon for one page. A single lost response should not make a whole count incomplete."""

_DROPPED_MAX = 1000
"""Replicas in one command."""

_log = get_logger("steward")


@dataclass(slots=True)
class Work:
    """The result of work on some chunks.

    `made` counts files. `lost` has the chunks that stay lost, and `short` counts those that are still not
    whole. `failed` has the ids of the short chunks that a disk could have taken. `crowded` counts the chunks with
    replicas in the same zone, of which one could move to another zone, and the stripes with fragments to move or drop.
    """

    made: int = 0
    lost: list[Place] = field(default_factory=list)
    short: int = 0
    crowded: int = 0
    failed: list[bytes] = field(default_factory=list)


type OnSurplus = Callable[[Sequence[SurplusReplica]], object]


class Replicas:
    """The replicas of one space. `on_surplus` is called with the replicas that have become orphans."""

    def __init__(
        self, meta: TimedMetadata, nodes: Nodes, timings: Timings, repair: Repair, on_surplus: OnSurplus
    ) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._repair = repair
        self._on_surplus = on_surplus

    def disks(self, space: SpaceInfo) -> DiskSet:
        """The disks of the space at the present state time."""
        return DiskSet.of(space.disks, self._meta.client.state_time_ms, self._timings.absent_after_s)

    async def await_daemons(self, disks: DiskSet) -> None:
        """Wait a little for the daemons that are not known to be down. This process may have just started, or may have
        yet to connect to a new disk, and a whole scan would then leave that disk out."""
        expected = {disk.disk_id for disk in disks.places if disk.down_since_ms is None}
        with trio.move_on_after(3 * self._timings.reconnect_s):
            while expected.difference(node.disk_id for node in self._nodes.responding()):  # noqa: ASYNC110 - no event
                await trio.sleep(self._timings.reconnect_s / 10)

    async def locate(self, chunks: Sequence[ListedChunk]) -> list[Located]:
        """Find the files of some chunks.

        A chunk that its holders cannot supply is searched for on all disks. Those that have it are added to its row.
        """
        named = defaultdict[bytes, list[bytes]](list)
        for chunk in chunks:
            for file in chunk.files:
                for disk_id in file.holders:
                    named[disk_id].append(file.chunk_id)
        found: dict[bytes, set[bytes]] = {}
        for _ in range(_TRIES):
            wanted = {node: named[node.disk_id] for node in self._nodes.responding() if node.disk_id not in found}
            found |= await find_replicas(wanted, self._meta.deadline())
        located = [Located.of(chunk, found) for chunk in chunks]
        unconfirmed = [(one, file) for one in located for file in one.files if not file.confirmed]
        if without_source := [file for one, file in unconfirmed if one.confirmed().state == "lost"]:
            await self._add_unknown(without_source)
        return located

    async def count_missing(self, chunks: Sequence[ListedChunk], disk_ids: Sequence[bytes]) -> tuple[int, set[bytes]]:
        """How many files these disks lack although the rows name them, and the disks that did not answer."""
        files = [file for chunk in chunks for file in chunk.files]
        named = {one: ids for one in disk_ids if (ids := {file.chunk_id for file in files if one in file.holders})}
        found: dict[bytes, set[bytes]] = {}
        for _ in range(_TRIES):
            nodes = (node for node in self._nodes.responding() if node.disk_id in named.keys() - found.keys())
            found |= await find_replicas({node: sorted(named[node.disk_id]) for node in nodes}, self._meta.deadline())
        return sum(len(named[disk_id] - there) for disk_id, there in found.items()), named.keys() - found.keys()

    async def _add_unknown(self, short: Sequence[LocatedFile]) -> None:
        """Look for the files on disks that their rows do not name, and add the disks that have them to the rows."""
        nodes = self._nodes.responding()
        wanted = {node: [one.file.chunk_id for one in short if node.disk_id not in one.there] for node in nodes}
        found = await find_replicas(wanted, self._meta.deadline())
        await self._repair.report([(one, one.unknown(found)) for one in short], nodes)

    def plan(
        self, located: Iterable[Located], disks: DiskSet, *, spread: bool = False
    ) -> list[tuple[Located, ChunkPlan]]:
        """The chunks, each with what it needs. With `spread`, `api.steward.repair.spreading` chooses the disks."""
        states = {state.disk_id: state.status for state in self._nodes.status()}
        responding = [node.disk_id for node in self._nodes.responding()]
        able = {disk_id for disk_id in responding if (status := states[disk_id]) is None or status.state == "ok"}
        nearly_full = {disk_id for disk_id, status in states.items() if status is not None and status.nearly_full}
        roomy = able - nearly_full
        plans = ((one, plan_spread(one, disks, roomy) if spread else None) for one in located)
        return [(one, plan or plan_chunk(one, disks, able, nearly_full)) for one, plan in plans]

    async def restore(
        self, chunks: Sequence[ListedChunk], disks: DiskSet, on_made: OnMade, *, spread: bool = False
    ) -> list[Located]:
        """Make the missing files of chunks that are not whole, or have lost a file. In the middle of a move, the
        other files may be enough in number but share a zone. `spread` is as for `plan`."""
        located = await self.locate(chunks)
        await self.salvage(located, on_made)
        plans = self.plan(located, disks, spread=spread)
        await self._make([(one, plan) for one, plan in plans if plan.lacking or one.has_lost_file], on_made)
        return located

    def judge(self, located: Sequence[Located], disks: DiskSet) -> Work:
        """What `restore` has done for these chunks, and what it has left."""
        work = Work(made=sum(len(found.made) for one in located for found in one.files))
        work.lost = [one.chunk.place for one in located if one.expected().state == "lost"]
        for one, plan in self.plan(located, disks):
            work.short += plan.lacking > 0
            if plan.lacking and plan.missing and one.confirmed().state != "lost":
                work.failed.append(one.chunk.chunk_id)
            elif one.chunk.fragments:
                work.crowded += not plan.lacking and plan.to_do
            elif plan.missing and not plan.lacking:
                work.crowded += disks.zones.is_crowded(one.chunk.scheme, one.files[0].there)
        return work

    async def salvage(self, located: Sequence[Located], on_made: OnMade | None = None) -> None:
        """Store the lost chunks again that are in the trash, or whose corrupt files have enough valid blocks."""
        if not (lost := [one for one in located if one.expected().state == "lost"]):
            return
        async with open_calls() as nursery:
            for node in self._nodes.responding():
                nursery.start_soon(self._undelete, lost, node)
        quarantined = Quarantined.of({state.disk_id: state.status for state in self._nodes.status() if state.status})
        for one in lost:
            if one.expected().state == "lost" and quarantined.may_have(one.chunk):
                await self._repair.salvage(one, self._nodes.responding(), on_made)

    async def _undelete(self, lost: Sequence[Located], node: ChunkClient) -> None:
        files = [found for one in lost for found in one.files if node.disk_id in {*found.file.holders} - found.there]
        if files:
            with suppress(TrilithError):  # the disk takes no writes, or its daemon runs an earlier release
                there = await node.undelete([found.file.chunk_id for found in files], deadline=self._meta.deadline())
                for found in compress(files, there):
                    found.add([node.disk_id], made=True)

    async def move(self, chunks: Sequence[ListedChunk], disks: DiskSet, epoch: int, on_made: OnMade) -> None:
        """Make files on the disks where they belong, then drop the files that have become surplus."""
        located = await self.locate(chunks)
        await self._make(self.plan(located, disks), on_made)
        await self._drop([one for one, plan in self.plan(located, disks) if plan.surplus], disks, epoch)

    async def _drop(self, crowded: Sequence[Located], disks: DiskSet, epoch: int) -> None:
        """Drop the surplus files of chunks.

        All kept files of a chunk must exist on working disks. A replica or a fragment is dropped only if a kept file
        with the same bytes is newly made, or passes verification.
        """
        made = {found.file.place: found.made for one in crowded for found in one.files}
        located = await self.locate([one.listed() for one in crowded])  # again: copying may have taken minutes
        states = {state.disk_id: state.status for state in self._nodes.status()}
        working = {disk_id for disk_id, status in states.items() if status is not None and status.state != "failed"}
        nodes = {node.disk_id: node for node in self._nodes.responding() if node.disk_id in working}
        surplus: dict[Scheme, list[SurplusReplica]] = {}

        async def check(file: ListedChunk, plan: ReplicaPlan) -> None:
            new = made[file.place] & {*plan.kept}
            if new or await self._repair.verify(file, [nodes[disk_id] for disk_id in plan.kept]):
                replicas = surplus.setdefault(file.scheme, [])
                replicas += [SurplusReplica(file.chunk_id, disk_id, plan.kept) for disk_id in plan.surplus]

        async with open_calls() as nursery:
            for one, plan in self.plan(located, disks):
                if plan.is_confirmed(found.confirmed & nodes.keys() for found in one.files):
                    for file, of_file in zip(one.chunk.files, plan.files, strict=True):
                        if of_file.surplus:
                            nursery.start_soon(check, file, of_file)
        for scheme, replicas in surplus.items():
            for batch in batched(replicas, _DROPPED_MAX, strict=False):
                await self._meta.commit(DropSurplus(scheme, batch, epoch))
                self._on_surplus(batch)

    async def _make(self, wanted: Sequence[tuple[Located, ChunkPlan]], on_made: OnMade) -> None:
        """Make files, and record them in each chunk's `Located`."""
        made = await self._repair.carry_out(wanted, {node.disk_id: node for node in self._nodes.responding()}, on_made)
        if made:
            _log.info("replicas_made", replicas=made)
