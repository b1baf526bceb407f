"""Removes backup runs, and frees the space that the remaining runs do not need.

Each step leaves all remaining runs intact, and the next removal finishes an interrupted removal. Nothing is freed
unless the chunk list of every remaining run could be read.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, groupby
from typing import NamedTuple

import msgspec

from api.host.backup import blobs
from api.host.backup.catalog import (
    INDEX_ENTRIES,
    INDEX_PACKS,
    ChunkCatalog,
    IndexEntry,
    decode_index_entries,
    group_into_packs,
    pack_name,
)
from api.host.backup.destination import Destination, RunManifest
from api.host.backup.locks import Lock
from api.host.backup.stores import UNFINISHED_FOLDER
from api.host.backup.streams import map_in_threads
from cluster.sorted_records import SortedLookup, SortedRecords

_SPARE_INDEX_FILES = 16


class RunRemovalResult(msgspec.Struct):
    """The result of removing backup runs.

    `removed` lists the deleted runs, and `locked` the runs that the destination refused to delete. `locked_bytes` is
    the size of the unneeded files that it refused to delete.
    """

    removed: list[str] = []
    locked: list[str] = []
    freed_bytes: int = 0
    locked_bytes: int = 0


def runs_to_prune(runs: Iterable[RunManifest], cluster_id: str, keep: int) -> list[str]:
    """Return the names of a cluster's backup runs that are older than its newest `keep` runs.

    The newest intact run is never included.
    """
    own = [run for run in runs if run.metadata.cluster_id == cluster_id]
    intact = [run for run in own if run.is_intact][-1:]
    return [run.name for run in own[:-keep] if run not in intact]


def remove_backup_runs(destination: Destination, names: Collection[str]) -> RunRemovalResult:
    """Remove these backup runs, and the leftovers of interrupted commands. The errors of `Destination` and `Lock`
    propagate."""
    with Lock(destination.store, exclusive=True).held() as lock:
        done = RunRemovalResult()
        for name in names:
            lock.require_still_held()
            (done.removed if destination.store.delete(f"runs/{name}") else done.locked).append(name)
        _SpaceReclaimer(destination, lock, done).run()
        return done


class _Pack(NamedTuple):
    pack_id: bytes
    size: int
    live: list[IndexEntry]

    def live_bytes(self) -> int:
        return sum(entry.end - entry.offset for entry in self.live)


class _SpaceReclaimer:
    def __init__(self, destination: Destination, lock: Lock, done: RunRemovalResult) -> None:
        self._destination = destination
        self._lock = lock
        self._result = done
        self._runs = destination.list_runs()
        self._catalog = ChunkCatalog(destination, writes=True)
        self._lacks_chunks = False
        self._deleted = SortedRecords(destination.scratch)

    def run(self) -> None:
        destination, store = self._destination, self._destination.store
        needed = SortedRecords(destination.scratch)
        # Merge the chunk ids one backup run at a time, so that the scratch files hold each id at most twice.
        for run in self._runs:
            merged = heapq.merge(needed, destination.chunk_ids(run))
            needed = SortedRecords(destination.scratch, (chunk_id for chunk_id, _ in groupby(merged)))
        live, _, missing = self._catalog.select_chunks(needed)
        self._lacks_chunks = bool(missing)
        destination.progress.start("freeing space", None)
        kept = tuple(f"states/{run.name}." for run in self._runs)
        for file in chain(store.files("states"), store.files(UNFINISHED_FOLDER)):
            # Skip tiny unfinished files, which may be lock files that another process is writing.
            if not file.name.startswith(kept) and file.size > blobs.OVERHEAD_BYTES:
                self._record_deletion(file.size, is_deleted=self._delete(file.name))
        # Delete the unreferenced packs first, because a full destination has no space for rewritten packs.
        dead = ([pack] for pack in self._mostly_unreferenced_packs(live) if not pack.live)
        sparse = group_into_packs(
            (pack for pack in self._mostly_unreferenced_packs(live) if pack.live), _Pack.live_bytes
        )
        for groups in (dead, sparse):
            for pack, is_deleted in chain.from_iterable(map_in_threads(self._repack_live_chunks, groups)):
                self._record_deletion(pack.size, is_deleted=is_deleted)
                if is_deleted:
                    self._deleted.add(pack.pack_id)
        self._result.freed_bytes = max(0, self._result.freed_bytes - self._catalog.written_bytes)
        self._compact_index()

    def _mostly_unreferenced_packs(self, live: SortedRecords) -> Iterator[_Pack]:
        """Yield the packs in which less than half of the data is still needed."""
        lookup = SortedLookup(live)
        for pack_id, size, entries in self._catalog.packs():
            if not entries and self._lacks_chunks:  # keep an unreadable pack, which may contain the missing chunks
                continue
            pack = _Pack(pack_id, size, decode_index_entries(lookup.take_records_with_prefix(pack_id)))
            if not pack.live or 2 * pack.live_bytes() < size:
                yield pack

    def _repack_live_chunks(self, packs: list[_Pack]) -> list[tuple[_Pack, bool]]:
        """Copy the needed chunks of `packs` into new packs, and delete the old packs. A pack with a damaged chunk is
        kept."""
        read = [(pack, self._catalog.read_chunks(pack.live) if pack.live else []) for pack in packs]
        intact = [(pack, contents) for pack, contents in read if len(contents) == len(pack.live)]
        chunks = ((one.chunk_id, one.data) for _, contents in intact for one in contents)
        for group in group_into_packs(chunks, lambda chunk: len(chunk[1])):
            self._catalog.write_pack(group)
        return [(pack, self._delete(pack_name(pack.pack_id))) for pack, _ in intact]

    def _compact_index(self) -> None:
        """Rewrite the index if it is damaged, mostly stale, or split over too many files."""
        catalog, entries, packs = self._catalog, 0, 0
        for some in self._entries_of_remaining_packs():
            entries, packs = entries + len(some), packs + 1
        files_max = 2 * (entries // INDEX_ENTRIES + packs // INDEX_PACKS) + _SPARE_INDEX_FILES
        is_due = catalog.damaged or catalog.indexed > 2 * entries or len(catalog.index_files) > files_max
        # Do not rewrite the backup's index under Object Lock: the old index files could not be deleted, so each removal
        # of a backup run would add another full index.
        if is_due and not self._result.locked and not self._result.locked_bytes:
            for some in self._entries_of_remaining_packs():
                catalog.add_to_index(some)
            catalog.write_index()
            for name in catalog.index_files:
                self._delete(name)
        catalog.write_index()

    def _entries_of_remaining_packs(self) -> Iterator[list[IndexEntry]]:
        deleted = SortedLookup(self._deleted)
        return (
            entries for pack_id, _, entries in self._catalog.packs() if not deleted.take_records_with_prefix(pack_id)
        )

    def _delete(self, name: str) -> bool:
        self._lock.require_still_held()
        return self._destination.store.delete(name)

    def _record_deletion(self, size: int, *, is_deleted: bool) -> None:
        self._destination.progress.add(size)
        if is_deleted:
            self._result.freed_bytes += size
        else:
            self._result.locked_bytes += size
