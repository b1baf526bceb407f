"""Checks that the disks have all chunks that the metadata references.

Rules:
* A replica counts if the chunk's row lists the disk and the disk's daemon has the replica. The check does not read the
  bytes, because every read by a client verifies them.
* A chunk without any replica is **missing**. A chunk with fewer replicas than the write quorum is **thin**. The check
  finds the versions and uploads that reference such chunks. A chunk that only deleted versions reference is not a loss.
* A disk may have replicas that the metadata does not list, for example after an older backup was restored. A repair
  adds these replicas to the metadata and makes missing replicas (`api.steward.repair.repair`,
  `api.steward.repair.rebuild`).
* The check stores the number of under-replicated chunks in the metadata. From then on the steward counts them
  (`api.steward.repair.reconciler`).
* A check loses and deletes nothing, and is throttled in favour of clients.
* The cluster may serve clients during a check. No chunk is deleted within `timings.horizon_s` of its last reference
  (`horizon_full_s` while a disk is nearly full), so a chunk that is found missing was referenced recently.
"""

import contextlib
from collections.abc import Callable, Sequence

import msgspec
import trio

from api.cli.check.trace import trace
from api.http.version_ids import version_id
from api.steward.repair.rebuild import find_quarantined, rebuild
from api.steward.repair.repair import Place, Repair
from api.steward.repair.replicas import find_replicas
from api.steward.repair.throttle import throttled
from chunkd.protocol.client import ChunkClient
from cluster.errors import Refused
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.steward import CountUnderReplicated
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace, ListChunks, ListedChunk, Reference

NAMED_MAX = 100_000
"""The most objects that the report lists (chosen: about 30 MB). The counts include the rest."""

LACKING_MAX = 1_000_000
"""The most missing and thin chunks that are traced to objects (chosen: about 300 MB). The counts include the rest."""


class Affected(msgspec.Struct, frozen=True):
    """A version or an unfinished upload, with the numbers of its missing and thin chunks. `upload_id` is set only for
    an upload."""

    bucket: str
    key: str
    version_id: str
    upload_id: str
    missing: int
    thin: int


class Report(msgspec.Struct):
    """The result of a check.

    * `thin` counts the chunks with fewer replicas than the write quorum.
    * `under_replicated` counts the chunks that reach the write quorum, but have fewer replicas than the bucket
      requires.
    * `untold` counts the replicas of such chunks that the metadata does not list.
    * `told` counts the existing replicas that a repair added to the metadata, and `made` the replicas that it made.
    * `silent` names the daemons that did not respond, so their replicas are unknown.
    * `untraced` counts the missing and thin chunks beyond `LACKING_MAX`. An object that is affected only by these
      chunks is neither listed in `objects` nor counted in `objects_*`.
    """

    chunks: int = 0
    missing: int = 0
    thin: int = 0
    untold: int = 0
    told: int = 0
    silent: list[str] = []
    objects_missing: int = 0
    objects_thin: int = 0
    objects: list[Affected] = []
    untraced: int = 0
    under_replicated: int = 0
    made: int = 0

    @property
    def lacking(self) -> int:
        """Chunks with fewer replicas than their bucket requires."""
        return self.missing + self.thin + self.under_replicated

    @property
    def whole(self) -> bool:
        """Every version and upload has enough replicas of all its chunks."""
        return self.objects_missing == self.objects_thin == self.untraced == 0


class ConsistencyCheck:
    """Checks all chunks. If a chunk is missing or thin, it also reads all references to find the affected objects.

    `held_by` is a disk id. It limits the check to the chunks whose rows list that disk.
    """

    def __init__(
        self,
        meta: Metadata,
        disks: Sequence[ChunkClient],
        silent: Sequence[str],
        timings: Timings,
        *,
        repair: bool,
        on_chunks: Callable[[int], object],
        held_by: bytes | None = None,
    ) -> None:
        self._meta = meta
        self._disks = list(disks)
        self._timings = timings
        self._repair = Repair(meta, timings) if repair else None
        self._held_by = held_by
        self._on_chunks = on_chunks
        self._missing: set[Place] = set()
        self._thin: set[Place] = set()
        self.report = Report(silent=list(silent))

    async def run(self) -> Report:
        """Run the check. Call this method only once. Raises the errors of the metadata client."""
        await self.check_chunks()
        await trace(self._meta, self._missing | self._thin, self._timings, self._note)
        return self.report

    async def check_chunks(self) -> None:
        """Check the chunks, but do not search for the affected objects."""
        found = await self._meta.read(GetSpace(), deadline=self._deadline())
        cursor: bytes | None = b""
        while cursor is not None:
            async with throttled():
                page = await self._meta.read(ListChunks(cursor), deadline=self._deadline())
                held_by = self._held_by
                chunks = [chunk for chunk in page.chunks if held_by is None or held_by in chunk.holders]
                if chunks:
                    await self._check(chunks)
            self._on_chunks(len(page.chunks))
            cursor = page.cursor
        if self._held_by is None and not self.report.silent:
            await self._report_count(found.space)

    async def _report_count(self, space: SpaceInfo) -> None:
        """Store the number of under-replicated chunks in the metadata. A cluster at level 1 refuses the command."""
        if not self.report.lacking and space.under_replicated is None:
            return
        count = CountUnderReplicated(space.revision, self.report.lacking, self.report.missing)
        with contextlib.suppress(Refused):
            await self._meta.commit(count, deadline=self._deadline())

    # ---- chunks

    async def _check(self, chunks: Sequence[ListedChunk]) -> None:
        ids = list(dict.fromkeys(chunk.chunk_id for chunk in chunks))
        found = await find_replicas(dict.fromkeys(self._disks, ids), self._deadline())
        self.report.silent += [disk.name for disk in self._disks if disk.disk_id not in found]
        self._disks = [disk for disk in self._disks if disk.disk_id in found]
        there = {chunk_id: {disk_id for disk_id, has in found.items() if chunk_id in has} for chunk_id in ids}
        known = {chunk.place: there[chunk.chunk_id] & {*chunk.holders} for chunk in chunks}
        # If a chunk has enough replicas, its unlisted replicas are surplus, such as those on a drained disk.
        unknown = {
            chunk.place: (chunk, there[chunk.chunk_id] - known[chunk.place])
            for chunk in chunks
            if len(known[chunk.place]) < chunk.scheme.disks
        }
        self.report.untold += sum(len(disks) for _, disks in unknown.values())
        if self._repair is not None:
            await self._repair_chunks(self._repair, known, unknown)
        for chunk in chunks:
            self._count(chunk, len(known[chunk.place]))

    async def _repair_chunks(
        self, repair: Repair, known: dict[Place, set[bytes]], unknown: dict[Place, tuple[ListedChunk, set[bytes]]]
    ) -> None:
        """Add unlisted replicas to the metadata, make missing replicas, and add both kinds to `known`.

        If a chunk has only corrupt replicas, its first new replica is rebuilt from their valid blocks.
        """
        for place, disks in (await repair.report(unknown, self._disks)).items():
            known[place] |= disks
            self.report.told += len(disks)
            self.report.untold -= len(disks)
        await self._rebuild({place: chunk for place, (chunk, _) in unknown.items() if not known[place]}, known)
        responding = {disk.disk_id for disk in self._disks}
        lacking = {}
        for place, (chunk, _) in unknown.items():
            there = known[place] | ({*chunk.holders} - responding)  # a disk that is down is expected to return
            if known[place] and len(there) < chunk.scheme.disks:
                lacking[place] = chunk, there
        for place, disks in (await repair.copy(lacking, self._disks)).items():
            known[place] |= disks
            self.report.made += len(disks)

    async def _rebuild(self, lost: dict[Place, ListedChunk], known: dict[Place, set[bytes]]) -> None:
        """Rebuild a replica of each chunk that has only corrupt replicas, if each block is valid in one of them."""
        if not lost:
            return
        quarantined = await find_quarantined(self._disks, self._timings, lambda _disk_id: None)
        for place, chunk in lost.items():
            if quarantined.may_have(chunk.chunk_id):
                disk_id = await rebuild(self._meta, chunk, self._disks, self._timings)
                if disk_id is not None:
                    known[place].add(disk_id)
                    self.report.made += 1

    def _count(self, chunk: ListedChunk, replicas: int) -> None:
        report = self.report
        report.chunks += 1
        if replicas >= chunk.scheme.write_quorum:
            report.under_replicated += replicas < chunk.scheme.disks
            return
        report.missing += not replicas
        report.thin += bool(replicas)
        if len(self._missing) + len(self._thin) < LACKING_MAX:
            (self._thin if replicas else self._missing).add(chunk.place)
        else:
            report.untraced += 1

    # ---- objects that reference missing and thin chunks

    def _note(self, reference: Reference, places: set[Place]) -> None:
        missing, thin = len(places & self._missing), len(places & self._thin)
        if missing:
            self.report.objects_missing += 1
        else:
            self.report.objects_thin += 1
        if len(self.report.objects) < NAMED_MAX:
            is_upload = bool(reference.upload_id)
            affected = Affected(
                bucket=reference.bucket,
                key=reference.key,
                version_id="" if is_upload else version_id(reference.revision, reference.null),
                upload_id=reference.upload_id.hex(),
                missing=missing,
                thin=thin,
            )
            self.report.objects.append(affected)

    def _deadline(self) -> float:
        return trio.current_time() + self._timings.metadata_deadline_s
