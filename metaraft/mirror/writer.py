"""Appends a member's committed entries to one mirror.

Entries are read from the journal, so a backlog takes no memory. A failed write is never retried: the writer is then
useless, and a new one continues after what the drive really has.
"""

import os
import time
from contextlib import suppress
from typing import NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from cluster.disk import Disk, sync_directory, write_file
from cluster.errors import UNDECODABLE, Corrupt, Unavailable
from cluster.limits import KIB, MIB
from cluster.mirror_folders import MirrorFolder
from metaraft.backup.backup_file import read_manifest
from metaraft.journal.journal import Journal
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, Header, RecordKind
from metaraft.mirror.drive import Drive, write_at
from metaraft.mirror.effects import Effect, effect_of
from metaraft.mirror.reader import BASE, ENTRIES, SETUP, Mirror
from metaraft.raft.log import Entry
from metaraft.storage.applier import failing_disk

NOTES = "notes"

WRITE_BYTES = 8 * MIB
"""Entries that are written without further delay, which bounds the memory (chosen)."""

_SLICE_BYTES = 128 * KIB  # read on the event loop at once


class Notes(msgspec.Struct, frozen=True):
    """What must outlast a restart. Times are Unix times: of the last verification, and of the first entry that erased
    something. `is_ahead`: the mirror has entries that its member has forgotten."""

    verified_s: float = 0.0
    erased_s: float | None = None
    damage: str = ""
    is_ahead: bool = False


class End(NamedTuple):
    """The size of the file of entries, and its last entry."""

    size: int
    last_index: int
    term: int


class Stored(NamedTuple):
    """What a mirror has on its drive."""

    header: Header
    end: End
    notes: Notes
    base_bytes: int


def create(folder: MirrorFolder, incarnation: str, index: int, term: int) -> Stored:
    """Begin a mirror whose entries follow the entry `index`. Blocking. Raises OSError."""
    folder.path.parent.mkdir(mode=0o700, exist_ok=True)
    sync_directory(folder.disk)
    folder.path.mkdir(mode=0o700)
    header = Header(folder.cluster_id, folder.slot, incarnation, 1, index + 1, 0, os.urandom(8))
    write_at(folder.path / ENTRIES, 0, header.encode())
    return Stored(header, End(HEADER_BYTES, index, term), Notes(), 0)


def read_stored(folder: MirrorFolder) -> Stored:
    """Read the end of a mirror from its drive. Blocking. Raises Corrupt, Refused (as `read_manifest`), OSError."""
    notes = Notes(erased_s=0.0)
    with suppress(FileNotFoundError, *UNDECODABLE):
        notes = msgspec.json.decode((folder.path / NOTES).read_bytes(), type=Notes)
    if notes.damage:
        raise Corrupt("MirrorDamaged", notes.damage)
    with (folder.path / ENTRIES).open("rb") as file:
        os.fdatasync(file.fileno())  # a killed member has left its last write in the cache
        Disk().drop_cache(file.fileno())  # a failed sync has left pages there that the drive lacks
    header, last = Mirror.of(folder).end()
    return Stored(header, End(last.end, last.index, last.term), notes, read_manifest(folder.path / BASE).size)


class Writer:
    """Writes one mirror. Methods raise as `Drive.call`."""

    def __init__(self, drive: Drive, folder: MirrorFolder, stored: Stored, journal: Journal) -> None:
        self.drive = drive
        self.folder = folder
        self.header, self.end, self.notes, self.base_bytes = stored
        self.current_at = trio.current_time()
        """The mirror has all changes that were committed by then."""
        self.is_sealed = False
        self._journal = journal
        self._pending: list[Entry] = []
        self._pending_bytes = 0
        self._effect = Effect.CHANGES  # of the pending entries; the first write voids the SEAL of the last stop
        self._setup = b""
        self._writing = trio.Lock()

    @property
    def _taken(self) -> int:
        return self.end.last_index + len(self._pending)

    def behind_s(self, commit: int) -> float:
        """The age of the oldest change that the mirror may lack."""
        is_current = self._taken >= commit and self._effect is Effect.ROUTINE
        return 0.0 if is_current else trio.current_time() - self.current_at

    async def cut_torn_end(self) -> None:
        await self.drive.call(_cut, self.folder, self.end.size)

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
            if self._effect is not Effect.ROUTINE or (seal and self._pending):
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

    async def publish(self, base_bytes: int) -> None:
        """Make the mirror visible to readers, once its base is verified."""
        async with self._writing:
            await self._note(verified_s=time.time())  # also syncs the names of the other files
            self.folder = await self.drive.call(lambda: self.folder.rename(is_partial=False))
            self.base_bytes = base_bytes

    async def _note(self, **changes: object) -> None:
        self.notes = replace(self.notes, **changes)
        await self.drive.call(write_file, self.folder.path / NOTES, msgspec.json.encode(self.notes), 0o600)

    def _take(self, commit: int) -> None:
        try:
            with failing_disk():
                entries = self._journal.entries(self._taken + 1, commit + 1, _SLICE_BYTES)
        except IndexError as error:
            raise Unavailable("EntriesMissing", f"the drive of {self.drive.folder} is too slow for the log") from error
        self._pending += entries
        self._pending_bytes += sum([RECORD_BYTES + len(entry.data) for entry in entries])
        self._effect = max(self._effect, *[effect_of(entry.data) for entry in entries])

    async def _write(self, closing: RecordKind) -> None:
        if self._effect is Effect.ERASES and self.notes.erased_s is None:
            await self._note(erased_s=time.time())
        self.end = await self.drive.call(_append, self.folder, self.header, self.end, tuple(self._pending), closing)
        self._pending, self._pending_bytes, self._effect = [], 0, Effect.ROUTINE


def _append(folder: MirrorFolder, header: Header, end: End, entries: tuple[Entry, ...], closing: RecordKind) -> End:
    encode, (position, index, term) = header.codec.encode, end
    pieces: list[bytes] = []
    for entry in entries:
        index, term = entry.index, entry.term
        pieces += (encode(RecordKind.ENTRY, position, end.size, index, term, entry.data), entry.data)
        position += RECORD_BYTES + len(entry.data)
    pieces.append(encode(closing, position, end.size, index, term))
    write_at(folder.path / ENTRIES, end.size, b"".join(pieces))
    return End(position + RECORD_BYTES, index, term)


def _cut(folder: MirrorFolder, size: int) -> None:
    with (folder.path / ENTRIES).open("r+b") as file:
        file.truncate(size)
        os.fsync(file.fileno())
