"""Appends a member's committed log entries to one mirror.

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

from cluster.disk import sync_and_uncache, sync_directory, sync_file, write_file
from cluster.errors import UNDECODABLE, Corrupt, Unavailable
from cluster.limits import KIB, MIB
from cluster.mirror_folders import MirrorFolder
from metaraft.backup.backup_file import FOOTER_BYTES, read_manifest
from metaraft.journal.journal import Journal
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, Header, RecordKind
from metaraft.mirror.drive import REMOVAL_S, Drive, write_at
from metaraft.mirror.effects import Effect, effect_of
from metaraft.mirror.reader import BASE, ENTRIES, SETUP, Mirror
from metaraft.raft.log import Entry
from metaraft.storage.applier import failing_disk

NOTES = "notes"

WRITE_BYTES = 8 * MIB
"""The size of pending entries at which they are written to the mirror without waiting for more. This bounds the memory
use."""

OWN_DRIVE_ROUTINE_BYTES = 16 * KIB
"""The size of pending routine entries, such as lease renewals, at which they are written to a mirror on the member's
own drive. It can be small because the journal keeps that drive awake anyway."""

_SLICE_BYTES = 128 * KIB  # bytes of entries that are read from the journal in one go, on the event loop


class Notes(msgspec.Struct, frozen=True):
    """The state of a mirror that must survive a restart.

    `verified_s` is the Unix time of the last verification. `erased_s` is the Unix time of the first entry that erased
    something. `is_ahead` means that the mirror has entries that its member has lost.
    """

    verified_s: float = 0.0
    erased_s: float | None = None
    damage: str = ""
    is_ahead: bool = False


class End(NamedTuple):
    """The end of a mirror's log: its size in bytes, and the index and term of its last entry."""

    size: int
    last_index: int
    term: int


class Stored(NamedTuple):
    """The state of a mirror as it is stored on its drive.

    `offset` is where the mirror's log begins in the file `base`, or 0 if the log is in the file `entries`.
    """

    header: Header
    end: End
    notes: Notes
    base_bytes: int
    offset: int


def create_base(folder: MirrorFolder) -> None:
    """Create a new mirror's folder, with an empty file for the copy of the database. Blocks.

    Raises OSError if the drive fails.
    """
    folder.path.parent.mkdir(mode=0o700, exist_ok=True)
    sync_directory(folder.disk)
    folder.path.mkdir(mode=0o700)
    (folder.path / BASE).touch(0o600)


def begin_entries(folder: MirrorFolder, incarnation: str, index: int, term: int, base_bytes: int) -> Stored:
    """Write the header of a new mirror's log, which starts after entry `index`. Blocks.

    The log follows the copy of the database and a gap for that copy's footer. Raises OSError if the drive fails.
    """
    header = Header(folder.cluster_id, folder.slot, incarnation, 1, index + 1, 0, os.urandom(8))
    write_at(folder.path / BASE, offset := base_bytes + FOOTER_BYTES, header.encode(), appends=False)
    return Stored(header, End(HEADER_BYTES, index, term), Notes(), base_bytes, offset)


def read_notes(folder: Path) -> Notes | None:
    """Read a mirror's state file. Return None if it is missing or damaged. Blocks. Raises OSError if the drive
    fails."""
    with suppress(FileNotFoundError, *UNDECODABLE):
        return msgspec.json.decode((folder / NOTES).read_bytes(), type=Notes)
    return None


def write_notes(folder: Path, notes: Notes) -> None:
    """Write a mirror's state file durably. Blocks. Raises OSError if the drive fails."""
    write_file(folder / NOTES, msgspec.json.encode(notes), 0o600)


def read_stored(folder: MirrorFolder) -> Stored:
    """Read a mirror's state and the end of its log from the drive. Blocks.

    Raises Corrupt if the mirror is damaged, Refused if its format is not supported, and OSError if the drive fails.
    """
    notes = read_notes(folder.path) or Notes(erased_s=0.0)
    if notes.damage:
        raise Corrupt("MirrorDamaged", notes.damage)
    path, offset = Mirror.of(folder).log_place()
    sync_and_uncache(path)
    header, last = Mirror.of(folder).end()
    return Stored(header, End(last.end, last.index, last.term), notes, read_manifest(folder.path / BASE).size, offset)


class Writer:
    """Writes committed log entries to one mirror. The methods raise OSError or Unavailable if the drive fails or
    hangs."""

    def __init__(self, drive: Drive, folder: MirrorFolder, stored: Stored, journal: Journal) -> None:
        self.drive = drive
        self.folder = folder
        self.header, self.end, self.notes, self.base_bytes, self.offset = stored
        self.routine_bytes_max = WRITE_BYTES
        self.current_at = trio.current_time()
        """The time up to which the mirror is known to have all committed changes."""
        self.is_sealed = False
        self._erased_to = self.end.last_index  # no entry read after this index erases anything
        self._journal = journal
        self._pending: list[Entry] = []
        self._pending_bytes = 0
        # Strongest effect of the pending entries; forces a first write, which cancels the last SEAL.
        self._effect = Effect.CHANGES
        self._setup = b""
        self._writing = trio.Lock()

    @property
    def _taken(self) -> int:
        return self.end.last_index + len(self._pending)

    @property
    def _file(self) -> Path:
        return self.folder.path / (BASE if self.offset else ENTRIES)

    def behind_s(self, commit: int) -> float:
        """Return the mirror's lag in seconds: the age of the oldest change that it may lack."""
        is_current = self._taken >= commit and self._effect is Effect.ROUTINE
        return 0.0 if is_current else trio.current_time() - self.current_at

    def may_erase(self, first: int, last: int) -> bool:
        """Return whether an entry after index `first`, up to index `last`, may have erased something."""
        return self._erased_to > first or self._taken < last

    async def cut_torn_end(self) -> None:
        await self.drive.call(_cut, self._file, self.offset + self.end.size)

    async def catch_up(self, commit: int, setup: bytes, *, seal: bool = False) -> None:
        """Write the entries up to `commit`, and the host's settings (`setup`) if they have changed.

        Routine entries alone are deferred. With `seal`, everything is written and the mirror is closed for writing.
        Raises Unavailable (EntriesMissing) if the log was compacted too far, and DiskFailed if the journal cannot be
        read.
        """
        began = trio.current_time()
        async with self._writing:
            if self.is_sealed:
                return
            while self._taken < commit:
                self._take(commit)
                if self._pending_bytes >= WRITE_BYTES:
                    await self._write(RecordKind.MARK)
                await trio.lowlevel.checkpoint()
            if self._effect is not Effect.ROUTINE or self._pending_bytes > (0 if seal else self.routine_bytes_max):
                await self._write(RecordKind.MARK)
            self.current_at = max(self.current_at, began)
            if setup and setup != self._setup:
                await self.drive.call(write_file, self.folder.path / SETUP, setup, 0o600)
                self._setup = setup
            if seal:
                self.is_sealed = True
                await self._write(RecordKind.SEAL)  # a separate write, which proves that the previous write is complete

    async def note(self, **changes: object) -> None:
        """Update fields of the mirror's state file, durably."""
        async with self._writing:
            await self._note(**changes)

    async def publish(self) -> None:
        """Make the mirror visible to readers. Call this once its copy of the database has been verified."""
        async with self._writing:
            await self._note(verified_s=time.time())  # this also syncs the directory entries of the other files
            self.folder = await self.drive.call(lambda: self.folder.rename(is_partial=False))

    async def succeed(self, old: "Writer") -> None:
        """Publish this mirror by moving it into the folder of the `old` mirror on the same disk, and stop writing
        `old`.

        The file names stay the same, so a tool that has listed the old files still finds a mirror.
        """
        async with self._writing, old._writing:
            old.is_sealed = True
            await self.drive.call(_move_base, self.folder.path, old.folder.path, extra_s=REMOVAL_S)
            self.folder, self._setup = old.folder, old._setup
            await self._note(verified_s=time.time())

    async def _note(self, **changes: object) -> None:
        self.notes = replace(self.notes, **changes)
        await self.drive.call(write_notes, self.folder.path, self.notes)

    def _take(self, commit: int) -> None:
        try:
            with failing_disk():
                entries = self._journal.entries(self._taken + 1, commit + 1, _SLICE_BYTES)
        except IndexError as error:
            raise Unavailable(
                "EntriesMissing", f"the drive of {self.drive.folder} is too slow to keep the mirror up to date"
            ) from error
        self._pending += entries
        self._pending_bytes += sum([RECORD_BYTES + len(entry.data) for entry in entries])
        if (effect := max([effect_of(entry.data) for entry in entries])) is Effect.ERASES:
            self._erased_to = self._taken
        self._effect = max(self._effect, effect)

    async def _write(self, closing: RecordKind) -> None:
        if self._effect is Effect.ERASES and self.notes.erased_s is None:
            await self._note(erased_s=time.time())
        self.end = await self.drive.call(
            _append, self._file, self.offset, self.header, self.end, tuple(self._pending), closing
        )
        self._pending, self._pending_bytes, self._effect = [], 0, Effect.ROUTINE


def _append(file: Path, offset: int, header: Header, end: End, entries: tuple[Entry, ...], closing: RecordKind) -> End:
    encode, (position, index, term) = header.codec.encode, end
    pieces: list[bytes] = []
    for entry in entries:
        index, term = entry.index, entry.term
        pieces += (encode(RecordKind.ENTRY, position, end.size, index, term, entry.data), entry.data)
        position += RECORD_BYTES + len(entry.data)
    pieces.append(encode(closing, position, end.size, index, term))
    write_at(file, offset + end.size, b"".join(pieces))
    return End(position + RECORD_BYTES, index, term)


def _move_base(source: Path, target: Path) -> None:
    (source / BASE).replace(target / BASE)
    sync_directory(target)
    (target / ENTRIES).unlink(missing_ok=True)


def _cut(path: Path, size: int) -> None:
    with path.open("r+b") as file:
        file.truncate(size)
        sync_file(file)
