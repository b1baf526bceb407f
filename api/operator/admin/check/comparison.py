"""Compares references, replicas and disks of a running cluster, and traces differences to the affected objects.

Reference counts and usage counters are exact only in a snapshot of the metadata. `metaraft.check` compares them
there, and `Comparison` takes the result as an argument.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Self

import msgspec
import trio

from api.core.data.chunk_rows import Place
from api.core.data.layout import WrongZone
from api.operator.admin.action import Admin
from api.operator.admin.check.bookmarks import Bookmarks
from api.operator.admin.check.orphans import Orphans, Searched, find_old_orphans, replicas_move
from api.operator.admin.check.reading import Read, Reading
from api.operator.admin.check.replicas import AT_ONCE, Fault, ReplicaCheck
from api.operator.admin.check.trace import trace, version_of
from api.steward.orphans import sweep_parts
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError, suppress_refused
from cluster.tasks import open_calls
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.queries.chunks import Reference

NAMED_MAX = 100_000
"""The most chunks, and the most objects, that the report lists (about 30 MB each). The counts include the
rest."""

CHUNKS_OF_OBJECT_MAX = 10
"""The most chunk ids that the report lists for one object."""


class Affected(msgspec.Struct, frozen=True):
    """A version or an unfinished upload that references chunks with differences.

    `upload_id` is set only for an upload. `chunks` counts the chunks with differences, `lost` counts the lost ones
    among them, and `chunk_ids` lists the first few. An `ended` version is only in snapshots or in the history.
    """

    bucket: str
    key: str
    revision: int
    version_id: str
    upload_id: str
    chunks: int
    lost: int
    chunk_ids: tuple[str, ...]
    ended: bool = False


class Damage(msgspec.Struct, frozen=True):
    """A chunk, and the daemons that found their replicas corrupt when they read the bytes."""

    chunk_id: str
    corrupt: tuple[str, ...]


class Report(msgspec.Struct):
    """The result of a comparison.

    * `chunks` counts the referenced chunks that were compared.
    * `faulty` counts the chunks that lack replicas, and `lost` those that cannot be read. Both count only chunks that a
      version or an upload references. `faults` lists the first faulty chunks.
    * `crowded` counts the chunks with several replicas on one host or drive. `faults` lists them too.
    * `wrong_zones` has the disks whose zones cause that.
    * `beyond` counts additional chunks that lack replicas but were not examined.
    * `silent` names the daemons that did not respond, so their replicas are unknown.
    * `unchecked` says what else could not be compared, and why.
    * `orphans_compared` is false while the steward moves replicas, and while a restored cluster is paused.
    * `made` counts the replicas that a repair made, and `added` the existing replicas that it added to the metadata.
    * `deleted` lists the versions and uploads that were deleted because their chunks are lost.
    * `read` says which stored bytes were verified, and is None if none were. `damaged` lists the first chunks that had
      corrupt replicas then. Such a chunk is not among `faults` if it has been repaired since. `objects_repaired` counts
      those of `objects_affected` that have no other difference.
    * `disagreeing` lists the first coded chunks with a fragment that is intact, but does not fit the others.
    * `mirrors` has the faults of the mirrors of the metadata.
    * `unwritable` has the disks that take no replicas, each with the reason, if a repair has left chunks without some.
    * `failed` has the disks that have failed but still respond, each with the reason. `endangered` counts the chunks
      that cannot be read without them, and `endangered_ids` lists the first of these chunks.
    * `continued_ms` is when the interrupted check began that this check has continued, or 0.
    """

    chunks: int = 0
    faulty: int = 0
    lost: int = 0
    beyond: int = 0
    crowded: int = 0
    wrong_zones: list[WrongZone] = []
    faults: list[Fault] = []
    objects: list[Affected] = []
    objects_affected: int = 0
    objects_lost: int = 0
    objects_repaired: int = 0
    orphans: list[Orphans] = []
    orphans_compared: bool = True
    counters: WrongCounters = msgspec.field(default_factory=WrongCounters)
    silent: list[str] = []
    unchecked: list[str] = []
    made: int = 0
    added: int = 0
    deleted: list[Affected] = []
    read: Read | None = None
    damaged: list[Damage] = []
    disagreeing: list[str] = []
    mirrors: list[str] = []
    unwritable: dict[str, str] = {}
    failed: dict[str, str] = {}
    endangered: int = 0
    endangered_ids: list[str] = []
    continued_ms: int = 0

    @property
    def complete(self) -> bool:
        """Everything was compared."""
        unread = self.read and (self.read.unread or self.read.keys.unchecked)
        return not (self.silent or self.unchecked or unread)

    @property
    def equal(self) -> bool:
        """No difference was found."""
        of_chunks = self.faulty or self.beyond or self.crowded or self.orphans or self.disagreeing
        of_keys = self.read and self.read.keys.failed
        return self.counters == WrongCounters() and not (of_chunks or of_keys or self.mirrors or self.failed)


class Comparison:
    """One comparison of a cluster. `counters` is None if the counters could not be compared. `reading` is the
    finished verification of the stored bytes, if there was one."""

    def __init__(
        self,
        admin: Admin,
        counters: WrongCounters | None,
        reading: Reading | None = None,
        bookmarks: Bookmarks | None = None,
    ) -> None:
        self._bookmarks = bookmarks or Bookmarks()
        self._admin = admin
        self._counters = counters
        self._faults: Mapping[Place, Fault] = {}
        self._referenced: set[Place] = set()
        self._differing: set[Place] = set()
        self._corrupt = {} if reading is None else reading.corrupt
        self._disagreeing = set() if reading is None else reading.disagreeing
        self.report = Report(read=None if reading is None else reading.read, continued_ms=self._bookmarks.continued_ms)
        self.report.disagreeing = sorted(chunk_id.hex() for _, chunk_id in self._disagreeing)[:NAMED_MAX]

    async def run(self, *, repair: bool) -> Self:
        """Compare everything, and fill `report`. With `repair`, the report has what still differs after the repair."""
        report = self.report
        if self._counters is None:
            report.unchecked.append("reference counts and usage: no snapshot of the metadata")
        else:
            report.counters = self._counters
        check = ReplicaCheck(self._admin, bookmarks=self._bookmarks)
        space = await check.space()
        self._faults = await check.run(repair=repair)
        scanned = check.scanned
        report.made, report.added = scanned.made, scanned.added
        report.chunks, report.beyond = scanned.chunks, scanned.beyond
        report.crowded = scanned.crowded_beyond
        report.failed, report.endangered = scanned.failed | check.failed_disks(), scanned.endangered
        report.endangered_ids = sorted(chunk_id.hex() for _, chunk_id in scanned.endangered_places)
        if repair and not check.silent:
            await self._drop_excess(check)
        await self._trace({*scanned.endangered_places})
        if repair and (report.faulty or report.beyond):
            statuses = (node.status for node in self._admin.nodes.status())
            report.unwritable = {one.name: one.reason or one.state for one in statuses if one and one.state != "ok"}
        if report.crowded:
            report.wrong_zones = list(check.layout.wrong_zones(1))
        report.orphans_compared = not replicas_move(space) and not space.paused
        if report.orphans_compared:
            await self._find_orphans()
        report.silent = sorted(check.silent)
        if report.silent or report.beyond:  # a chunk may then lack replicas without being among the faults
            report.objects_repaired = 0
        await check.store_count(space, report.faulty + report.beyond, report.lost)
        return self

    async def _drop_excess(self, check: ReplicaCheck) -> None:
        """Remove a disk without a good replica from a chunk's row, if the chunk has enough replicas on other disks."""
        excess = {place for place, fault in self._faults.items() if fault.is_short and fault.good >= fault.required}
        with suppress_refused("LevelTooLow"):  # level 1 cannot remove these disks, so the differences stay
            await check.drop_excess(excess)
        others = {place: fault for place, fault in self._faults.items() if place not in excess}
        self._faults = others | await check.examine(excess)

    async def _find_orphans(self) -> None:
        admin, nodes, limiter = self._admin, self._admin.nodes.up(), trio.CapacityLimiter(AT_ONCE)
        parts, stored = sweep_parts(admin.nodes), self._bookmarks.load("orphans", dict[bytes, Searched]) or {}
        searches = {node.disk_id: stored.get(node.disk_id) or Searched(Orphans(node.name)) for node in nodes}
        errors: dict[str, str] = {}

        def on_page(replicas: int) -> None:
            self._bookmarks.note("orphans", searches)
            admin.progress.add(replicas)

        async def search(node: ChunkClient) -> None:
            try:
                async with limiter:
                    await find_old_orphans(
                        admin.meta, node, admin.config.timings, parts, searches[node.disk_id], on_page
                    )
            except TrilithError as error:
                errors[node.name] = f"orphans of {node.name}: {error.code}: {error.message}"

        files = sum(node.status.chunks for node in admin.nodes.status() if node.status)
        admin.progress.start("files searched for orphans", None if stored else files)
        async with open_calls() as nursery:
            for node in nodes:
                nursery.start_soon(search, node)
        self.report.unchecked += [errors[node.name] for node in nodes if node.name in errors]
        self.report.orphans = [one.found for one in searches.values() if one.found.replicas]

    @property
    def lost(self) -> frozenset[Place]:
        """The lost chunks that versions or uploads reference."""
        return frozenset(place for place in self._referenced if place in self._faults and self._faults[place].lost)

    # ---- affected objects

    async def _trace(self, endangered: set[Place]) -> None:
        """Find the objects that the differences affect. A chunk that only deleted versions reference is not a fault."""
        counts = {(one.scheme, bytes.fromhex(one.chunk_id)) for one in self.report.counters.chunks}
        self._differing = self._faults.keys() | counts | self._disagreeing | endangered
        places = self._differing | self._corrupt.keys()
        await trace(self._admin.meta, places, self._note, self._admin.progress, self._bookmarks)
        faults = [fault for place, fault in self._faults.items() if place in self._referenced]
        self.report.faulty, self.report.faults = sum(fault.is_short for fault in faults), faults[:NAMED_MAX]
        self.report.crowded += sum(bool(fault.crowded) for fault in faults)
        self.report.lost = sum(fault.lost for fault in faults)
        damaged = islice(self._corrupt.items(), NAMED_MAX)
        self.report.damaged = [Damage(chunk_id.hex(), tuple(sorted(names))) for (_, chunk_id), names in damaged]

    def _note(self, reference: Reference, places: set[Place]) -> None:
        self._referenced |= places
        found = affected(reference, places, self._faults)
        self.report.objects_affected += 1
        self.report.objects_lost += found.lost > 0
        self.report.objects_repaired += places.isdisjoint(self._differing)
        if len(self.report.objects) < NAMED_MAX:
            self.report.objects.append(found)


def affected(reference: Reference, places: set[Place], faults: Mapping[Place, Fault]) -> Affected:
    """Describe an object and its chunks that have differences. Lost chunks are listed first."""
    lost = {place for place in places if place in faults and faults[place].lost}
    first = sorted(places, key=lambda place: (place not in lost, place[1]))[:CHUNKS_OF_OBJECT_MAX]
    return Affected(
        bucket=reference.bucket,
        key=reference.key,
        revision=reference.revision,
        version_id=version_of(reference),
        upload_id=reference.upload_id.hex(),
        chunks=len(places),
        lost=len(lost),
        chunk_ids=tuple(chunk_id.hex() for _, chunk_id in first),
        ended=reference.ended,
    )
