"""Scrubs a backup: each run reads back a share of the files of earlier runs, and repairs any damage.

* Each pack and each run has a position on a hash ring, given by the CRC-32 of its name. A run continues reading where
  the last run stopped.
* A run also reads the files that the last run could not repair, and the files listed in a **verdict**: a damage report
  that another command has stored in the destination.
* A damaged chunk counts as missing, so the run uploads it again if the cluster still has it.
* The manifest and the chunk list of a run can be rebuilt from its metadata. Damage that cannot be repaired is recorded
  in the manifest.
"""

import secrets
import zlib
from contextlib import suppress
from itertools import count

import msgspec
from msgspec.structs import replace

from api.host.backup.catalog import ChunkCatalog, pack_name
from api.host.backup.destination import Destination, LostContent, RunManifest
from api.host.backup.metadata_rows import find_lost_objects, open_backup_rows, referenced_chunks
from cluster.errors import UNDECODABLE, Corrupt, Refused, suppress_refused
from cluster.limits import MIB
from cluster.sorted_records import SortedRecords
from metaraft.backup.backup_file import read_manifest

SCRUB_PERIOD_MS = 30 * 86_400_000
"""The time within which every file of a backup is read back once, if the runs happen at regular intervals."""

SCRUB_BYTES_MIN = 64 * MIB
"""The approximate minimum number of bytes of existing backup files that each backup run reads back and verifies. A
small backup is therefore verified in full by every run."""

_RING_SIZE = 1 << 32
_HANDLED_SUFFIX = ".settled"
"""The suffix of an empty marker file that marks a damage report as handled, if the store refuses to delete the
report."""

_DAMAGED_FILES_MAX = 10_000
"""The maximum number of damaged files in one damage report. If a report reaches this limit, the next backup run reads
back all files."""


def store_damage_report(destination: Destination) -> None:
    """Store a list of the damaged files in the destination, so that the next backup run repairs them."""
    names = sorted(destination.damaged)[:_DAMAGED_FILES_MAX]
    destination.write(f"verdicts/{secrets.token_hex(12)}", msgspec.json.encode(names))


class BackupScrubber:
    """Reads back and repairs the files of earlier backup runs during a new run.

    `suspects` lists the files that are already known to be damaged.
    """

    def __init__(self, destination: Destination) -> None:
        self._destination = destination
        self.unreadable: dict[str, Corrupt | Refused] = {}
        self.runs = destination.list_runs(self.unreadable)
        self._known = {*self.runs[-1].damaged_files} if self.runs else set()
        self.suspects = {*self._known}
        self.damage_reports = self._list_damage_reports()
        self._start = self.runs[-1].read_up_to if self.runs else 0
        self._length = 0
        for name in self.damage_reports:
            try:
                self.suspects.update(msgspec.json.decode(destination.read(name), type=list[str]))
            except (Corrupt, Refused, *UNDECODABLE):
                self._length = _RING_SIZE

    def scrub_packs(self, catalog: ChunkCatalog, now_ms: int, *, everything: bool) -> None:
        """Read back and verify the packs that are due for scrubbing in this backup run. Afterwards, `catalog` reports
        the damaged chunks as missing."""
        stored_bytes = sum(size for _, size, _ in catalog.packs()) + sum(run.metadata.size for run in self.runs)
        interval_ms = abs(now_ms - self.runs[-1].metadata.date_ms) if self.runs else 0
        shares = min(SCRUB_PERIOD_MS // max(1, interval_ms), stored_bytes // SCRUB_BYTES_MIN)
        if everything or len(self.suspects) >= _DAMAGED_FILES_MAX:
            shares = 1
        self._length = self._length or -(-_RING_SIZE // max(1, shares))
        catalog.find_damaged_chunks(
            catalog.select_chunks_in_packs(self._is_due_for_scrub), skips_archived=not everything
        )
        # A cluster key that is unknown here may be needed by any other pack (file of backed-up chunks) too.
        if self._destination.lacks_key and self._length < _RING_SIZE:
            self.scrub_packs(catalog, now_ms, everything=True)

    def repair_earlier_runs(self, catalog: ChunkCatalog, new: RunManifest) -> RunManifest:
        """Repair all files except the packs, after the chunks of the `new` run have been uploaded.

        Returns the manifest of the new run, with the results of the repair added.
        """
        destination = self._destination
        # Replace the damaged index files with empty ones. Their entries have already been written to another index
        # file.
        for name in () if destination.lacks_key else catalog.damaged:
            destination.write(name, b"")
        has_news = bool(self.damage_reports or destination.damaged.keys() - self._known)
        for name, error in self.unreadable.items():
            if isinstance(error, Corrupt):
                self._rebuild_manifest(name, catalog, error)
        named = {name.partition("/")[2].partition(".")[0] for name in self.suspects}
        for number, run in enumerate(self.runs):
            is_due = not run.is_intact or run.name in named or self._is_due_for_scrub(run.name)
            # A lifecycle rule of the backup bucket may have moved the files to an archive storage class.
            with suppress_refused("NoClusterKey", "InvalidObjectState"):
                if (is_due or has_news) and (
                    found := self._recheck_earlier_run(run, catalog, reads_metadata=is_due)
                ) != run:
                    destination.write_run_manifest(found)
                    self.runs[number] = found
        packs = {*map(pack_name, catalog.damaged_packs())}
        left = packs | {name for name in destination.damaged if not name.startswith(("packs/", "verdicts/"))}
        left -= destination.rewritten
        return replace(
            new,
            read_up_to=(self._start + self._length) % _RING_SIZE,
            mended_files=len(destination.damaged.keys() - left),
            damaged_files=tuple(sorted(left)[:_DAMAGED_FILES_MAX]),
        )

    def delete_handled_reports(self) -> None:
        """Delete the damage reports that this run has handled. Call this after the new manifest is written.

        Raises Corrupt (BackupDamaged) if another command has stored a new report in the meantime.
        """
        for name in self.damage_reports:
            if not self._destination.store.delete(name, or_hide=True):
                self._destination.store.write(name + _HANDLED_SUFFIX, [])
        if self._list_damage_reports():
            raise Corrupt(
                "BackupDamaged",
                "another command found damage in the backup during this run; the next backup run repairs it",
            )

    def _list_damage_reports(self) -> list[str]:
        sizes = {file.name: file.size for file in self._destination.store.files("verdicts")}
        return sorted(name for name, size in sizes.items() if size and name + _HANDLED_SUFFIX not in sizes)

    def _is_due_for_scrub(self, name: str) -> bool:
        return name in self.suspects or (zlib.crc32(name.encode()) - self._start) % _RING_SIZE < self._length

    def _recheck_earlier_run(self, run: RunManifest, catalog: ChunkCatalog, *, reads_metadata: bool) -> RunManifest:
        """Check an earlier run, and return its manifest updated with the chunks and files that are now missing."""
        destination, missing = self._destination, None
        with suppress(Corrupt):
            missing = catalog.select_chunks(destination.chunk_ids(run)).missing
        try:
            if missing is None or run.damage or sum(1 for _ in missing) != run.lost.chunks:
                destination.fetch_metadata(run, destination.scratch / "metadata")
                return self._recompute_manifest(run, catalog, None if run.damage else missing)
            for _ in destination.read_parts(f"{run.name}.metadata", run.metadata_parts if reads_metadata else 0):
                pass
        except Corrupt as error:
            # If a run's list of chunk ids is permanently lost, drop it from the run's manifest. Otherwise no later
            # removal of backup runs could free space, because that needs the chunk list of every remaining run.
            has_ids = missing is not None or _may_be_transient_read_error(error)
            return replace(run, damage=error.message, id_parts=run.id_parts if has_ids else 0)
        return run

    def _recompute_manifest(
        self, run: RunManifest, catalog: ChunkCatalog, missing: SortedRecords | None
    ) -> RunManifest:
        """Return a run's manifest, recomputed from its downloaded metadata.

        If `missing` is None, the run's chunk list is written again too.
        """
        destination = self._destination
        with open_backup_rows(destination.scratch / "metadata", destination.count_progress) as rows:
            if missing is None:
                parts = destination.write_chunk_ids(run.name, (chunk_id for chunk_id, _ in referenced_chunks(rows)))
                chunks, size = sum(1 for _ in referenced_chunks(rows)), sum(size for _, size in referenced_chunks(rows))
                run = replace(run, id_parts=len(parts), chunks=chunks, content_bytes=size)
                missing = catalog.select_chunks(chunk_id for chunk_id, _ in referenced_chunks(rows)).missing
            return replace(run, damage="", lost=find_lost_objects(rows, missing, destination.scratch))

    def _rebuild_manifest(self, name: str, catalog: ChunkCatalog, cause: Corrupt) -> None:
        """Rebuild a damaged manifest from the run's metadata. If the metadata is damaged too, the run is unusable and
        is removed."""
        destination, file = self._destination, self._destination.scratch / "metadata"
        listed = {one.name for one in destination.store.files("states")}
        parts = next(number for number in count() if f"states/{name}.metadata.{number}" not in listed)
        try:
            with file.open("wb") as opened:
                opened.writelines(destination.read_parts(f"{name}.metadata", parts))
            manifest = read_manifest(file)
        except (Corrupt, Refused) as error:
            is_lost = isinstance(error, Corrupt) or error.code == "NotASnapshot"
            if is_lost and not _may_be_transient_read_error(cause) and not _may_be_transient_read_error(error):
                destination.store.delete(f"runs/{name}", or_hide=True)
            return
        run = RunManifest(
            name=name,
            metadata=manifest,
            metadata_parts=parts,
            id_parts=0,
            chunks=0,
            content_bytes=0,
            sent_chunks=0,
            sent_bytes=0,
            cluster_keys=tuple(one.hex() for one in destination.keys),
            lost=LostContent(),
        )
        destination.write_run_manifest(run := self._recompute_manifest(run, catalog, None))
        self.runs.insert(0, run)


def _may_be_transient_read_error(error: Corrupt | Refused) -> bool:
    """Return whether the store merely failed to read a file, so that the file may still be intact."""
    return "unread" in (error.detail or {})
