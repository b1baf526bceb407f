"""Checks that the disks have all chunks that the metadata references.

Rules:
* A replica counts if the chunk's row lists the disk and the disk's daemon has the replica. The check does not read the
  bytes, because every read by a client verifies them.
* A chunk without any replica, or with fewer than k fragments, is **missing**. A chunk with fewer replicas than the
  write quorum, or with only k fragments, is **thin**. The check finds the versions and uploads that reference such
  chunks. A chunk that only deleted versions reference is not a loss.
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

from api.admin.check.trace import trace
from api.data.chunk_rows import Place
from api.http.version_ids import version_id
from api.steward.repair.located import Located
from api.steward.repair.rebuild import find_quarantined
from api.steward.repair.repair import Repair
from api.steward.repair.replicas import find_replicas
from api.workers.throttle import throttled
from chunkd.protocol.client import ChunkClient
from cluster.errors import Refused
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.steward import CountUnderReplicated
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace, ListChunks, ListedChunk, Reference
from metaraft.protocol.redundancy import Redundancy

NAMED_MAX = 100_000
"""The most objects that the report lists (chosen: about 30 MB). The counts include the rest."""

LACKING_MAX = 1_000_000
"""The most missing and thin chunks that are traced to objects (chosen: about 300 MB). The counts include the rest."""


class Affected(msgspec.Struct, frozen=True):
    """A version or an unfinished upload, with the numbers of its missing and thin chunks. `upload_id` is set only for
    an upload. An `ended` version is only in snapshots or in the history."""

    bucket: str
    key: str
    version_id: str
    upload_id: str
    missing: int
    thin: int
    ended: bool = False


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
        ids = list(dict.fromkeys(file.chunk_id for chunk in chunks for file in chunk.files))
        found = await find_replicas(dict.fromkeys(self._disks, ids), self._deadline())
        self.report.silent += [disk.name for disk in self._disks if disk.disk_id not in found]
        self._disks = [disk for disk in self._disks if disk.disk_id in found]
        located = [Located.of(chunk, found) for chunk in chunks]
        # If enough disks have a file, its unlisted replicas are surplus, such as those on a drained disk.
        unknown = [(file, file.unknown(found)) for one in located for file in one.files if file.is_short]
        self.report.untold += sum(len(disks) for _, disks in unknown)
        if self._repair is not None:
            told = await self._repair.report(unknown, self._disks)
            self.report.told += told
            self.report.untold -= told
            await self._restore(self._repair, located)
        for one in located:
            self._count(one.chunk, one.confirmed())

    async def _restore(self, repair: Repair, located: Sequence[Located]) -> None:
        """Make missing files. A lost chunk is first rebuilt from the valid blocks of its corrupt files, if possible."""
        if lost := [one for one in located if one.confirmed().state == "lost"]:
            quarantined = await find_quarantined(self._disks, self._timings, lambda _disk_id: None)
            for one in lost:
                if quarantined.may_have(one.chunk):
                    self.report.made += await repair.salvage(one, self._disks)
        # A disk that is down is expected to return.
        self.report.made += await repair.restore([one for one in located if one.expected().lacking], self._disks)

    def _count(self, chunk: ListedChunk, found: Redundancy) -> None:
        report = self.report
        report.chunks += 1
        if found.good >= (found.needed + 1 if chunk.fragments else chunk.scheme.write_quorum):
            report.under_replicated += found.state != "whole"
            return
        is_lost = found.state == "lost"
        report.missing += is_lost
        report.thin += not is_lost
        if len(self._missing) + len(self._thin) < LACKING_MAX:
            (self._missing if is_lost else self._thin).add(chunk.place)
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
                ended=reference.ended,
            )
            self.report.objects.append(affected)

    def _deadline(self) -> float:
        return trio.current_time() + self._timings.metadata_deadline_s
