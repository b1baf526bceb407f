"""Finds out whether a drive has a newer state than its member, as after a return to an image of the member's drive.

To the older state, the chunks of later objects are orphans. So nothing is freed (`api.core.data.freeing`):

* while a mirror is ahead, also if its drive has gone since;
* until each drive was read once, unless a mirror on another drive shows that the member was not set back;
* but for a drive that cannot be read, only `AWAITED_S` long.

The journal grows meanwhile. So a file keeps, for each unread drive, where the journal ended when the drive was missed.
No mirror is written to a drive until that note is gone, because the next start would take the new entries for lost.
"""

import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from cluster.disk import sync_directory, write_file
from cluster.errors import UNDECODABLE

FILE = "drives.json"

AWAITED_S = 86_400.0
"""Time for an operator to mount a drive. What is freed later stays in the trash for another day."""

_SAVE_S = 1.0  # the member's own drive may hang


class _DriveNote(msgspec.Struct, frozen=True):
    """A drive that is unread since the journal ended at `index`, or that has the mirrors `ahead`."""

    index: int | None = None
    awaited_since_s: float | None = None
    ahead: tuple[str, ...] = ()


def _unread_in(notes: dict[str, _DriveNote]) -> set[str]:
    return {name for name, one in notes.items() if one.index is not None}


class NewerState:
    """What the member in `folder` knows about its drives, by the names of their disks."""

    def __init__(self, folder: Path, index_at_start: int) -> None:
        """Blocking."""
        self._file, self._index_at_start = folder / FILE, index_at_start
        self._saved: dict[str, _DriveNote] = {}
        with suppress(OSError, *UNDECODABLE):
            self._saved = msgspec.json.decode(self._file.read_bytes(), type=dict[str, _DriveNote])
        self._notes = dict(self._saved)
        self._unread_in_file = _unread_in(self._saved)  # a write that failed or hangs counts too
        self._missed_now: set[str] = set()
        self._threads = trio.CapacityLimiter(1)

    @property
    def ahead(self) -> tuple[str, ...]:
        return tuple(folder for one in self._notes.values() for folder in one.ahead)

    @property
    def awaited(self) -> tuple[str, ...]:
        since = {name: one.awaited_since_s for name, one in self._notes.items()}
        return tuple(name for name, at_s in since.items() if at_s is not None and abs(time.time() - at_s) < AWAITED_S)

    def expect(self, disks: Collection[str]) -> None:
        """These are the disks at the start."""
        for disk in disks:
            if (old := self._notes.get(disk, _DriveNote())).index is None:
                self._notes[disk] = _DriveNote(self._index_at_start, time.time(), old.ahead)
                self._missed_now.add(disk)

    def keep_only(self, disks: Collection[str]) -> None:
        """All other disks were removed."""
        self._notes = {name: one for name, one in self._notes.items() if name in disks}

    def is_unread(self, disk: str) -> bool:
        """Whether the drive is unread, or the file may still say so."""
        return disk in self._unread_in_file or disk in _unread_in(self._notes)

    def is_ahead(self, disk: str, mirror: Path, last_index: int) -> bool:
        """Whether a mirror that an earlier process has written has entries that the member has lost."""
        note = self._notes.get(disk, _DriveNote())
        known = self._index_at_start if note.index is None else note.index
        return last_index > known or any(Path(one).name == mirror.name for one in note.ahead)

    def note_continued(self) -> None:
        """A mirror on another drive fits the journal. That says nothing about earlier starts."""
        for disk in self._missed_now & self._notes.keys():
            self._notes[disk] = replace(self._notes[disk], awaited_since_s=None)

    def note_read(self, disk: str, ahead: Collection[Path]) -> None:
        """All mirrors on a drive were compared with the journal."""
        self._notes[disk] = _DriveNote(ahead=tuple(map(str, ahead)))
        if not ahead:
            del self._notes[disk]

    async def save(self) -> None:
        """Store what has changed. The next call repeats a failed attempt. Without notes there is no file."""
        unread = _unread_in(self._notes)
        if self._notes != self._saved or unread != self._unread_in_file:
            self._unread_in_file |= unread
            with trio.move_on_after(_SAVE_S), suppress(OSError):
                await trio.to_thread.run_sync(self._write, abandon_on_cancel=True, limiter=self._threads)

    def _write(self) -> None:
        if notes := self._notes.copy():
            write_file(self._file, msgspec.json.encode(notes), 0o600)
        else:
            self._file.unlink(missing_ok=True)
            sync_directory(self._file.parent)
        self._saved, self._unread_in_file = notes, _unread_in(notes)
