"""The packed chunks of one disk.

A **pack** is a file of up to 256 MiB to which small chunks are appended, at about 1 % of additional space. Packs are
local to a disk: chunk ids, placement and garbage collection do not depend on them. These files are in `packs/`:

    NUMBER-SALT.pack    a record for each chunk; if it is lost, repair replaces its replicas
    NUMBER-SALT.index   the offset of each record in a closed pack; if it is lost, the pack is scanned
    NUMBER-SALT.log     a **mark** for each deleted, replaced or corrupt record; if it is lost, they become orphans
    table               the location of every packed chunk; if it is lost, all indexes and logs are read

A delete appends a mark, and the record stays in the trash for `timings.trash_s`. It has then **expired**, and
`chunkd.store.compaction` frees its space. A chunk's id is enough to verify its bytes, so damage to a header or to the
block hashes loses no data.

Rules:
* Until the table is loaded, no chunk is reported as missing. Calls that need the entire table wait for a short time,
  and then raise Unavailable (Loading). Puts, and reads of the chunks in the saved table, are served from the start. So
  the time of a start does not grow with the number of chunks.
* After each read, a reader checks that the table still has the record. So compaction never waits for readers.
* A corrupt record stays where it is until its chunk is stored again or deleted. For a packed chunk, that is what
  quarantine means.

The caller prevents concurrent puts, deletions and verifications of one chunk.

The table alone is no proof that a chunk exists, because a file may have been lost. So the daemon checks the size of the
pack before it confirms a chunk, and the sizes of all packs every minute.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from chunkd.protocol.chunk_format import chunk_mismatch_reason
from chunkd.protocol.messages import Verdict
from chunkd.store.health import OUT_OF_RESOURCES
from chunkd.store.pack_folder import PackFolder
from chunkd.store.pack_format import (
    HDD_PACKED_BYTES_MAX,
    PACKED_BYTES_MAX,
    RECORD_HEADER_BYTES,
    PackId,
    PackLogEntryKind,
    Record,
    is_record_intact,
    verified_record_content,
)
from chunkd.store.pack_loader import PackLoader
from chunkd.store.pack_reader import PackFile, pack_ids
from chunkd.store.pack_writer import ChunkToPack, PackWriter
from chunkd.store.reader import LargePackedChunk, PackedChunk
from chunkd.store.saved_table import SavedPackTable, save_pack_table
from chunkd.store.seen_revisions import ChunkName
from cluster.errors import Corrupt, Refused, Unavailable

LOADING_WAIT_S = 5.0
"""For this long after startup, calls wait for the pack table to load. A longer wait would occupy all threads."""

SAVE_CHANGES_MIN = 10_000
SAVE_SHARE = 1 / 16
"""The pack table is saved once this fraction of its entries has changed, and at least `SAVE_CHANGES_MIN`."""


class Packs:
    """Stores and reads the small chunks of one disk in pack files.

    All methods are thread-safe, and most of them block. Only the first write of a pack changes the disk's format.
    """

    def __init__(
        self, folder: PackFolder, on_lost: Callable[[ChunkName], None], is_on_hard_drive: Callable[[], bool]
    ) -> None:
        """List the packs, and read the summary of the saved pack table. Raises OSError."""
        self.folder = folder
        self.table = folder.table
        self._disk = folder.disk
        self._layout = folder.layout
        self._is_on_hard_drive = is_on_hard_drive
        saved = SavedPackTable(self._disk, self._layout)
        self.table.packs = {pack.id.number: pack for pack in saved.summary.packs}
        self.table.unlogged = {pack.id.number for pack in saved.summary.packs if pack.unlogged}
        numbers = [*self.table.packs, *(pack.number for pack in pack_ids(self._disk, self._layout))]
        self.writer = PackWriter(folder, max(numbers, default=0))
        self.loader = PackLoader(folder, self.writer, on_lost)
        self._saved = saved if numbers else None
        self._saved_steps = self.loader.load_saved_table(saved)
        self._loaded = threading.Event()
        self._wait_until = time.monotonic() + LOADING_WAIT_S

    @property
    def is_loaded(self) -> bool:
        """Whether all packs have been loaded into the in-memory pack table."""
        return self._saved is None

    def load(self) -> Iterator[None]:
        """Load the pack table, yielding after each step. May be repeated if it raises OSError."""
        if self._saved is not None:
            yield from self._saved_steps
            yield from self.loader.load_changes_since_table_save(self._saved)
            self._saved = None
            self._loaded.set()

    @property
    def is_pack_table_save_due(self) -> bool:
        """Whether the saved pack table lacks so many changes that the next start would be slow."""
        has_changed = self.table.changes >= max(SAVE_CHANGES_MIN, self.table.count * SAVE_SHARE)
        return has_changed and self.is_loaded and self.folder.health.state == "ok"

    def require_pack_table_loaded(self) -> None:
        """Wait briefly for the pack table to load. Raises Unavailable (Loading) if it is still not loaded."""
        if not self.is_loaded and not self._loaded.wait(self._wait_until - time.monotonic()):
            raise Unavailable(
                "Loading", "the chunk daemon is starting and still loading its chunk index", retry_after_s=1.0
            )

    def should_pack_chunk(self, name: ChunkName, length: int, *, is_in_memory: bool = True) -> bool:
        """Return whether a put stores this chunk in a pack.

        A large chunk that arrives in pieces gets a file, because collecting it would take memory. A chunk that has a
        record always goes to a pack, because only a new record replaces a corrupt one.
        """
        if length <= PACKED_BYTES_MAX:
            return True
        if length > HDD_PACKED_BYTES_MAX:
            return False
        return (is_in_memory and self._is_on_hard_drive()) or self.table.find(name) is not None

    # ---- reading

    def location_of(self, name: ChunkName) -> tuple[int, bytes, int] | None:
        """Return the `Place` of a packed chunk, or None if it is unknown."""
        if (record := self.table.find(name)) is None or (pack := self.table.packs.get(record.pack)) is None:
            return None
        return pack.id.number, pack.id.salt, record.end - record.length

    def open_nowait(self, name: ChunkName) -> PackedChunk | None:
        """Return a small packed chunk if it is in the page cache, and otherwise None."""
        if (record := self.table.find(name)) is None or name in self.table.corrupt or not self.is_loaded:
            return None
        if record.length > PACKED_BYTES_MAX:
            return None
        data = memoryview(bytearray(record.size))
        with suppress(OSError, Corrupt):
            if self._disk.needs_drive_to_open(path := self._layout.pack_path(pack := self._pack_id(record))):
                return None
            with PackFile(self._disk, path) as file:
                if self._disk.read_nowait(file.fd, data, record.offset) == len(data) and self.table.has_record(record):
                    return PackedChunk(pack, record, data)
        return None

    def open_chunk_while_table_loads(self, name: ChunkName) -> PackedChunk | None:
        """Read a chunk before the pack table has finished loading. Return None unless its location is already known and
        its record is intact."""
        saved = self._saved
        if record := self.table.find(name) or (saved.find(name) if saved else None):
            with suppress(OSError), PackFile(self._disk, self._layout.pack_path(pack := self._pack_id(record))) as file:
                if is_record_intact(pack, record, data := file.read(record.offset, record.size)):
                    return PackedChunk(pack, record, data)
        return None

    def open(self, name: ChunkName) -> PackedChunk | LargePackedChunk | None:
        """Open a packed chunk, even if it is quarantined. Return None if it is not in a pack.

        Raises Corrupt (BadHeader) and Unavailable (Loading, Overloaded).
        """
        if (record := self.table.find(name)) and record.length > PACKED_BYTES_MAX:
            content_at = record.size - record.length
            found = self._read_record(name, RECORD_HEADER_BYTES, content_at, reads_ahead=True)
            if found and chunk_mismatch_reason(name[1], record.length, hashes := bytes(found[2])) is None:
                return LargePackedChunk(name[1], record.length, hashes, partial(self._read_content, name, content_at))
        found = self._read_record(name)
        return None if found is None else PackedChunk(*found)

    def _read_content(self, name: ChunkName, content_at: int, start: int, stop: int) -> memoryview:
        if (found := self._read_record(name, content_at + start, content_at + stop)) is None:
            raise Refused("NoSuchChunk", f"chunk {name[1].hex()} was deleted while it was being read")
        return found[2]

    def verify(self, name: ChunkName, *, repair: bool = False) -> Verdict:
        """Verify a chunk's record, bypassing the page cache, and return `good`, `bad` or `missing`.

        With `repair`, a record whose content is valid but whose header or hash list is damaged counts as good, and is
        rewritten if the disk accepts writes. Raises Unavailable (Loading, Overloaded).
        """
        while found := self._read_record(name, direct=True):
            is_good = is_record_intact(*found)
            # After a transient read error, the pack's log may mark an intact record as corrupt, and that mark is
            # permanent. So the chunk can leave quarantine only by being written as a new record.
            needs_record = name in self.table.corrupt if is_good else repair
            if needs_record and (content := verified_record_content(*found[1:])):
                self.folder.health.errors += not is_good
                is_good = True
                with suppress(Unavailable):
                    self.append([ChunkToPack(name, *content)])
                    self.folder.flush_deletion_logs()
                    return "good"
            if is_good and name not in self.table.corrupt:
                if self.table.has_record(found[1]):
                    return "good"
            elif self.quarantine(found[1]):
                self.folder.flush_deletion_logs()
                return "bad"
        return "missing"

    def quarantine(self, record: Record) -> bool:
        """Mark a record as corrupt. Return False if the record is not in the pack table any more."""
        with self.table.guard:
            if not self.table.has_record(record):
                return False
            if record.name not in self.table.corrupt:
                self.table.mark(record, PackLogEntryKind.CORRUPT)
                self.folder.health.errors += 1
            return True

    def _read_record(
        self,
        name: ChunkName,
        start: int = 0,
        stop: int | None = None,
        *,
        direct: bool = False,
        reads_ahead: bool = False,
    ) -> tuple[PackId, Record, memoryview] | None:
        """Read the bytes [start, stop) of a chunk's record, by default all of them. With `reads_ahead`, the same seek
        brings the rest of the record into the page cache."""
        self.require_pack_table_loaded()
        while True:
            with self.table.guard:
                if (record := self.table.find(name)) is None:
                    return None
                pack = self._pack_id(record)
            data, length = memoryview(b""), (stop or record.size) - start
            try:
                with PackFile(self._disk, self._layout.pack_path(pack), direct=direct) as file:
                    if reads_ahead:
                        self._disk.read_ahead(file.fd, record.offset, record.size)
                    data = file.read(record.offset + start, length)
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:  # a lack of resources does not mean that the replica is corrupt
                    raise self.folder.health.classify_error(error, f"reading chunk {name[1].hex()}") from error
            if len(data) < length:
                self.loader.refresh_if_packs_changed([record.pack])
            if self.table.has_record(record):
                return pack, record, data

    def _pack_id(self, record: Record) -> PackId:
        if (pack := self.table.packs.get(record.pack)) is None:
            raise FileNotFoundError(f"pack file {record.pack} has been removed")
        return pack.id

    # ---- listing

    def has_records(self, names: Sequence[ChunkName]) -> list[bool]:
        """Return for each chunk whether it has a record that is not quarantined. Raises Unavailable (Loading) and
        OSError."""
        self.require_pack_table_loaded()
        records = [self.table.find(name) for name in names]
        if self.loader.refresh_if_packs_changed({record.pack for record in records if record}):
            records = [self.table.find(name) for name in names]
        return [record is not None and record.name not in self.table.corrupt for record in records]

    def list_page(self, space: int, after: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` ids of packed chunks greater than `after`, in order. Raises Unavailable (Loading) and
        OSError."""
        self.require_pack_table_loaded()
        if not after:
            self.loader.refresh()
        return self.table.list_page(space, after, limit)

    def next_records_to_scrub(self, number: int | None, offset: int) -> list[Record]:
        """Return the next records to scrub: those after `offset` in pack `number`, or else those of the next older pack
        that has any.

        If `number` is None, start with the newest pack. Raises the same errors as `list_page`.
        """
        self.require_pack_table_loaded()
        for one in sorted((one for one in self.table.packs.copy() if number is None or one <= number), reverse=True):
            after = offset if one == number else -1
            if records := [
                record
                for record in self._records_of_pack(one)
                if record.offset > after and self.table.has_record(record)
            ]:
                return records
        return []

    def scrub_progress_at(self, number: int, offset: int) -> float:
        """Return the fraction of all pack bytes that `next_records_to_scrub` has passed when it reaches this pack and
        offset."""
        sizes = {one: pack.size for one, pack in self.table.packs.copy().items()}
        passed = min(offset, sizes.get(number, 0)) + sum(size for one, size in sizes.items() if one > number)
        return passed / max(1, sum(sizes.values()))

    def _records_of_pack(self, number: int) -> list[Record]:
        with self.folder.change_lock:
            if (pack := self.table.packs.get(number)) is None:
                return []
            try:
                records = self.writer.open_pack_records(pack)
                return self.loader.load_pack(pack)[0].records if records is None else records
            except OSError:
                return sorted(self.table.records_in_packs({number}))

    def stat(self, name: ChunkName) -> tuple[int, float] | None:
        """Return the size of a chunk's record and its pack's modification time, or None if the chunk is missing or
        quarantined. Raises Unavailable (Loading) and OSError."""
        self.require_pack_table_loaded()
        with suppress(FileNotFoundError):
            if (record := self.table.find(name)) and name not in self.table.corrupt:
                return record.size, self._layout.pack_path(self._pack_id(record)).stat().st_mtime
        return None

    def locate(self, name: ChunkName) -> tuple[Path, int] | None:
        """Return the pack file that has a chunk's record, even a quarantined one, and the offset of the chunk's first
        byte in that file. Return None if the chunk is not in a pack."""
        with self.table.guard:
            if (record := self.table.find(name)) is None:
                return None
            return self._layout.pack_path(self._pack_id(record)), record.end - record.length

    # ---- writing and deleting

    def append(self, chunks: Sequence[ChunkToPack]) -> None:
        """Store chunks durably, replacing any corrupt records of them. Raises Unavailable if the write fails."""
        replaces = any(chunk.name in self.table.corrupt for chunk in chunks)
        self.writer.append(chunks)
        if replaces and self.is_loaded:
            self.folder.flush_deletion_logs()

    def delete(self, names: Sequence[ChunkName], *, erase: bool) -> set[ChunkName]:
        """Move packed chunks to the trash, or with `erase` let them expire immediately. Return the chunks that had a
        record in a pack.

        Raises Unavailable (Loading).
        """
        self.require_pack_table_loaded()
        fate = PackLogEntryKind.DROPPED if erase or not self.table.trash_s else PackLogEntryKind.TRASHED
        deleted = set()
        with self.folder.change_lock:
            for record in filter(None, map(self.table.find, names)):
                self.table.mark(record, fate)
                deleted.add(record.name)
            self.folder.flush_deletion_logs()
        return deleted

    def run_maintenance(self, *, has_free_space: bool) -> None:
        """Detect changed packs, and write the pending entries to the packs' deletion logs. Also save the pack table if
        that is due and the disk has enough free space.

        Raises OSError.
        """
        if not self.is_loaded:
            return
        folder, table = self.folder, self.table
        with folder.change_lock:
            self.loader.refresh()
            folder.flush_deletion_logs()
            if self.is_pack_table_save_due and has_free_space:
                table.changes = 0
                with (
                    folder.ignoring_write_errors("saving the index of packed chunks"),
                    folder.capacity.tracking_size_change(self._layout.table),
                ):
                    # Sync the packs' logs first, so that no later entry is written below the log length that the saved
                    # pack table records.
                    self._disk.sync_filesystem(self._layout.root)
                    save_pack_table(self._disk, self._layout, table)

    def close(self) -> None:
        """Close the open pack, and write the pending entries to the packs' deletion logs."""
        self.writer.close(self.writer.open_pack)
        if self.is_loaded:
            self.folder.flush_deletion_logs()
