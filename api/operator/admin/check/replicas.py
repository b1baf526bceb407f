"""Compares the chunk rows of a running cluster with the replicas on its disks.

Rules:
* Each disk in a chunk's row must have a good replica, and the chunk must have as many replicas as its bucket requires.
  For an erasure-coded chunk, each fragment must be on a different disk (`metaraft.protocol.redundancy`).
* The replicas of a chunk must not be **crowded**, that is, share a host or a drive (`api.core.data.layout`).
* The check does not read the bytes. A replica counts as corrupt if its daemon has quarantined it.
* A chunk without a good replica is lost only if it cannot be read. Its corrupt replicas may together still have a valid
  copy of every block.
* Clients write and delete during the check, and the last replicas of a new chunk arrive after its commit. So a
  difference counts only if it persists through `RECHECKS` pauses. The row and the replicas are read again after each
  pause.
* The report lists each daemon that does not respond. The check assumes that such a daemon still has its replicas. A
  repair does not make this assumption for a disk that has been missing since a restore.
* A failed disk may still serve its replicas, which then count. A chunk that cannot be read without them is
  **endangered**.
* A large cluster is scanned in slices (partitions of the chunk ids), several at a time, each with its own cursor.
* A disk may have replicas that the metadata does not list, for example after an older backup was restored. A repair
  adds these replicas to the metadata and creates missing replicas (`api.steward.repair`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import batched

import msgspec
import trio

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, ChunkKey, batches_by_scheme, read_chunk_rows
from api.core.data.layout import HardwareLayout, SharedHardware
from api.core.data.locations import find_replicas
from api.core.data.space import disks_missing_after_restore
from api.operator.admin.action import Admin
from api.operator.admin.check.bookmarks import Bookmarks, DiskStates, disk_states
from api.runtime.workers.throttle import throttled
from api.steward.repair.decoding import read_stripe
from api.steward.repair.located import FileIdsByDisk, LocatedChunk
from api.steward.repair.rebuild import find_quarantined_replicas, read_chunk
from api.steward.repair.reconciler import SETTLE_S
from api.steward.repair.repair import Repair
from cluster.errors import Refused, Unavailable
from cluster.local.standby import refuse_on_standby
from cluster.tasks import open_first_error_nursery
from cluster.work_folder import read_folder_problems
from metaraft.protocol.commands.chunks import DropSurplusReplicas, SurplusReplica
from metaraft.protocol.commands.steward import RecordUnderReplicated
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.slices import SLICES

RECHECKS = 2
"""How many times a difference between the metadata and the disks is checked again, each time after a pause of
`SETTLE_S`."""

FAULTS_MAX = 1_000_000
"""The maximum number of chunks with differences that are examined (about 300 MB). The rest are only counted."""


ENDANGERED_MAX = 100_000
"""The maximum number of endangered chunks (readable only from failed disks) whose objects are looked up. The count in
the report is not limited."""

CONCURRENT_SCANS = 4
"""The number of chunk id partitions or disks that are scanned concurrently. Each scan is throttled, so together they
use one core."""


class ChunkFault(msgspec.Struct, frozen=True):
    """A chunk that lacks replicas, or that has several replicas on one host or drive.

    * `good` is the number of its good replicas, and `required` the number that its bucket requires.
    * `missing` and `corrupt` list the daemons that have no good replica although the chunk's row lists their disks.
      Only the first 1,000 corrupt replicas of each daemon are known, and additional ones count as missing.
    * `unregistered` lists the daemons with a replica that the row does not list.
    * `readable` means that too few replicas are good, but the corrupt ones have enough valid blocks.
    * `crowded` lists the daemons whose replicas share a host or a drive, and `shared` specifies which of the two.
    * `lost` means that a part of the chunk cannot be read from any disk.
    * If the chunk is erasure-coded (`coded`), the numbers count distinct fragments. Reading the chunk requires `needed`
      fragments, and `doubled` fragments share a disk with another fragment.
    """

    chunk_id: str
    good: int
    required: int
    missing: tuple[str, ...] = ()
    corrupt: tuple[str, ...] = ()
    unregistered: tuple[str, ...] = ()
    readable: bool = False
    crowded: tuple[str, ...] = ()
    shared: SharedHardware | None = None
    lost: bool = False
    coded: bool = False
    needed: int = 1
    doubled: int = 0

    @property
    def is_under_replicated(self) -> bool:
        """Whether the chunk lacks a replica or a fragment, as opposed to only having replicas on the same host or
        drive."""
        return bool(self.missing or self.corrupt or self.doubled) or self.good < self.required


class ScanProgress(msgspec.Struct):
    """The results and the saved progress of a replica scan that began at `revision`.

    * `cursors` has a cursor for each unfinished slice of the chunk ids. The slice None stands for all chunks.
    * `chunks` counts the compared chunks, and `suspects` lists the chunks with a difference. Once that list is full
      (`FAULTS_MAX`), `beyond` counts the chunks that lack replicas, and `crowded_beyond` the crowded chunks.
    * `unregistered` counts the needed replicas that the rows do not list. `added` counts those that a repair added to
      the rows, and `made` the new replicas that it created.
    * `failed` maps the node of each failed disk to the reason.
    """

    revision: int = 0
    disks: DiskStates = []
    cursors: list[tuple[int | None, bytes]] | None = None
    silent: set[str] = set()
    chunks: int = 0
    beyond: int = 0
    crowded_beyond: int = 0
    unregistered: int = 0
    added: int = 0
    made: int = 0
    suspects: list[ChunkKey] = []
    failed: dict[str, str] = {}
    endangered: int = 0
    endangered_places: list[ChunkKey] = []


class ReplicaCheck:
    """Compares all chunk rows with the disks once, and then rechecks the chunks that differed.

    `silent` lists the daemons that did not respond or whose disk is not in use. `scanned` has the other results.
    `awaited` maps the id of each disk that has been missing since a restore to its node.

    If `without` is a disk id, only the chunks of that disk are scanned, and they are searched for on the other disks.
    """

    def __init__(self, admin: Admin, without: bytes | None = None, bookmarks: Bookmarks | None = None) -> None:
        if without is None:
            refuse_on_standby(admin.config.base, "`trilith standby drill` checks its data")
        self._bookmarks = bookmarks or Bookmarks()
        self._admin = admin
        self._meta = admin.meta
        self._timings = admin.config.timings
        self._repair = Repair(admin.meta.client, self._timings)
        self._without = without
        self._disks = {node.disk_id: node for node in admin.nodes.up() if node.disk_id != without}
        self._names: dict[bytes, str] = {}
        self.awaited: dict[bytes, str] = {}
        self.layout = HardwareLayout(())
        self.silent = set(admin.nodes.names_of_daemons_not_up())
        self.scanned = ScanProgress()

    async def read_space(self) -> SpaceInfo:
        """Read the current metadata revision and the registered disks. If no daemon serves a disk, add the disk's node
        to `silent`, the list of unresponsive daemons."""
        found = await self._admin.read_space()
        self.layout = HardwareLayout.from_registered_disks(found, self._admin.nodes)
        self._names = {disk.disk_id: disk.node for disk in found.disks}
        self.silent |= {
            disk.node for disk in found.disks if disk.state != "removed" and disk.disk_id not in self._disks
        }
        return found

    async def scan(self, visit: Callable[[LocatedChunk], object], *, repair: bool, everywhere: bool) -> None:
        """Find the replicas of each chunk, repair the chunk if `repair` is set, and pass it to `visit`.

        With `everywhere`, all disks are searched, not only the disks that a chunk's row lists.
        """
        space = await self._admin.read_space()
        awaited = disks_missing_after_restore(space, self._admin.config)
        self.awaited = {disk.disk_id: disk.node for disk in awaited if self._admin.nodes.node(disk.disk_id) is None}
        query = ListChunks(disks=() if self._without is None else (self._without,))
        scanned, progress = self.scanned, self._admin.progress
        if scanned.cursors is None:
            is_divided = (await self._meta.read(query)).cursor is not None
            scanned.cursors = [(number, b"") for number in range(SLICES)] if is_divided else [(None, b"")]
        progress.start("chunks", space.repair.chunks or None if space.repair and self._without is None else None)
        progress.add(scanned.chunks)
        cursors = dict(scanned.cursors)
        # Listing chunks by disk returns an erasure-coded chunk once for each of its fragments on that disk.
        doubled: set[ChunkKey] = set()

        async def scan_waiting_slices(waiting: Iterator[int | None]) -> None:
            for number in waiting:
                first = msgspec.structs.replace(query, cursor=cursors[number], slice_number=number)
                async for page in self._meta.pages(first, throttled):
                    chunks = self._filter_to_excluded_disk(page.chunks, doubled)
                    for one in await self._locate_and_repair_chunks(chunks, repair=repair, everywhere=everywhere):
                        visit(one)
                    if page.cursor is None:
                        del cursors[number]
                    else:
                        cursors[number] = page.cursor
                    scanned.chunks += len(chunks)
                    scanned.cursors = [*cursors.items()]
                    self._bookmarks.update("replicas", scanned)
                    progress.add(len(page.chunks))

        waiting = iter([*cursors])
        async with open_first_error_nursery() as nursery:
            for _ in range(CONCURRENT_SCANS):
                nursery.start_soon(scan_waiting_slices, waiting)

    def _filter_to_excluded_disk(self, chunks: Sequence[ListedChunk], doubled: set[ChunkKey]) -> Sequence[ListedChunk]:
        """Return the chunks of a page that are on the disk being checked for removal (`without`), and that no earlier
        page contained.

        If no such disk is set, return all chunks.
        """
        if (disk_id := self._without) is None:
            return chunks
        chunks = [chunk for chunk in chunks if disk_id in chunk.holders and chunk.row_id not in doubled]
        doubled.update(one.row_id for one in chunks if sum(disk_id in at for at in one.file_holders) > 1)
        return chunks

    async def _locate_and_repair_chunks(
        self, chunks: Sequence[ListedChunk], *, repair: bool, everywhere: bool
    ) -> list[LocatedChunk]:
        async with throttled():
            there = await self._find_files_on_disks(chunks, everywhere=everywhere)
            located = [LocatedChunk.of(chunk, there) for chunk in chunks]
            # Count replicas that the metadata does not list only for under-replicated files. For other files such
            # replicas are surplus, like those left on a drained disk.
            unknown = [
                (file, file.disks_missing_from_metadata(there))
                for one in located
                for file in one.files
                if file.is_under_replicated
            ]
            self.scanned.unregistered += sum(len(disks) for _, disks in unknown)
            if repair:
                added = await self._repair.register_unlisted_files(unknown, tuple(self._disks.values()))
                self.scanned.added += added
                made = await self._recreate_missing_files(located)
                self.scanned.made += made
        return located

    async def _recreate_missing_files(self, located: Sequence[LocatedChunk]) -> int:
        """Recreate missing replicas and fragments, and return their number.

        A lost chunk is first rebuilt from the valid blocks of its corrupt files, if possible.
        """
        disks, made = tuple(self._disks.values()), 0
        if lost := [one for one in located if one.confirmed_redundancy().state == "lost"]:
            quarantined = await find_quarantined_replicas(disks, self._timings, lambda _disk_id: None)
            for one in lost:
                if quarantined.may_include_chunk(one.chunk):
                    made += await self._repair.salvage_lost_chunk(one, disks)
        absent = frozenset(self.awaited)
        nearly_full = frozenset(node.disk_id for node in self._admin.nodes.status() if node.nearly_full)
        under_replicated = [one for one in located if one.expected_redundancy(absent).lacking]
        return made + await self._repair.restore(under_replicated, disks, absent, nearly_full)

    async def store_under_replicated_count(self, before: SpaceInfo, lacking: int, lost: int) -> None:
        """Store the number of under-replicated chunks in the metadata, where the status and the steward read it.

        Does nothing if the scan left out a part of the cluster. `before` is the `SpaceInfo` from before the scan.
        """
        if self._without is None and not self.silent and (lacking or before.under_replicated is not None):
            with suppress(Refused, Unavailable):  # the commit fails on read-only drives
                await self._meta.commit(RecordUnderReplicated(self.scanned.revision or before.revision, lacking, lost))

    async def run(self, *, repair: bool = False) -> dict[ChunkKey, ChunkFault]:
        """Scan all chunks, and return the differences between the metadata and the disks that persist when rechecked.
        Call `read_space` first."""
        self.scanned = scanned = self._resume_or_start_scan(await self._admin.read_space())
        suspects = scanned.suspects
        failed = {disk_id for disk_id, name in self._names.items() if name in scanned.failed}

        def record_differences(one: LocatedChunk) -> None:
            if failed and one.expected_redundancy(failed).state == "lost" != one.expected_redundancy().state:
                scanned.endangered += 1
                if len(scanned.endangered_places) < ENDANGERED_MAX:
                    scanned.endangered_places.append(one.chunk.row_id)
            if (fault := self._find_chunk_fault(one, {}, {})) is None:
                return
            # Chunks whose only fault is that their replicas share a host or drive may fill only half of the list of
            # suspect chunks, so that they cannot displace lost chunks.
            if len(suspects) < (FAULTS_MAX if fault.is_under_replicated else FAULTS_MAX // 2):
                suspects.append(one.chunk.row_id)
            else:
                scanned.beyond += fault.is_under_replicated
                scanned.crowded_beyond += bool(fault.crowded)

        await self.scan(record_differences, repair=repair, everywhere=repair)
        suspects = sorted(suspects, key=lambda chunk_key: chunk_key[1])
        faults: dict[ChunkKey, ChunkFault] = {}
        for _ in range(RECHECKS if suspects else 0):
            await trio.sleep(SETTLE_S)
            faults = await self.find_chunk_faults(suspects)
            suspects = [*faults]
            if not suspects:
                break
        return faults

    def _resume_or_start_scan(self, space: SpaceInfo) -> ScanProgress:
        """Return the saved progress to resume from, or a new scan state.

        The scan starts over if the disks have changed, or if a daemon that the interrupted scan skipped is back.
        """
        new = ScanProgress(space.revision, disk_states(space), failed=self.failed_disks())
        old = self._bookmarks.load("replicas", ScanProgress)
        is_valid = old is not None and (old.disks, old.failed) == (new.disks, new.failed) and old.silent <= self.silent
        scanned = old if old is not None and is_valid else new
        scanned.silent = self.silent
        return scanned

    def failed_disks(self) -> dict[str, str]:
        """Return the reason for each failed disk whose daemon still responds, by the daemon's name.

        A daemon detects a failure only when it writes, so the failures that this host's supervisor has found are
        included.
        """
        config, statuses = self._admin.config, (node.status for node in self._admin.nodes.status())
        reasons = {
            name: one.failure for one in read_folder_problems(config.unresolved_path(config.run)) for name in one.nodes
        }
        reasons |= {one.name: one.reason or "I/O errors" for one in statuses if one and one.state == "failed"}
        return {node.name: reasons[node.name] for node in self._disks.values() if reasons.get(node.name)}

    async def find_chunk_faults(
        self, chunk_keys: Iterable[ChunkKey], *, thorough: bool = False
    ) -> dict[ChunkKey, ChunkFault]:
        """Search all disks, and return the chunks among `chunk_keys` that are referenced and have a fault.

        A chunk without a good replica is read if one of its replicas may be in quarantine. With `thorough`, such a
        chunk is always read, because replicas may be quarantined or replaced during the search.
        """
        quarantined = await find_quarantined_replicas(
            tuple(self._disks.values()), self._timings, self._record_unresponsive_disk
        )
        faults: dict[ChunkKey, ChunkFault] = {}
        for scheme, chunk_ids in batches_by_scheme(chunk_keys):
            async with throttled():
                chunks = await read_chunk_rows(self._meta, scheme, chunk_ids)
                there = await self._find_files_on_disks(chunks, everywhere=True)
                for chunk in chunks:
                    if (
                        fault := self._find_chunk_fault(LocatedChunk.of(chunk, there), there, quarantined.replicas)
                    ) is None:
                        continue
                    if (
                        fault.lost
                        and (thorough or quarantined.may_include_chunk(chunk))
                        and await self._is_chunk_readable(chunk)
                    ):
                        fault = msgspec.structs.replace(fault, readable=True, lost=False)
                    faults[chunk.row_id] = fault
        return faults

    async def _is_chunk_readable(self, chunk: ListedChunk) -> bool:
        if chunk.fragments:
            silent: set[bytes] = set()
            content = await read_stripe(LocatedChunk.of(chunk, {}), self._disks, self._timings, silent, everywhere=True)
            for disk_id in silent:
                self._record_unresponsive_disk(disk_id)
            return content is not None
        disks = tuple(self._disks.values())
        return await read_chunk(chunk, disks, self._timings, self._record_unresponsive_disk) is not None

    async def unlist_surplus_bad_replicas(self, chunk_keys: Iterable[ChunkKey]) -> None:
        """Remove disks without a good replica from the rows of chunks that have enough replicas on other disks.

        The rows and replicas may have changed since the chunks were examined, so both are read again. A row changes
        only if it still lists all disks that have just confirmed a replica. A corrupt replica is removed only after one
        of the confirmed replicas was verified, because its valid blocks may otherwise be needed.
        """
        quarantined = await find_quarantined_replicas(
            tuple(self._disks.values()), self._timings, self._record_unresponsive_disk
        )
        for scheme, chunk_ids in batches_by_scheme(chunk_keys):
            async with throttled():
                chunks = await read_chunk_rows(self._meta, scheme, chunk_ids)
                there = await self._find_files_on_disks(chunks)
                excess: list[SurplusReplica] = []
                for one in (LocatedChunk.of(chunk, there) for chunk in chunks):
                    for found in one.files if one.confirmed_redundancy().state == "whole" else ():
                        file, good = found.file, tuple(sorted(found.confirmed))
                        lacking = [disk for disk in file.holders if disk not in found.there]
                        sources = [self._disks[disk] for disk in good]
                        if lacking and (
                            not quarantined.may_include_chunk(file) or await self._repair.verify(file, sources)
                        ):
                            excess += [SurplusReplica(file.chunk_id, disk, good) for disk in lacking]
                for batch in batched(excess, IDS_PER_QUERY_MAX, strict=False):
                    await self._meta.commit(DropSurplusReplicas(scheme, batch))

    def _find_chunk_fault(self, one: LocatedChunk, there: FileIdsByDisk, corrupt: FileIdsByDisk) -> ChunkFault | None:
        """Return what is wrong with a chunk's replicas, or None. `there` has the good files of each disk, and `corrupt`
        the corrupt ones."""
        chunk = one.with_current_holders()
        lacking = [(disk, at.file.chunk_id) for at in one.files for disk in at.file.holders if disk not in at.there]
        found = one.expected_redundancy()
        shared, crowded = self.layout.find_shared_hardware(chunk.scheme, *chunk.file_holders) or (None, ())
        if not lacking and found.state == "whole" and not crowded:
            return None
        quarantined = {(disk, name) for disk, name in lacking if name in corrupt.get(disk, ())}
        others = [at.disks_missing_from_metadata(there) for at in one.files]
        anywhere = [at.there | more for at, more in zip(one.files, others, strict=True)]
        return ChunkFault(
            chunk_id=chunk.chunk_id.hex(),
            good=found.good,
            required=chunk.scheme.disks,
            missing=self._node_names(disk for disk, name in lacking if (disk, name) not in quarantined),
            corrupt=self._node_names(disk for disk, _ in quarantined),
            unregistered=self._node_names(disk for more in others for disk in more),
            crowded=crowded,
            shared=shared,
            lost=chunk_redundancy(chunk.scheme, anywhere).state == "lost",
            needed=found.needed,
            doubled=found.good + found.lacking - chunk.scheme.disks if chunk.fragments else 0,
            coded=bool(chunk.fragments),
        )

    async def _find_files_on_disks(
        self, chunks: Sequence[ListedChunk], *, everywhere: bool = False
    ) -> dict[bytes, set[bytes]]:
        """Return, for each disk that responds, which of the chunks it has.

        A disk is queried only for the chunks whose rows list it, unless `everywhere` is set.
        """
        files = [file for chunk in chunks for file in chunk.files]
        wanted = {
            node: [*dict.fromkeys(file.chunk_id for file in files if everywhere or disk_id in file.holders)]
            for disk_id, node in self._disks.items()
        }
        there = await find_replicas(wanted, self._meta.deadline())
        for node, chunk_ids in wanted.items():
            if chunk_ids and node.disk_id not in there:
                self._record_unresponsive_disk(node.disk_id)
        return there

    def _record_unresponsive_disk(self, disk_id: bytes) -> None:
        node = self._disks.pop(disk_id, None)
        if node is not None:
            self.silent.add(node.name)

    def _node_names(self, disks: Iterable[bytes]) -> tuple[str, ...]:
        return tuple(sorted({self._names.get(disk, disk.hex()) for disk in disks}))
