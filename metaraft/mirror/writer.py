"""Appends a member's log entries to one mirror.

Entries are read from the journal, so a backlog takes no memory. A failed write is never retried. The writer is unusable
afterwards, and a new writer continues from what is actually on the drive.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from cluster.disk import sync_directory, sync_file, sync_file_and_drop_cache, write_file
from cluster.errors import UNDECODABLE, Corrupt, Unavailable
from cluster.limits import KIB, MIB
from cluster.mirror_folders import MirrorFolder
from metaraft.backup.backup_file import FOOTER_BYTES, read_manifest
from metaraft.journal.journal import Journal
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, RecordKind, SegmentHeader
from metaraft.mirror.drive import REMOVAL_TIMEOUT_S, MirrorDrive, write_durably_at
from metaraft.mirror.effects import EntryEffect, classify_log_entry_effect
from metaraft.mirror.padding import PADDING_BYTES, clear_padding_mark, mark_for_padding
from metaraft.mirror.reader import BASE, ENTRIES, SETUP, Mirror
from metaraft.raft.log import Entry
from metaraft.storage.applier import translate_disk_errors

STATE_FILE = "notes"

WRITE_BYTES = 8 * MIB
"""The size of pending entries at which they are written to the mirror without waiting for more. This bounds the memory
use."""

OWN_DRIVE_ROUTINE_BYTES = 16 * KIB
"""Routine log entries, such as lease renewals, are written to a mirror on the member's own drive once this many bytes
are pending. The value can be small because the journal keeps that drive from spinning down anyway."""

_SLICE_BYTES = 128 * KIB  # bytes of entries that are read from the journal in one go, on the event loop


class MirrorMetadata(msgspec.Struct, frozen=True):
    """The state of a metadata mirror that must survive a restart.

    `verified_s` is the Unix time of the last verification. `erased_s` is the Unix time of the first log entry that
    erased data which the mirror still contains. `is_ahead` means that the mirror has entries that its member has lost.
    """

    verified_s: float = 0.0
    erased_s: float | None = None
    damage: str = ""
    is_ahead: bool = False


class MirrorLogEnd(NamedTuple):
    """The end of a mirror's log: its size in bytes, and the index and term of its last entry."""

    size: int
    last_index: int
    term: int


class StoredMirror(NamedTuple):
    """The state of a metadata mirror as it is stored on its drive.

    `offset` is where the mirror's log begins in the file `base`, after the copy of the database, or 0 if the log is in
    the separate file `entries`.
    """

    header: SegmentHeader
    end: MirrorLogEnd
    metadata: MirrorMetadata
    base_bytes: int
    offset: int


def create_mirror_folder(folder: MirrorFolder) -> None:
    """Create a new mirror's folder, with an empty file for the copy of the database. Blocks.

    Raises OSError if the drive fails.
    """
    folder.path.parent.mkdir(mode=0o700, exist_ok=True)
    sync_directory(folder.disk)
    folder.path.mkdir(mode=0o700)
    (folder.path / BASE).touch(0o600)


def create_mirror_log(folder: MirrorFolder, incarnation: str, index: int, term: int, base_bytes: int) -> StoredMirror:
    """Write the header of a new mirror's log, which starts after entry `index`. Blocks.

    The log follows the copy of the database and a gap for that copy's footer. Raises OSError if the drive fails.
    """
    header = SegmentHeader(folder.cluster_id, folder.slot, incarnation, 1, index + 1, 0, os.urandom(8))
    write_durably_at(folder.path / BASE, offset := base_bytes + FOOTER_BYTES, header.encode())
    return StoredMirror(header, MirrorLogEnd(HEADER_BYTES, index, term), MirrorMetadata(), base_bytes, offset)


def read_mirror_metadata(folder: Path) -> MirrorMetadata | None:
    """Read a mirror's state file. Return None if it is missing or damaged. Blocks. Raises OSError if the drive
    fails."""
    with suppress(FileNotFoundError, *UNDECODABLE):
        return msgspec.json.decode((folder / STATE_FILE).read_bytes(), type=MirrorMetadata)
    return None


def write_mirror_metadata(folder: Path, metadata: MirrorMetadata) -> None:
    """Write a mirror's state file durably. Blocks. Raises OSError if the drive fails."""
    write_file(folder / STATE_FILE, msgspec.json.encode(metadata), 0o600)


def read_stored_mirror(folder: MirrorFolder) -> StoredMirror:
    """Read a mirror's state and the end of its log from the drive. Blocks.

    Raises Corrupt if the mirror is damaged, Refused if its format is not supported, and OSError if the drive fails.
    """
    metadata = read_mirror_metadata(folder.path) or MirrorMetadata(erased_s=0.0)
    if metadata.damage:
        raise Corrupt("MirrorDamaged", metadata.damage)
    path, offset = Mirror.from_folder(folder).locate_log()
    sync_file_and_drop_cache(path)
    header, last = Mirror.from_folder(folder).read_last_record()
    return StoredMirror(
        header, MirrorLogEnd(last.end, last.index, last.term), metadata, read_manifest(folder.path / BASE).size, offset
    )


class MirrorWriter:
    """Writes log entries to one mirror. The methods raise OSError or Unavailable if the drive fails or
    hangs."""

    def __init__(self, drive: MirrorDrive, folder: MirrorFolder, stored: StoredMirror, journal: Journal) -> None:
        self.drive = drive
        self.folder = folder
        self.header, self.end, self.metadata, self.base_bytes, self.offset = stored
        self.routine_bytes_max = WRITE_BYTES
        self.pads_with_zeros = False
        """Whether to make small writes faster with `metaraft.mirror.padding`, because commits wait for them."""
        self._can_pad: bool | None = None  # None until the mirror has been marked for padding
        self._padded_size = 0  # the size of the log together with the zeros after it
        self.current_at = trio.current_time()
        """The time up to which the mirror is known to have all committed changes."""
        self.is_sealed = False
        # No log entry read after this index erases data, such as an encryption key.
        self._erased_to = self.end.last_index
        self._journal = journal
        self._pending: list[Entry] = []
        self._pending_bytes = 0
        # The strongest `EntryEffect` among the pending entries. It starts as CHANGES to force a first write, so that
        # the mirror's log does not keep ending with the record of the previous clean stop.
        self._effect = EntryEffect.CHANGES
        self._setup = b""
        self._writing = trio.Lock()

    @property
    def _last_read_index(self) -> int:
        return self.end.last_index + len(self._pending)

    @property
    def _log_file(self) -> Path:
        return self.folder.path / (BASE if self.offset else ENTRIES)

    def lag_s(self, commit: int) -> float:
        """Return the mirror's lag in seconds: the age of the oldest change that it may lack."""
        is_current = self._last_read_index >= commit and self._effect is EntryEffect.ROUTINE
        return 0.0 if is_current else trio.current_time() - self.current_at

    def may_have_erased_data_between(self, first: int, last: int) -> bool:
        """Return whether a log entry after index `first`, up to index `last`, may have erased data, such as an
        encryption key, that the mirror still contains."""
        return self._erased_to > first or self._last_read_index < last

    async def truncate_torn_write(self) -> None:
        """Remove whatever follows the last valid record: a torn write, or padding."""
        await self.drive.run_in_thread(_truncate_log, self._log_file, self.offset + self.end.size)
        self._can_pad, self._padded_size = None, 0

    async def catch_up(self, commit: int, setup: bytes, *, flush: bool = False, seal: bool = False) -> None:
        """Write the log entries up to `commit` to the mirror, and the host's settings (`setup`) if they have changed.

        If only routine entries, such as lease renewals, are pending, the write is deferred, unless `flush` or `seal` is
        set. `seal` also closes the mirror for writing. Raises Unavailable (EntriesMissing) if the log was compacted too
        far, and DiskFailed if the journal cannot be read.
        """
        began = trio.current_time()
        async with self._writing:
            if self.is_sealed:
                return
            await self._append_entries_locked(commit, 0 if flush or seal else self.routine_bytes_max)
            self.current_at = max(self.current_at, began)
            if setup and setup != self._setup:
                await self.drive.run_in_thread(write_file, self.folder.path / SETUP, setup, 0o600)
                self._setup = setup
            if seal:
                self.is_sealed = True
                # Write the SEAL record (the marker that confirms the preceding records) in a separate write, so that
                # its presence proves that the previous write is complete.
                await self._write_pending_entries(RecordKind.SEAL)
                if self._can_pad:
                    await self.truncate_torn_write()

    async def update_metadata(self, **changes: object) -> None:
        """Update fields of the mirror's state file, durably."""
        async with self._writing:
            await self._update_metadata_locked(**changes)

    async def publish(self) -> None:
        """Make the mirror visible to readers. Call this once its copy of the database has been verified."""
        async with self._writing:
            # Writing the mirror's state file also syncs the directory entries of its other files.
            await self._update_metadata_locked(verified_s=time.time())
            self.folder = await self.drive.run_in_thread(lambda: self.folder.rename(is_partial=False))

    async def publish_in_place_of(self, old: MirrorWriter) -> None:
        """Make this metadata mirror visible to readers by moving it into the folder of the `old` mirror on the same
        disk, and stop writing `old`.

        The file names stay the same, so a tool that has listed the old files still finds a mirror.
        """
        async with self._writing, old._writing:
            # Commits may have waited for the old mirror, so the new one must not end earlier.
            await self._append_entries_locked(old.end.last_index, 0)
            old.is_sealed = True
            await self.drive.run_in_thread(
                _move_base_file, self.folder.path, old.folder.path, extra_s=REMOVAL_TIMEOUT_S
            )
            self.folder, self._setup = old.folder, old._setup
            await self._update_metadata_locked(verified_s=time.time())

    async def _append_entries_locked(self, last_index: int, routine_bytes_max: int) -> None:
        while self._last_read_index < last_index:
            self._read_pending_entries(last_index)
            if self._pending_bytes >= WRITE_BYTES:
                await self._write_pending_entries(RecordKind.MARK)
            if self._last_read_index < last_index:
                await trio.lowlevel.checkpoint()
        if self._effect is not EntryEffect.ROUTINE or self._pending_bytes > routine_bytes_max:
            await self._write_pending_entries(RecordKind.MARK)

    async def _update_metadata_locked(self, **changes: object) -> None:
        self.metadata = replace(self.metadata, **changes)
        await self.drive.run_in_thread(write_mirror_metadata, self.folder.path, self.metadata)

    def _read_pending_entries(self, commit: int) -> None:
        try:
            with translate_disk_errors():
                entries = self._journal.entries(self._last_read_index + 1, commit + 1, _SLICE_BYTES)
        except IndexError as error:
            raise Unavailable(
                "EntriesMissing", f"the drive of {self.drive.folder} is too slow to keep the mirror up to date"
            ) from error
        self._pending += entries
        self._pending_bytes += sum([RECORD_BYTES + len(entry.data) for entry in entries])
        if (effect := max([classify_log_entry_effect(entry.data) for entry in entries])) is EntryEffect.ERASES:
            self._erased_to = self._last_read_index
        self._effect = max(self._effect, effect)

    async def _write_pending_entries(self, closing: RecordKind) -> None:
        if self._effect is EntryEffect.ERASES and self.metadata.erased_s is None:
            await self._update_metadata_locked(erased_s=time.time())
        if self.pads_with_zeros and self._can_pad is None:
            self._can_pad = await self.drive.run_in_thread(mark_for_padding, self.folder.path)
        size = max(self._padded_size, self.end.size)
        pads = self.pads_with_zeros and self._can_pad and closing is RecordKind.MARK
        entries, header, file, before = tuple(self._pending), self.header, self._log_file, self.end

        def write() -> tuple[MirrorLogEnd, int]:
            data, end = _encode_records(header, before, entries, closing)
            if pads and end.size > size and len(data) < PADDING_BYTES // 2:
                data += bytes(PADDING_BYTES)
            write_durably_at(file, self.offset + before.size, data, size=self.offset + size)
            return end, max(size, before.size + len(data))

        self.end, self._padded_size = await self.drive.run_in_thread(write)
        self._pending, self._pending_bytes, self._effect = [], 0, EntryEffect.ROUTINE


def _encode_records(
    header: SegmentHeader, end: MirrorLogEnd, entries: tuple[Entry, ...], closing: RecordKind
) -> tuple[bytes, MirrorLogEnd]:
    encode, (position, index, term) = header.codec.encode, end
    pieces: list[bytes] = []
    for entry in entries:
        index, term = entry.index, entry.term
        pieces += (encode(RecordKind.ENTRY, position, end.size, index, term, entry.data), entry.data)
        position += RECORD_BYTES + len(entry.data)
    pieces.append(encode(closing, position, end.size, index, term))
    return b"".join(pieces), MirrorLogEnd(position + RECORD_BYTES, index, term)


def _move_base_file(source: Path, target: Path) -> None:
    (source / BASE).replace(target / BASE)
    sync_directory(target)
    (target / ENTRIES).unlink(missing_ok=True)


def _truncate_log(path: Path, size: int) -> None:
    with path.open("r+b") as file:
        file.truncate(size)
        sync_file(file)
    clear_padding_mark(path.parent)
