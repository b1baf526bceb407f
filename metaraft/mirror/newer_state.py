"""Detects a mirror that is newer than its member, as happens when the member's drive is restored from an old image.

To the member's older state, the chunks of later objects look like orphans. So no chunks are freed
(`api.core.data.freeing`):

* while a mirror is ahead of the member, even if its drive has since disappeared;
* until each drive has been read once, unless a mirror on another drive shows that the member was not reset. A drive
  that cannot be read is awaited only for `UNREAD_DRIVE_WAIT_S`.

The journal grows meanwhile. So for each unread drive, a file records where the journal ended when the drive was first
missed. No mirror is written to a drive until that record is gone, because the next start would mistake the new entries
for lost ones.

If the drive of a mirror that is ahead has died, the owner keeps the member's older state by stopping the cluster, and
deleting `FILE` in each member's folder.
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

UNREAD_DRIVE_WAIT_S = 86_400.0
"""How long chunk garbage collection is postponed while a data drive, which may hold a newer metadata mirror, cannot be
read. This gives an operator time to mount the drive.

Chunks that are freed afterwards stay in the trash for another day.
"""

_SAVE_TIMEOUT_S = 1.0  # timeout for saving the file, because the member's own drive may hang


class _DriveRecord(msgspec.Struct, frozen=True):
    """What a member has saved about the mirrors on one data drive.

    `index` is where the journal ended when the drive first could not be read, or None if the drive has been read.
    `ahead` lists its mirrors that are newer than the member.
    """

    index: int | None = None
    awaited_since_s: float | None = None
    ahead: tuple[str, ...] = ()


def _unread_drive_names(records: dict[str, _DriveRecord]) -> set[str]:
    return {name for name, one in records.items() if one.index is not None}


class NewerMirrorTracker:
    """Tracks which data drives have not been checked for metadata mirrors yet, and which have a mirror that is newer
    than the member in `folder`. Drives are identified by disk name."""

    def __init__(self, folder: Path, index_at_start: int) -> None:
        """Load the saved state from the member's folder. Blocks."""
        self._file, self._index_at_start = folder / FILE, index_at_start
        self._saved: dict[str, _DriveRecord] = {}
        with suppress(OSError, *UNDECODABLE):
            self._saved = msgspec.json.decode(self._file.read_bytes(), type=dict[str, _DriveRecord])
        self._records = dict(self._saved)
        # Drives that the saved state may still list as not checked for mirrors, even after a failed or hung write.
        self._unread_in_file = _unread_drive_names(self._saved)
        self._missed_now: set[str] = set()
        self._threads = trio.CapacityLimiter(1)

    @property
    def mirrors_newer_than_member(self) -> tuple[str, ...]:
        return tuple(folder for one in self._records.values() for folder in one.ahead)

    @property
    def disks_awaiting_mirror_check(self) -> tuple[str, ...]:
        since = {name: one.awaited_since_s for name, one in self._records.items()}
        return tuple(
            name for name, at_s in since.items() if at_s is not None and abs(time.time() - at_s) < UNREAD_DRIVE_WAIT_S
        )

    def mark_disks_unchecked_for_mirrors(self, disks: Collection[str]) -> None:
        """Record that the disks that are configured at startup have not been checked for mirrors yet."""
        for disk in disks:
            if (old := self._records.get(disk, _DriveRecord())).index is None:
                self._records[disk] = _DriveRecord(self._index_at_start, time.time(), old.ahead)
                self._missed_now.add(disk)

    def forget_disks_except(self, disks: Collection[str]) -> None:
        """Forget all disks except these, because the others were removed from the cluster."""
        self._records = {name: one for name, one in self._records.items() if name in disks}

    def is_disk_unchecked_for_mirrors(self, disk: str) -> bool:
        """Return whether the drive has not been checked for metadata mirrors yet, or may still be listed as unchecked
        in the saved state."""
        return disk in self._unread_in_file or disk in _unread_drive_names(self._records)

    def is_mirror_newer_than_member(self, disk: str, mirror: Path, last_index: int) -> bool:
        """Return whether a metadata mirror, written before the member last started, has log entries that the member has
        lost."""
        record = self._records.get(disk, _DriveRecord())
        known = self._index_at_start if record.index is None else record.index
        return last_index > known or any(Path(one).name == mirror.name for one in record.ahead)

    def record_matching_mirror(self) -> None:
        """Stop waiting for the drives that became unreadable only since this process started, because a metadata mirror
        on another drive matches the journal.

        Drives that the member's earlier processes could not read are still awaited, because the match proves nothing
        about what those processes wrote.
        """
        for disk in self._missed_now & self._records.keys():
            self._records[disk] = replace(self._records[disk], awaited_since_s=None)

    def record_drive_mirrors_checked(self, disk: str, ahead: Collection[Path]) -> None:
        """Record that all metadata mirrors on a drive have been compared with the member's journal. `ahead` lists the
        mirrors that are newer than the journal."""
        self._records[disk] = _DriveRecord(ahead=tuple(map(str, ahead)))
        if not ahead:
            del self._records[disk]

    async def save(self) -> None:
        """Save the records of unchecked drives and newer mirrors to their file if they have changed, or delete the file
        if there is nothing to record.

        If the attempt fails, the next call repeats it.
        """
        unread = _unread_drive_names(self._records)
        if self._records != self._saved or unread != self._unread_in_file:
            self._unread_in_file |= unread
            with trio.move_on_after(_SAVE_TIMEOUT_S), suppress(OSError):
                await trio.to_thread.run_sync(self._write, abandon_on_cancel=True, limiter=self._threads)

    def _write(self) -> None:
        if records := self._records.copy():
            write_file(self._file, msgspec.json.encode(records), 0o600)
        else:
            self._file.unlink(missing_ok=True)
            sync_directory(self._file.parent)
        self._saved, self._unread_in_file = records, _unread_drive_names(records)
