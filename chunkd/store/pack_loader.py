"""Synchronizes the pack table with the packs on the disk: at startup, and when another program has changed a pack.

Missing or deleted records are removed from the table before any record is added. Otherwise they could displace the only
usable record of their chunk.

If the disk's folder was copied while in use, its files may date from different times. So a record that was dropped in
favor of a copy in another pack is restored at startup, if that other pack is missing or too short.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from chunkd.store.capacity import file_size
from chunkd.store.health import OUT_OF_RESOURCES
from chunkd.store.pack_folder import PackFolder
from chunkd.store.pack_format import PackLogEntry, PackLogEntryKind, Record, encode_entry, verified_record_content
from chunkd.store.pack_reader import PackContents, PackFile, pack_ids, read_pack_contents
from chunkd.store.pack_table import Pack
from chunkd.store.pack_writer import PackWriter
from chunkd.store.saved_table import SavedPackTable
from chunkd.store.seen_revisions import ChunkName
from cluster.log import get_logger

_log = get_logger("chunkd")


class PackLoader:
    """Loads the records of the packs on the disk into the pack table.

    `on_lost` is called for each chunk whose record vanishes while the daemon runs. The methods block and raise OSError.
    Once the table is loaded, the caller must hold `PackFolder.change_lock`.
    """

    def __init__(self, folder: PackFolder, writer: PackWriter, on_lost: Callable[[ChunkName], None]) -> None:
        self._folder = folder
        self._disk = folder.disk
        self._layout = folder.layout
        self._table = folder.table
        self._writer = writer
        self._on_lost = on_lost

    def load_saved_table(self, saved: SavedPackTable) -> Iterator[None]:
        """Load the saved pack table into memory, yielding after each step. The packs themselves must already be
        registered in the in-memory table. Does not raise."""
        is_damaged = not saved.summary.packs
        for group in saved.summary.groups:
            if (entries := saved.read_group(group)) is None:
                is_damaged = True
            else:
                self._table.merge_saved_entry_group(group, entries)
            yield
        if is_damaged:
            self._folder.discard_saved_pack_table()
        for pack in saved.summary.packs:
            pack.is_unread |= is_damaged
        for record in saved.summary.corrupt:
            self._table.apply(PackLogEntry(record, PackLogEntryKind.CORRUPT, 0))

    def load_changes_since_table_save(self, saved: SavedPackTable) -> Iterator[None]:
        """Update the in-memory pack table for the changes made since it was last saved, yielding after each step. May
        be repeated after an error."""
        # Records that have vanished from the disk were usually deleted or moved before compaction removed their pack.
        for _ in self._remove_vanished_records():
            yield
        for pack in saved.summary.packs:
            if self._table.packs.get(pack.id.number) is pack:
                for mark in self._folder.read_pack_log_marks(pack, pack.log_bytes):
                    if mark.fate == PackLogEntryKind.MOVED or self._table.has_record(mark.record):
                        self._table.apply(mark)
            yield
        yield from self._load_new_packs()
        for _, pack in sorted(self._table.packs.copy().items(), reverse=True):
            if lacking := [one for one, size in pack.moved_to.items() if file_size(self._layout.pack_path(one)) < size]:
                with self._logging_read_errors(pack):
                    self._restore_dropped_records(pack)
                    for target in lacking:
                        self._table.record_move_to_other_pack(pack, target, file_size(self._layout.pack_path(target)))
                yield

    def _restore_dropped_records(self, pack: Pack) -> None:
        """Restore the valid records that a pack's log marks as dropped, for the chunks that have no other intact
        record. A chunk that had really been deleted comes back as an orphan, which no object references."""
        table = self._table
        dropped = sorted(
            {mark.record for mark in self._folder.read_pack_log_marks(pack) if mark.fate == PackLogEntryKind.DROPPED}
        )
        needed = (one for one in dropped if table.find(one.name) is None or one.name in table.corrupt)
        with PackFile(self._disk, self._layout.pack_path(pack.id)) as file:
            valid = {one for one in needed if verified_record_content(one, file.read(one.offset, one.size))}
        if valid:
            self._folder.discard_deletion_log(pack)
            with table.guard:
                pack.unlogged = [mark for mark in pack.unlogged if mark.record not in valid]
            _log.warning("records_taken_back", pack=str(pack.id), chunks=len(valid))
        self.load_pack(pack)

    def refresh(self) -> None:
        """Update the in-memory pack table for packs that were deleted, truncated or restored by another program.
        Acquires `change_lock` itself."""
        with self._folder.change_lock:
            lost = 0
            for record in self._remove_vanished_records():
                self._on_lost(record.name)
                lost += 1
            if lost:
                self._folder.discard_saved_pack_table()
                self._folder.health.errors += 1
                _log.error("packed_chunks_lost", chunks=lost)
            for _ in self._load_new_packs():
                pass

    def refresh_if_packs_changed(self, numbers: Iterable[int]) -> bool:
        """Call `refresh` if one of these packs was truncated or deleted, and return whether that was the case."""
        if has_shrunk := any(map(self._has_pack_shrunk, filter(None, map(self._table.packs.get, numbers)))):
            self.refresh()
        return has_shrunk

    def load_pack(self, pack: Pack) -> tuple[PackContents, dict[Record, PackLogEntry]]:
        """Add the records of a closed pack to the in-memory pack table. Return the pack's contents, and the log entries
        of its deleted records."""
        table, size = self._table, max(pack.size, self._layout.pack_path(pack.id).stat().st_size)
        marks = self._folder.read_pack_log_marks(pack)
        deleted = {mark.record: mark for mark in marks if mark.is_deletion}
        corrupt = {mark.record for mark in marks if mark.fate == PackLogEntryKind.CORRUPT and mark.record.offset < size}
        corrupt.difference_update(deleted)
        contents = self._read_contents(pack, size, corrupt)
        for record in contents.corrupt:
            if record not in corrupt and record not in deleted and record.name not in table.corrupt:
                self._folder.health.errors += 1
                _log.warning("corruption_found", chunk=record.name[1].hex(), space=record.name[0])
        corrupt.update(contents.corrupt)
        with table.guard:
            pack.trash, pack.expired_bytes, pack.expired_hour = {}, 0, None
            pack.size, pack.record_bytes = size, max(pack.record_bytes, contents.record_bytes)
        for mark in (*deleted.values(), *(mark for mark in marks if mark.fate == PackLogEntryKind.MOVED)):
            table.apply(mark)
        for record in contents.records:
            if record not in deleted:
                table.add_record(record, is_corrupt=record in corrupt)
        for record in contents.corrupt:
            table.apply(PackLogEntry(record, PackLogEntryKind.CORRUPT, 0))
        pack.is_unread = False
        return contents, deleted

    def _read_contents(self, pack: Pack, size: int, corrupt: set[Record]) -> PackContents:
        """Return the records of a closed pack. Known records that a scan does not find are included as corrupt. Writes
        the index if it is missing."""
        contents = read_pack_contents(self._disk, self._layout, pack.id, size)
        if contents.was_scanned:
            known = self._table.records_in_packs({pack.id.number}) if pack.record_bytes else ()
            damaged = corrupt.union(known).difference(contents.records)
            contents.corrupt += damaged
            contents.records = sorted([*contents.records, *damaged])
            # Write no index if it would hide damage, or omit a record that the saved pack table may have.
            if not contents.corrupt and not contents.has_unreadable and contents.record_bytes >= pack.record_bytes:
                self._folder.write_index(pack.id, size, b"".join(map(encode_entry, contents.records)))
        return contents

    def _has_pack_shrunk(self, pack: Pack) -> bool:
        is_empty = pack is not self._writer.open_pack and not pack.size
        return is_empty or pack.size > file_size(self._layout.pack_path(pack.id))

    def _remove_vanished_records(self) -> Iterator[Record]:
        shrunk = {number: pack for number, pack in self._table.packs.copy().items() if self._has_pack_shrunk(pack)}
        for pack in shrunk.values():
            self._writer.close(pack)
        sizes = {number: file_size(self._layout.pack_path(pack.id)) for number, pack in shrunk.items()}
        for record in self._table.records_in_packs({number for number, pack in shrunk.items() if pack.size}):
            if record.offset >= sizes[record.pack]:
                self._table.remove(record)
                yield record
            elif record.end > sizes[record.pack]:
                self._table.apply(PackLogEntry(record, PackLogEntryKind.CORRUPT, 0))
        for number, pack in shrunk.items():
            pack.size, pack.is_unread = sizes[number], True
            if not pack.size:
                self._table.forget_pack(pack)

    def _load_new_packs(self) -> Iterator[None]:
        for pack_id in pack_ids(self._disk, self._layout):
            with self._table.guard:
                pack = self._table.packs.setdefault(pack_id.number, Pack(pack_id))
                if pack is self._writer.open_pack:
                    continue
            if pack.id != pack_id:
                _log.error("pack_not_read", pack=str(pack_id), reason=f"pack {pack.id} has the same number")
            elif pack.is_unread or pack.size < file_size(self._layout.pack_path(pack_id)):
                with self._logging_read_errors(pack):
                    self.load_pack(pack)
            yield

    @contextmanager
    def _logging_read_errors(self, pack: Pack) -> Iterator[None]:
        pack.is_unread = True
        try:
            yield
        except OSError as error:
            if error.errno in OUT_OF_RESOURCES:
                raise
            self._folder.health.errors += 1
            _log.error("pack_not_read", pack=str(pack.id), reason=str(error))
