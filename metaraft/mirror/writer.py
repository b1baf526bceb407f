"""Appends a member's committed entries to one mirror.

Entries are read from the journal, so a backlog takes no memory. A failed write is never retried: the writer is then
useless, and a new one continues after what the drive really has.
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
"""Entries that are written without additional delay, which bounds the memory."""

OWN_DRIVE_ROUTINE_BYTES = 16 * KIB
"""As `WRITE_BYTES`, for routine entries on the member's own drive, which the journal keeps awake anyway."""

_SLICE_BYTES = 128 * KIB  # read on the event loop at once


class Notes(msgspec.Struct, frozen=True):
    """What must outlast a restart. Times are Unix times: of the last verification, and of the first entry that erased
    something. `is_ahead`: the mirror has entries that its member has forgotten."""

    verified_s: float = 0.0
    erased_s: float | None = None
    damage: str = ""
    is_ahead: bool = False


class End(NamedTuple):
    """The size of the segment, and its last entry."""

    size: int
    last_index: int
    term: int


class Stored(NamedTuple):
    """What a mirror has on its drive. `offset` is where the segment begins in `base`, or 0 if it is in `entries`."""

    header: Header
    end: End
    notes: Notes
    base_bytes: int
    offset: int


def create_base(folder: MirrorFolder) -> None:
    """Begin a mirror with an empty file for its base. Blocking. Raises OSError."""
    folder.path.parent.mkdir(mode=0o700, exist_ok=True)
    sync_directory(folder.disk)
    folder.path.mkdir(mode=0o700)
    (folder.path / BASE).touch(0o600)


def begin_entries(folder: MirrorFolder, incarnation: str, index: int, term: int, base_bytes: int) -> Stored:
    """Begin the entries that follow the entry `index`, after the base and a gap for its footer. Blocking. Raises
    OSError."""
    header = Header(folder.cluster_id, folder.slot, incarnation, 1, index + 1, 0, os.urandom(8))
    write_at(folder.path / BASE, offset := base_bytes + FOOTER_BYTES, header.encode(), appends=False)
    return Stored(header, End(HEADER_BYTES, index, term), Notes(), base_bytes, offset)


def read_notes(folder: Path) -> Notes | None:
    """The notes of a mirror; None if they are lost. Blocking. Raises OSError."""
    with suppress(FileNotFoundError, *UNDECODABLE):
        return msgspec.json.decode((folder / NOTES).read_bytes(), type=Notes)
    return None


def write_notes(folder: Path, notes: Notes) -> None:
    """Blocking, and durable. Raises OSError."""
    write_file(folder / NOTES, msgspec.json.encode(notes), 0o600)


def read_stored(folder: MirrorFolder) -> Stored:
    """Read the end of a mirror from its drive. Blocking. Raises Corrupt, Refused (as `read_manifest`), OSError."""
    notes = read_notes(folder.path) or Notes(erased_s=0.0)
    if notes.damage:
        raise Corrupt("MirrorDamaged", notes.damage)
    path, offset = Mirror.of(folder).log_place()
    sync_and_uncache(path)
    header, last = Mirror.of(folder).end()
    return Stored(header, End(last.end, last.index, last.term), notes, read_manifest(folder.path / BASE).size, offset)


class Writer:
    """Writes one mirror. Methods raise as `Drive.call`."""

    def __init__(self, drive: Drive, folder: MirrorFolder, stored: Stored, journal: Journal) -> None:
        self.drive = drive
        self.folder = folder
        self.header, self.end, self.notes, self.base_bytes, self.offset = stored
        self.routine_bytes_max = WRITE_BYTES
        self.current_at = trio.current_time()
        """The mirror has all changes that were committed by then."""
        self.is_sealed = False
        self._erased_to = self.end.last_index  # no later entry that was taken erases something
        self._journal = journal
        self._pending: list[Entry] = []
        self._pending_bytes = 0
        self._effect = Effect.CHANGES  # of the pending entries; the first write voids the SEAL of the last stop
        self._setup = b""
        self._writing = trio.Lock()

    @property
    def _taken(self) -> int:
        return self.end.last_index + len(self._pending)

    @property
    def _file(self) -> Path:
        return self.folder.path / (BASE if self.offset else ENTRIES)

    def behind_s(self, commit: int) -> float:
        """The age of the oldest change that the mirror may lack."""
        is_current = self._taken >= commit and self._effect is Effect.ROUTINE
        return 0.0 if is_current else trio.current_time() - self.current_at

    def may_erase(self, first: int, last: int) -> bool:
        """Whether an entry after `first` and up to `last` may have erased something."""
        return self._erased_to > first or self._taken < last

    async def cut_torn_end(self) -> None:
        await self.drive.call(_cut, self._file, self.offset + self.end.size)

    async def catch_up(self, commit: int, setup: bytes, *, seal: bool = False) -> None:
        """Write the entries up to `commit`, unless all are routine, and a changed setup. `seal` writes all, and ends
        the writing. Raises also Unavailable (EntriesMissing), DiskFailed."""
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
                await self._write(RecordKind.SEAL)  # by a write of its own, which proves that the last one is whole

    async def note(self, **changes: object) -> None:
        """Change fields of the notes, durably."""
        async with self._writing:
            await self._note(**changes)

    async def publish(self) -> None:
        """Make the mirror visible to readers, once its base is verified."""
        async with self._writing:
            await self._note(verified_s=time.time())  # also syncs the names of the other files
            self.folder = await self.drive.call(lambda: self.folder.rename(is_partial=False))

    async def succeed(self, old: "Writer") -> None:
        """As `publish`, but under the names of an `old` mirror on the same disk, whose writing ends. So a program that
        has listed the old files still finds a mirror."""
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
            raise Unavailable("EntriesMissing", f"the drive of {self.drive.folder} is too slow for the log") from error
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
