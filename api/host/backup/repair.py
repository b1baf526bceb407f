"""What a run does for the earlier runs: it reads back a share of their files, and repairs the damage.

* Each pack and each run has a place on a ring, by the hash of its name. A run reads on from where the last one stopped.
* A run also reads the files that a verdict names, and the files that the last run could not repair.
* A damaged chunk counts as missing, so the run sends it again if the cluster has it.
* The manifest and the ids of a run are made again from its metadata. What cannot be repaired is noted in the manifest.
"""

import secrets
import zlib
from contextlib import suppress
from itertools import count

import msgspec
from msgspec.structs import replace

from api.host.backup.catalog import Catalog, pack_name
from api.host.backup.destination import Destination, Loss, Run
from api.host.backup.saved import loss_of, open_rows, referenced
from api.host.backup.streams import SortedRecords
from cluster.errors import UNDECODABLE, Corrupt, Refused, suppress_refused
from cluster.limits import MIB
from metaraft.backup.backup_file import read_manifest

TURN_MS = 30 * 86_400_000
"""Runs at equal intervals read each file within this time."""

SHARE_BYTES_MIN = 64 * MIB
"""Each run reads about this much at least, and so all of a small backup."""

_RING = 1 << 32
_SETTLED = ".settled"
"""The suffix of an empty file that ends a verdict which the store refuses to delete."""

_NAMES_MAX = 10_000
"""Damaged files in one list. After a full list, the next run reads everything."""


def store_verdict(destination: Destination) -> None:
    """Name the damaged files to the next run."""
    names = sorted(destination.damaged)[:_NAMES_MAX]
    destination.write(f"verdicts/{secrets.token_hex(12)}", msgspec.json.encode(names))


class Mending:
    """The state of a destination before a run. `suspects` has the files that are known to be damaged."""

    def __init__(self, destination: Destination) -> None:
        self._destination = destination
        self.unreadable: dict[str, Corrupt | Refused] = {}
        self.runs = destination.runs(self.unreadable)
        self._known = {*self.runs[-1].damaged_files} if self.runs else set()
        self.suspects = {*self._known}
        self.verdicts = self._list_verdicts()
        self._start = self.runs[-1].read_up_to if self.runs else 0
        self._length = 0
        for name in self.verdicts:
            try:
                self.suspects.update(msgspec.json.decode(destination.read(name), type=list[str]))
            except (Corrupt, Refused, *UNDECODABLE):
                self._length = _RING

    def read_packs(self, catalog: Catalog, now_ms: int, *, everything: bool) -> None:
        """Read this run's share of the packs. The catalog then lacks the damaged chunks."""
        stored_bytes = sum(size for _, size, _ in catalog.packs()) + sum(run.metadata.size for run in self.runs)
        interval_ms = abs(now_ms - self.runs[-1].metadata.state_time_ms) if self.runs else 0
        shares = min(TURN_MS // max(1, interval_ms), stored_bytes // SHARE_BYTES_MIN)
        if everything or len(self.suspects) >= _NAMES_MAX:
            shares = 1
        self._length = self._length or -(-_RING // max(1, shares))
        catalog.find_damaged(catalog.select_packs(self._is_due), skips_archived=not everything)
        if self._destination.lacks_key and self._length < _RING:  # any pack may be under that key
            self.read_packs(catalog, now_ms, everything=True)

    def mend(self, catalog: Catalog, new: Run) -> Run:
        """Repair all files but the packs, after the chunks of the `new` run were sent. Returns its complete
        manifest."""
        destination = self._destination
        for name in () if destination.lacks_key else catalog.damaged:  # another index file has their entries by now
            destination.write(name, b"")
        has_news = bool(self.verdicts or destination.damaged.keys() - self._known)
        for name, error in self.unreadable.items():
            if isinstance(error, Corrupt):
                self._rebuild(name, catalog, error)
        named = {name.partition("/")[2].partition(".")[0] for name in self.suspects}
        for number, run in enumerate(self.runs):
            is_due = not run.is_whole or run.name in named or self._is_due(run.name)
            with suppress_refused("NoClusterKey", "InvalidObjectState"):  # a lifecycle rule may have archived the files
                if (is_due or has_news) and (found := self._examine(run, catalog, reads_metadata=is_due)) != run:
                    destination.write_run(found)
                    self.runs[number] = found
        packs = {*map(pack_name, catalog.damaged_packs())}
        left = packs | {name for name in destination.damaged if not name.startswith(("packs/", "verdicts/"))}
        left -= destination.rewritten
        return replace(
            new,
            read_up_to=(self._start + self._length) % _RING,
            mended_files=len(destination.damaged.keys() - left),
            damaged_files=tuple(sorted(left)[:_NAMES_MAX]),
        )

    def settle(self) -> None:
        """Delete the verdicts, after the new manifest is written. Raises Corrupt (BackupDamaged) for a later one."""
        for name in self.verdicts:
            if not self._destination.store.delete(name, or_hide=True):
                self._destination.store.write(name + _SETTLED, [])
        if self._list_verdicts():
            raise Corrupt("BackupDamaged", "another command has found damage during this run; the next run mends it")

    def _list_verdicts(self) -> list[str]:
        sizes = {file.name: file.size for file in self._destination.store.files("verdicts")}
        return sorted(name for name, size in sizes.items() if size and name + _SETTLED not in sizes)

    def _is_due(self, name: str) -> bool:
        return name in self.suspects or (zlib.crc32(name.encode()) - self._start) % _RING < self._length

    def _examine(self, run: Run, catalog: Catalog, *, reads_metadata: bool) -> Run:
        """The manifest with what the run lacks now."""
        destination, missing = self._destination, None
        with suppress(Corrupt):
            missing = catalog.select(destination.chunk_ids(run)).missing
        try:
            if missing is None or run.damage or sum(1 for _ in missing) != run.lost.chunks:
                destination.fetch_metadata(run, destination.scratch / "metadata")
                return self._described(run, catalog, None if run.damage else missing)
            for _ in destination.read_parts(f"{run.name}.metadata", run.metadata_parts if reads_metadata else 0):
                pass
        except Corrupt as error:
            # Ids that are gone for good would keep each removal from freeing anything.
            has_ids = missing is not None or _may_pass(error)
            return replace(run, damage=error.message, id_parts=run.id_parts if has_ids else 0)
        return run

    def _described(self, run: Run, catalog: Catalog, missing: SortedRecords | None) -> Run:
        """The manifest of the run whose metadata was fetched. Its ids are written again unless `missing` is known."""
        destination = self._destination
        with open_rows(destination.scratch / "metadata", destination.advance) as rows:
            if missing is None:
                parts = destination.write_chunk_ids(run.name, (chunk_id for chunk_id, _ in referenced(rows)))
                chunks, size = sum(1 for _ in referenced(rows)), sum(size for _, size in referenced(rows))
                run = replace(run, id_parts=len(parts), chunks=chunks, content_bytes=size)
                missing = catalog.select(chunk_id for chunk_id, _ in referenced(rows)).missing
            return replace(run, damage="", lost=loss_of(rows, missing, destination.scratch))

    def _rebuild(self, name: str, catalog: Catalog, cause: Corrupt) -> None:
        """Make a manifest again. If the metadata is damaged too, nothing can read the run, and it is removed."""
        destination, file = self._destination, self._destination.scratch / "metadata"
        listed = {one.name for one in destination.store.files("states")}
        parts = next(number for number in count() if f"states/{name}.metadata.{number}" not in listed)
        try:
            with file.open("wb") as opened:
                opened.writelines(destination.read_parts(f"{name}.metadata", parts))
            manifest = read_manifest(file)
        except (Corrupt, Refused) as error:
            is_lost = isinstance(error, Corrupt) or error.code == "NotASnapshot"
            if is_lost and not _may_pass(cause) and not _may_pass(error):
                destination.store.delete(f"runs/{name}", or_hide=True)
            return
        run = Run(
            name=name,
            metadata=manifest,
            metadata_parts=parts,
            id_parts=0,
            chunks=0,
            content_bytes=0,
            sent_chunks=0,
            sent_bytes=0,
            cluster_keys=tuple(one.hex() for one in destination.keys),
            lost=Loss(),
        )
        destination.write_run(run := self._described(run, catalog, None))
        self.runs.insert(0, run)


def _may_pass(error: Corrupt | Refused) -> bool:
    """Whether the store has failed to read a file, which may be intact."""
    return "unread" in (error.detail or {})
