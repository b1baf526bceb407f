"""Compares references, replicas and disks of a running cluster, and traces differences to the affected objects.

Reference counts and usage counters are exact only in a snapshot of the metadata. `metaraft.check` compares them
there, and `MetadataDiskComparison` takes the result as an argument.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Self

import msgspec
import trio

from api.core.data.chunk_rows import ChunkKey
from api.core.data.layout import DiskInWrongZone
from api.operator.admin.action import Admin
from api.operator.admin.check.bookmarks import Bookmarks
from api.operator.admin.check.orphans import Orphans, OrphanSearchProgress, find_old_orphans, is_moving_replicas
from api.operator.admin.check.replicas import CONCURRENT_SCANS, ChunkFault, ReplicaCheck
from api.operator.admin.check.trace import find_referencing_objects, listed_version_id
from api.operator.admin.check.verification import Verification, VerificationTotals
from api.steward.orphans import orphan_scan_partition_count
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.tasks import open_first_error_nursery
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.queries.chunks import ChunkReferences

LISTED_MAX = 100_000
"""The maximum number of chunks, and of objects, that the report lists (about 30 MB each). Counts are not limited."""

CHUNKS_PER_OBJECT_MAX = 10
"""The maximum number of chunk ids that the report lists for one object."""


class AffectedObject(msgspec.Struct, frozen=True):
    """An object version or unfinished upload that references chunks for which the check found differences.

    `upload_id` is set only for an upload. `chunks` counts the chunks with differences, `lost` counts the lost chunks
    among them, and `chunk_ids` lists the first few. `ended` marks a version that exists only in bucket snapshots or in
    the bucket's history.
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


class CorruptChunk(msgspec.Struct, frozen=True):
    """A chunk, and the names of the daemons that found their replica of it corrupt during verification."""

    chunk_id: str
    corrupt: tuple[str, ...]


class Report(msgspec.Struct):
    """The result of comparing the metadata with the disks.

    * `chunks` counts the referenced chunks that were compared.
    * `faulty` counts the chunks that lack replicas, and `lost` counts the chunks that cannot be read. Both count only
      chunks that a version or an upload references. `faults` lists the first faulty chunks.
    * `crowded` counts the chunks with several replicas on one host or drive. `faults` lists them too.
    * `wrong_zones` lists the disks whose zone settings allow such placement.
    * `beyond` counts additional under-replicated chunks that were not examined.
    * `silent` lists the daemons that did not respond, so their replicas are unknown.
    * `unchecked` describes what else could not be compared, and why.
    * `orphans_compared` is false while the steward moves replicas, and while a restored cluster is paused.
    * `made` counts the replicas that a repair created, and `added` the existing replicas that it added to the metadata.
    * `deleted` lists the versions and uploads that were deleted because their chunks are lost.
    * `read` describes which stored bytes were verified, and is None if none were. `damaged` lists the first chunks for
      which that verification found corrupt replicas. Such a chunk is not in `faults` if it has been repaired since.
      `objects_repaired` counts the affected objects whose only damage has been repaired in this way.
    * `disagreeing` lists the first erasure-coded chunks with a fragment that is intact, but inconsistent with the
      others.
    * `mirrors` lists the faults of the metadata mirrors.
    * `unwritable` maps each disk that rejects new replicas to the reason, if a repair left chunks under-replicated.
    * `failed` maps each disk that has failed but still responds to the reason. `endangered` counts the chunks that
      cannot be read without these disks, and `endangered_ids` lists the first such chunks.
    * `continued_ms` is the start time of the interrupted check that this check resumed, or 0.
    """

    chunks: int = 0
    faulty: int = 0
    lost: int = 0
    beyond: int = 0
    crowded: int = 0
    wrong_zones: list[DiskInWrongZone] = []
    faults: list[ChunkFault] = []
    objects: list[AffectedObject] = []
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
    deleted: list[AffectedObject] = []
    read: VerificationTotals | None = None
    damaged: list[CorruptChunk] = []
    disagreeing: list[str] = []
    mirrors: list[str] = []
    unwritable: dict[str, str] = {}
    failed: dict[str, str] = {}
    endangered: int = 0
    endangered_ids: list[str] = []
    continued_ms: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether the check could compare all of the metadata with the disks."""
        unread = self.read and (self.read.unread or self.read.keys.unchecked)
        return not (self.silent or self.unchecked or unread)

    @property
    def has_no_differences(self) -> bool:
        """Whether the comparison found no differences."""
        of_chunks = self.faulty or self.beyond or self.crowded or self.orphans or self.disagreeing
        of_keys = self.read and self.read.keys.failed
        return self.counters == WrongCounters() and not (of_chunks or of_keys or self.mirrors or self.failed)


class MetadataDiskComparison:
    """One comparison of a cluster's metadata with its disks.

    `counters` is None if the reference counts and usage counters could not be compared. `reading` is the finished
    verification of the stored bytes, if there was one.
    """

    def __init__(
        self,
        admin: Admin,
        counters: WrongCounters | None,
        reading: Verification | None = None,
        bookmarks: Bookmarks | None = None,
    ) -> None:
        self._bookmarks = bookmarks or Bookmarks()
        self._admin = admin
        self._counters = counters
        self._faults: Mapping[ChunkKey, ChunkFault] = {}
        self._referenced: set[ChunkKey] = set()
        self._differing: set[ChunkKey] = set()
        self._corrupt = {} if reading is None else reading.corrupt
        self._disagreeing = set() if reading is None else reading.disagreeing
        self.report = Report(read=None if reading is None else reading.read, continued_ms=self._bookmarks.continued_ms)
        self.report.disagreeing = sorted(chunk_id.hex() for _, chunk_id in self._disagreeing)[:LISTED_MAX]

    async def run(self, *, repair: bool) -> Self:
        """Compare the metadata with the disks, and fill in `report`. With `repair`, the report shows what still differs
        after the repair."""
        report = self.report
        if self._counters is None:
            report.unchecked.append("reference counts and usage counters, because no metadata snapshot is available")
        else:
            report.counters = self._counters
        check = ReplicaCheck(self._admin, bookmarks=self._bookmarks)
        space = await check.read_space()
        self._faults = await check.run(repair=repair)
        scanned = check.scanned
        report.made, report.added = scanned.made, scanned.added
        report.chunks, report.beyond = scanned.chunks, scanned.beyond
        report.crowded = scanned.crowded_beyond
        report.failed, report.endangered = scanned.failed | check.failed_disks(), scanned.endangered
        report.endangered_ids = sorted(chunk_id.hex() for _, chunk_id in scanned.endangered_places)
        if repair and not check.silent:
            await self._unlist_surplus_bad_replicas(check)
        await self._find_affected_objects({*scanned.endangered_places})
        if repair and (report.faulty or report.beyond):
            statuses = (node.status for node in self._admin.nodes.status())
            report.unwritable = {one.name: one.reason or one.state for one in statuses if one and one.state != "ok"}
        if report.crowded:
            report.wrong_zones = list(check.layout.wrong_zones(1))
        report.orphans_compared = not is_moving_replicas(space) and not space.paused
        if report.orphans_compared:
            await self._find_orphans()
        report.silent = sorted(check.silent)
        # Some disks or chunks were not examined, so `faults` may omit chunks that still lack replicas.
        if report.silent or report.beyond:
            report.objects_repaired = 0
        await check.store_under_replicated_count(space, report.faulty + report.beyond, report.lost)
        return self

    async def _unlist_surplus_bad_replicas(self, check: ReplicaCheck) -> None:
        """Remove disks without a good replica from the metadata of chunks that have enough replicas on other disks."""
        excess = {
            chunk_key
            for chunk_key, fault in self._faults.items()
            if fault.is_under_replicated and fault.good >= fault.required
        }
        await check.unlist_surplus_bad_replicas(excess)
        others = {chunk_key: fault for chunk_key, fault in self._faults.items() if chunk_key not in excess}
        self._faults = others | await check.find_chunk_faults(excess)

    async def _find_orphans(self) -> None:
        admin, nodes, limiter = self._admin, self._admin.nodes.up(), trio.CapacityLimiter(CONCURRENT_SCANS)
        parts, stored = (
            orphan_scan_partition_count(admin.nodes),
            self._bookmarks.load("orphans", dict[bytes, OrphanSearchProgress]) or {},
        )
        searches = {
            node.disk_id: stored.get(node.disk_id) or OrphanSearchProgress(Orphans(node.name)) for node in nodes
        }
        errors: dict[str, str] = {}

        def on_page(replicas: int) -> None:
            self._bookmarks.update("orphans", searches)
            admin.progress.add(replicas)

        async def search(node: ChunkClient) -> None:
            try:
                async with limiter:
                    await find_old_orphans(
                        admin.meta, node, admin.config.timings, parts, searches[node.disk_id], on_page
                    )
            except TrilithError as error:
                errors[node.name] = f"orphaned replicas on {node.name}: {error.code}: {error.message}"

        files = sum(node.status.chunks for node in admin.nodes.status() if node.status)
        admin.progress.start("files checked for orphaned replicas", None if stored else files)
        async with open_first_error_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(search, node)
        self.report.unchecked += [errors[node.name] for node in nodes if node.name in errors]
        self.report.orphans = [one.found for one in searches.values() if one.found.replicas]

    @property
    def lost_chunks(self) -> frozenset[ChunkKey]:
        """The lost chunks that versions or uploads reference."""
        return frozenset(
            chunk_key for chunk_key in self._referenced if chunk_key in self._faults and self._faults[chunk_key].lost
        )

    # ---- affected objects

    async def _find_affected_objects(self, endangered: set[ChunkKey]) -> None:
        """Find the objects that the differences affect. A chunk that only deleted versions reference is not a fault."""
        counts = {(one.scheme, bytes.fromhex(one.chunk_id)) for one in self.report.counters.chunks}
        self._differing = self._faults.keys() | counts | self._disagreeing | endangered
        chunk_keys = self._differing | self._corrupt.keys()
        await find_referencing_objects(
            self._admin.meta, chunk_keys, self._record_affected_object, self._admin.progress, self._bookmarks
        )
        faults = [fault for chunk_key, fault in self._faults.items() if chunk_key in self._referenced]
        self.report.faulty, self.report.faults = sum(fault.is_under_replicated for fault in faults), faults[:LISTED_MAX]
        self.report.crowded += sum(bool(fault.crowded) for fault in faults)
        self.report.lost = sum(fault.lost for fault in faults)
        damaged = islice(self._corrupt.items(), LISTED_MAX)
        self.report.damaged = [CorruptChunk(chunk_id.hex(), tuple(sorted(names))) for (_, chunk_id), names in damaged]

    def _record_affected_object(self, reference: ChunkReferences, chunk_keys: set[ChunkKey]) -> None:
        self._referenced |= chunk_keys
        found = describe_affected_object(reference, chunk_keys, self._faults)
        self.report.objects_affected += 1
        self.report.objects_lost += found.lost > 0
        self.report.objects_repaired += chunk_keys.isdisjoint(self._differing)
        if len(self.report.objects) < LISTED_MAX:
            self.report.objects.append(found)


def describe_affected_object(
    reference: ChunkReferences, chunk_keys: set[ChunkKey], faults: Mapping[ChunkKey, ChunkFault]
) -> AffectedObject:
    """Build the report entry for an object whose chunks have differences. Lost chunks are listed first."""
    lost = {chunk_key for chunk_key in chunk_keys if chunk_key in faults and faults[chunk_key].lost}
    first = sorted(chunk_keys, key=lambda chunk_key: (chunk_key not in lost, chunk_key[1]))[:CHUNKS_PER_OBJECT_MAX]
    return AffectedObject(
        bucket=reference.bucket,
        key=reference.key,
        revision=reference.revision,
        version_id=listed_version_id(reference),
        upload_id=reference.upload_id.hex(),
        chunks=len(chunk_keys),
        lost=len(lost),
        chunk_ids=tuple(chunk_id.hex() for _, chunk_id in first),
        ended=reference.ended,
    )
