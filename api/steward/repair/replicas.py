"""Works on the replicas and fragments of a page of chunks: finds them, creates missing ones, and drops surplus ones.

Unresponsive daemons (`api.core.data.nodes`) are not called, because each call would wait for its deadline. Their
replicas still count. Such a daemon is neither the source nor the target of a copy, and its replica never justifies
dropping another.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched, compress

import trio

from api.core.data.chunk_rows import ChunkKey
from api.core.data.locations import find_replicas
from api.core.data.nodes import Nodes
from api.steward.repair.located import LocatedChunk, LocatedFile
from api.steward.repair.rebuild import QuarantinedReplicas
from api.steward.repair.repair import OnMade, Repair
from api.steward.repair.replica_plan import ChunkPlan, DiskSet, ReplicaPlan
from api.steward.repair.spreading import plan_repair_on_temporary_disks
from api.steward.repair.stripe_plan import plan_chunk_repair
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.tasks import open_first_error_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.chunks import DropSurplusReplicas, SurplusReplica
from metaraft.protocol.model import Scheme, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk

_QUERY_ATTEMPTS = 2
"""How many times a daemon is queried for one page of chunks. A single lost response should not make an entire replica
scan incomplete."""

_DROPPED_MAX = 1000
"""Maximum number of surplus replicas in one `DropSurplusReplicas` command."""

_log = get_logger("steward")


@dataclass(slots=True)
class RestoreResult:
    """The result of repairing some chunks.

    * `made` counts the new files.
    * `lost` has the chunks that remain lost, and `under_replicated` counts the chunks that remain under-replicated.
    * `failed` has the ids of the chunks that remain under-replicated although a disk could have accepted them.
    * `crowded` counts the chunks with replicas in the same zone, of which one could move to another zone, and the
      stripes with fragments to move or drop.
    """

    made: int = 0
    lost: list[ChunkKey] = field(default_factory=list)
    under_replicated: int = 0
    crowded: int = 0
    failed: list[bytes] = field(default_factory=list)


type OnSurplus = Callable[[Sequence[SurplusReplica]], object]


class ReplicaManager:
    """Locates, restores and moves the replicas of chunks, and removes surplus replicas from the metadata. `on_surplus`
    is called with those surplus replicas, whose files are now orphans that can be deleted."""

    def __init__(
        self, meta: TimedMetadata, nodes: Nodes, timings: Timings, repair: Repair, on_surplus: OnSurplus
    ) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._repair = repair
        self._on_surplus = on_surplus

    def current_disks(self, space: SpaceInfo) -> DiskSet:
        """Return the cluster's disks as of the current time on the state machine's clock."""
        return DiskSet.of(space.disks, self._meta.client.state_time_ms, self._timings.absent_after_s)

    async def wait_for_daemons_to_respond(self, disks: DiskSet) -> None:
        """Wait briefly for the daemons that are not known to be down to respond.

        This process may have just started, or may not have connected to a new disk yet, and an entire scan would then
        omit that disk.
        """
        expected = {disk.disk_id for disk in disks.placeable if disk.down_since_ms is None}
        with trio.move_on_after(3 * self._timings.reconnect_s):
            # Poll, because no event signals that a daemon has started to respond.
            while expected.difference(node.disk_id for node in self._nodes.responding_daemons()):  # noqa: ASYNC110
                await trio.sleep(self._timings.reconnect_s / 10)

    async def locate(self, chunks: Sequence[ListedChunk]) -> list[LocatedChunk]:
        """Query the daemons for the files of these chunks, and return where each file is.

        A chunk that cannot be read from the disks listed in its metadata row is searched for on all disks. The disks
        that have it are added to its row.
        """
        named = defaultdict[bytes, list[bytes]](list)
        for chunk in chunks:
            for file in chunk.files:
                for disk_id in file.holders:
                    named[disk_id].append(file.chunk_id)
        found: dict[bytes, set[bytes]] = {}
        for _ in range(_QUERY_ATTEMPTS):
            wanted = {
                node: named[node.disk_id] for node in self._nodes.responding_daemons() if node.disk_id not in found
            }
            found |= await find_replicas(wanted, self._meta.deadline())
        located = [LocatedChunk.of(chunk, found) for chunk in chunks]
        unconfirmed = [(one, file) for one in located for file in one.files if not file.confirmed]
        if without_source := [file for one, file in unconfirmed if one.confirmed_redundancy().state == "lost"]:
            await self._find_unlisted_files(without_source)
        return located

    async def count_missing_files(
        self, chunks: Sequence[ListedChunk], disk_ids: Sequence[bytes]
    ) -> tuple[int, set[bytes]]:
        """Return how many files these disks lack although the metadata lists them there, and the disks that did not
        respond."""
        files = [file for chunk in chunks for file in chunk.files]
        named = {one: ids for one in disk_ids if (ids := {file.chunk_id for file in files if one in file.holders})}
        found: dict[bytes, set[bytes]] = {}
        for _ in range(_QUERY_ATTEMPTS):
            nodes = (node for node in self._nodes.responding_daemons() if node.disk_id in named.keys() - found.keys())
            found |= await find_replicas({node: sorted(named[node.disk_id]) for node in nodes}, self._meta.deadline())
        return sum(len(named[disk_id] - there) for disk_id, there in found.items()), named.keys() - found.keys()

    async def _find_unlisted_files(self, files: Sequence[LocatedFile]) -> None:
        """Search for replicas and fragments on disks that their metadata rows do not list, and add the disks that have
        them to the rows."""
        nodes = self._nodes.responding_daemons()
        wanted = {node: [one.file.chunk_id for one in files if node.disk_id not in one.there] for node in nodes}
        found = await find_replicas(wanted, self._meta.deadline())
        await self._repair.register_unlisted_files(
            [(one, one.disks_missing_from_metadata(found)) for one in files], nodes
        )

    def plan(
        self, located: Iterable[LocatedChunk], disks: DiskSet, *, spread: bool = False
    ) -> list[tuple[LocatedChunk, ChunkPlan]]:
        """Return each chunk with its repair plan. With `spread`, `api.steward.repair.spreading` chooses the target
        disks."""
        states = {state.disk_id: state.status for state in self._nodes.status()}
        responding = [node.disk_id for node in self._nodes.responding_daemons()]
        able = {disk_id for disk_id in responding if (status := states[disk_id]) is None or status.state == "ok"}
        nearly_full = {disk_id for disk_id, status in states.items() if status is not None and status.nearly_full}
        with_free_space = able - nearly_full
        plans = (
            (one, plan_repair_on_temporary_disks(one, disks, with_free_space) if spread else None) for one in located
        )
        return [(one, plan or plan_chunk_repair(one, disks, able, nearly_full)) for one, plan in plans]

    async def restore(
        self, chunks: Sequence[ListedChunk], disks: DiskSet, on_made: OnMade, *, spread: bool = False
    ) -> list[LocatedChunk]:
        """Create the missing replicas or fragments of the chunks that are under-replicated or have lost one.

        A lost replica or fragment is replaced even if enough others remain, because in the middle of a move between
        disks the remaining ones may be in the same zone. For `spread`, see `plan`.
        """
        located = await self.locate(chunks)
        await self.salvage_lost_chunks(located, on_made)
        plans = self.plan(located, disks, spread=spread)
        await self._create_files([(one, plan) for one, plan in plans if plan.lacking or one.has_lost_file], on_made)
        return located

    def summarize_restore(self, located: Sequence[LocatedChunk], disks: DiskSet) -> RestoreResult:
        """Summarize what `restore` has repaired of these chunks, and what remains to be done."""
        work = RestoreResult(made=sum(len(found.made) for one in located for found in one.files))
        work.lost = [one.chunk.row_id for one in located if one.expected_redundancy().state == "lost"]
        for one, plan in self.plan(located, disks):
            work.under_replicated += plan.lacking > 0
            if plan.lacking and plan.missing and one.confirmed_redundancy().state != "lost":
                work.failed.append(one.chunk.chunk_id)
            elif one.chunk.fragments:
                work.crowded += not plan.lacking and plan.needs_work
            elif plan.missing and not plan.lacking:
                work.crowded += disks.zones.has_avoidable_zone_sharing(one.chunk.scheme, one.files[0].there)
        return work

    async def salvage_lost_chunks(self, located: Sequence[LocatedChunk], on_made: OnMade | None = None) -> None:
        """Recover the lost chunks that are still in a disk's trash, or whose corrupt files have enough valid blocks."""
        if not (lost := [one for one in located if one.expected_redundancy().state == "lost"]):
            return
        async with open_first_error_nursery() as nursery:
            for node in self._nodes.responding_daemons():
                nursery.start_soon(self._recover_chunks_from_trash, lost, node)
        quarantined = QuarantinedReplicas.of(
            {state.disk_id: state.status for state in self._nodes.status() if state.status}
        )
        for one in lost:
            if one.expected_redundancy().state == "lost" and quarantined.may_include_chunk(one.chunk):
                await self._repair.salvage_lost_chunk(one, self._nodes.responding_daemons(), on_made)

    async def _recover_chunks_from_trash(self, lost: Sequence[LocatedChunk], node: ChunkClient) -> None:
        files = [found for one in lost for found in one.files if node.disk_id in {*found.file.holders} - found.there]
        if files:
            with suppress(TrilithError):  # the disk accepts no writes
                there = await node.undelete([found.file.chunk_id for found in files], deadline=self._meta.deadline())
                for found in compress(files, there):
                    found.add_disks([node.disk_id], made=True)

    async def move_to_preferred_disks(
        self, chunks: Sequence[ListedChunk], disks: DiskSet, epoch: int, on_made: OnMade
    ) -> None:
        """Create replicas and fragments on the disks where placement wants them, then remove from the metadata those
        that have become surplus."""
        located = await self.locate(chunks)
        await self._create_files(self.plan(located, disks), on_made)
        await self._drop_surplus_files([one for one, plan in self.plan(located, disks) if plan.surplus], disks, epoch)

    async def _drop_surplus_files(self, crowded: Sequence[LocatedChunk], disks: DiskSet, epoch: int) -> None:
        """Remove the surplus replicas and fragments of chunks from the metadata.

        All files that a chunk keeps must exist on working disks. A replica or a fragment is dropped only if a kept file
        with the same bytes was just created, or passes verification.
        """
        made = {found.file.row_id: found.made for one in crowded for found in one.files}
        # Locate the chunks' files again, because copying may have taken minutes.
        located = await self.locate([one.with_current_holders() for one in crowded])
        states = {state.disk_id: state.status for state in self._nodes.status()}
        working = {disk_id for disk_id, status in states.items() if status is not None and status.state != "failed"}
        nodes = {node.disk_id: node for node in self._nodes.responding_daemons() if node.disk_id in working}
        surplus: dict[Scheme, list[SurplusReplica]] = {}

        async def check(file: ListedChunk, plan: ReplicaPlan) -> None:
            new = made[file.row_id] & {*plan.kept}
            if new or await self._repair.verify(file, [nodes[disk_id] for disk_id in plan.kept]):
                replicas = surplus.setdefault(file.scheme, [])
                replicas += [SurplusReplica(file.chunk_id, disk_id, plan.kept) for disk_id in plan.surplus]

        async with open_first_error_nursery() as nursery:
            for one, plan in self.plan(located, disks):
                if plan.are_kept_files_confirmed(found.confirmed & nodes.keys() for found in one.files):
                    for file, of_file in zip(one.chunk.files, plan.files, strict=True):
                        if of_file.surplus:
                            nursery.start_soon(check, file, of_file)
        for scheme, replicas in surplus.items():
            for batch in batched(replicas, _DROPPED_MAX, strict=False):
                await self._meta.commit(DropSurplusReplicas(scheme, batch, epoch))
                self._on_surplus(batch)

    async def _create_files(self, wanted: Sequence[tuple[LocatedChunk, ChunkPlan]], on_made: OnMade) -> None:
        """Create the files that the plans require, and record them in each chunk's `LocatedChunk`."""
        made = await self._repair.execute_plans(
            wanted, {node.disk_id: node for node in self._nodes.responding_daemons()}, on_made
        )
        if made:
            _log.info("replicas_made", replicas=made)
