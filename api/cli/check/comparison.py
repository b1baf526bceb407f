"""Compares references, replicas and disks of a running cluster, and traces differences to the affected objects.

Reference counts and usage counters are compared by `metaraft.snapshot.references` in a snapshot of the metadata, where
they are exact; their result is an argument here.
"""

import contextlib
from collections.abc import Callable, Mapping

import msgspec
import trio

from api.cli.check.consistency import ConsistencyCheck
from api.cli.check.orphans import Orphans, find_old_orphans, replicas_move
from api.cli.check.replicas import Fault, ReplicaCheck
from api.cli.check.trace import trace
from api.cli.session import silent
from api.data.nodes import Nodes
from api.http.version_ids import version_id
from api.steward.repair.repair import Place
from cluster.errors import Refused, TrilithError
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.steward import CountUnderReplicated
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import Reference
from metaraft.snapshot.references import WrongCounters

NAMED_MAX = 100_000
"""Chunks and objects in the report (chosen: some 30 MB of each); all are counted."""

CHUNKS_OF_OBJECT_MAX = 10
"""Chunks that are named for each object."""


class Affected(msgspec.Struct, frozen=True):
    """A version, or (`upload_id`) an upload in progress, that references chunks with differences: how many, how many of
    them are `lost`, and the ids of the first."""

    bucket: str
    key: str
    revision: int
    version_id: str
    upload_id: str
    chunks: int
    lost: int
    chunk_ids: tuple[str, ...]


class Report(msgspec.Struct):
    """The result of a comparison.

    `chunks`: referenced chunks that were compared. `faulty`: those that lack replicas, and `lost` those without any, as
    far as versions and uploads reference them; `faults` names the first. `beyond`: further ones that were not examined.
    `silent`: daemons that did not respond, so what they have is unknown. `unchecked`: what else could not be compared,
    and why. `orphans_compared`: false while the steward moves replicas. `made`, `added`: replicas that a repair made,
    and added to the metadata. `deleted`: versions and uploads that were deleted because their chunks are lost.
    """

    chunks: int = 0
    faulty: int = 0
    lost: int = 0
    beyond: int = 0
    faults: list[Fault] = []
    objects: list[Affected] = []
    objects_affected: int = 0
    objects_lost: int = 0
    orphans: list[Orphans] = []
    orphans_compared: bool = True
    counters: WrongCounters = msgspec.field(default_factory=WrongCounters)
    silent: list[str] = []
    unchecked: list[str] = []
    made: int = 0
    added: int = 0
    deleted: list[Affected] = []

    @property
    def complete(self) -> bool:
        """Everything was compared."""
        return not self.silent and not self.unchecked

    @property
    def equal(self) -> bool:
        """No difference was found."""
        counters = self.counters
        wrong = counters.wrong_chunks or counters.usage or counters.access
        return not (self.faulty or self.beyond or self.orphans or wrong)


class Comparison:
    """One comparison; `counters` is None if these could not be compared."""

    def __init__(
        self,
        meta: Metadata,
        nodes: Nodes,
        timings: Timings,
        counters: WrongCounters | None,
        on_chunks: Callable[[int], object] = lambda _count: None,
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._timings = timings
        self._on_chunks = on_chunks
        self._counters = counters
        self._faults: Mapping[Place, Fault] = {}
        self._referenced: set[Place] = set()
        self.report = Report()

    async def run(self, *, repair: bool) -> Report:
        """Compare everything; a repair comes first. Raises what the metadata raises."""
        report = self.report
        if self._counters is None:
            report.unchecked.append("reference counts and usage: no snapshot of the metadata")
        else:
            report.counters = self._counters
        if repair:
            await self._repair()
        check = ReplicaCheck(self._meta, self._nodes, self._timings, self._on_chunks)
        space = await check.space()
        self._faults = await check.run()
        report.chunks, report.beyond = check.chunks, check.beyond
        if repair and not check.silent:
            await self._drop_excess(check)
        await self._trace()
        report.orphans_compared = not replicas_move(space)
        if report.orphans_compared:
            await self._find_orphans()
        report.silent = sorted(check.silent)
        if not report.silent:
            await self._report_count(space)
        return report

    async def _repair(self) -> None:
        """Make missing replicas, and add unknown ones to the metadata."""
        check = ConsistencyCheck(
            self._meta, self._nodes.up(), silent(self._nodes), self._timings, repair=True, on_chunks=self._on_chunks
        )
        await check.check_chunks()
        self.report.made, self.report.added = check.report.made, check.report.told

    async def _drop_excess(self, check: ReplicaCheck) -> None:
        """Remove disks from the rows of chunks that have enough replicas without them."""
        excess = {place for place, fault in self._faults.items() if fault.good >= fault.required}
        try:
            await check.drop_excess(excess)
        except Refused as error:
            if error.code != "LevelTooLow":  # at level 1 these differences stay
                raise
        others = {place: fault for place, fault in self._faults.items() if place not in excess}
        self._faults = others | await check.examine(excess)

    async def _report_count(self, space: SpaceInfo) -> None:
        """Report the number of chunks without enough replicas to the metadata, for the status and the steward. Level 1
        refuses it."""
        chunks = self.report.faulty + self.report.beyond
        if chunks or space.under_replicated is not None:
            count = CountUnderReplicated(space.revision, chunks, self.report.lost)
            with contextlib.suppress(Refused):
                await self._meta.commit(count, deadline=trio.current_time() + self._timings.metadata_deadline_s)

    async def _find_orphans(self) -> None:
        for node in self._nodes.up():
            try:
                found = await find_old_orphans(self._meta, node, self._timings)
            except TrilithError as error:
                self.report.unchecked.append(f"orphans of {node.name}: {error.code}: {error.message}")
            else:
                if found.replicas:
                    self.report.orphans.append(found)

    @property
    def lost(self) -> frozenset[Place]:
        """The lost chunks that versions or uploads reference."""
        return frozenset(place for place in self._referenced if place in self._faults and self._faults[place].lost)

    # ---- affected objects

    async def _trace(self) -> None:
        """Trace the differences. What only deleted versions reference is no fault."""
        counts = {(one.scheme, bytes.fromhex(one.chunk_id)) for one in self.report.counters.chunks}
        await trace(self._meta, self._faults.keys() | counts, self._timings, self._note)
        faults = [fault for place, fault in self._faults.items() if place in self._referenced]
        self.report.faulty, self.report.faults = len(faults), faults[:NAMED_MAX]
        self.report.lost = sum(fault.lost for fault in faults)

    def _note(self, reference: Reference, places: set[Place]) -> None:
        self._referenced |= places
        found = affected(reference, places, self._faults)
        self.report.objects_affected += 1
        self.report.objects_lost += found.lost > 0
        if len(self.report.objects) < NAMED_MAX:
            self.report.objects.append(found)


def affected(reference: Reference, places: set[Place], faults: Mapping[Place, Fault]) -> Affected:
    """An object with the chunks that have differences, lost ones first."""
    lost = {place for place in places if place in faults and faults[place].lost}
    first = sorted(places, key=lambda place: (place not in lost, place[1]))[:CHUNKS_OF_OBJECT_MAX]
    is_upload = bool(reference.upload_id)
    return Affected(
        bucket=reference.bucket,
        key=reference.key,
        revision=reference.revision,
        version_id="" if is_upload else version_id(reference.revision, reference.null),
        upload_id=reference.upload_id.hex(),
        chunks=len(places),
        lost=len(lost),
        chunk_ids=tuple(chunk_id.hex() for _, chunk_id in first),
    )
