"""The trash: deleted chunk files, which are erased after `trash_s`, or earlier when the disk is nearly full.

Its folders are named by the hour of deletion. The clock only decides how long garbage can still be restored manually;
the metadata's log decides what is garbage.
"""

import errno
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from chunkd.store.capacity import Capacity
from chunkd.store.layout import Layout, empty_folder, list_folder, trash_or_quarantine_file_name
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import DISK_FULL_ERRNOS, Disk
from cluster.wall_clock import is_synchronized_time

HOUR_S = 3600


def is_expired(hour: int, trash_s: float, now: float) -> bool:
    """Return whether everything that was deleted in this hour has been in the trash for at least `trash_s`.

    An hour that is more than `trash_s` ahead of a synchronized clock has expired too, because its true age is unknown.
    """
    return (hour + 1) * HOUR_S + trash_s <= now or (hour * HOUR_S - trash_s > now and is_synchronized_time(now))


class Trash:
    """The trash folder of one disk. `wall` returns seconds since 1970; with a `trash_s` of 0 nothing is kept."""

    def __init__(
        self, disk: Disk, layout: Layout, capacity: Capacity, trash_s: float, wall: Callable[[], float]
    ) -> None:
        self._disk = disk
        self._layout = layout
        self._capacity = capacity
        self._trash_s = trash_s
        self._wall = wall

    def move_to_trash(self, name: ChunkName, *, erase: bool = False) -> None:
        """Move a chunk's file to the trash, or erase it if `erase` is set or the disk is too full to move it.

        Raises FileNotFoundError if the chunk has no file.
        """
        source = self._layout.chunk_path(name)
        if self._trash_s > 0 and not erase:
            try:
                return self._move(source, name)
            except OSError as error:
                if error.errno not in DISK_FULL_ERRNOS:
                    raise
        return self._capacity.erase(source)

    def _move(self, source: Path, name: ChunkName) -> None:
        while True:
            folder = self._layout.trash / str(int(self._wall() // HOUR_S))
            if not self._disk.exists(folder):
                with suppress(FileExistsError):  # another thread created the folder first
                    self._disk.make_new_directory(folder)
            try:
                return self._capacity.rename(source, folder / trash_or_quarantine_file_name(name))
            except FileNotFoundError:
                if not self._disk.exists(source):
                    raise  # if the source exists, another thread just removed the folder, so retry

    def erase_expired_files(self) -> int:
        """Erase the files that were deleted more than `trash_s` ago, and return how many were erased."""
        return self._erase_hours_while(lambda hour: is_expired(hour, self._trash_s, self._wall()))

    def has_expired_files(self) -> bool:
        """Return whether `erase_expired_files` has anything to erase."""
        return any(is_expired(hour, self._trash_s, self._wall()) for hour in self._list_hours())

    def is_empty(self) -> bool:
        """Return whether the trash is empty."""
        return not self._list_hours()

    def erase_oldest_until_enough(self, enough: Callable[[], bool]) -> int:
        """Erase the trash hour by hour, oldest first, until `enough` returns True. Return how many files were
        erased."""
        return self._erase_hours_while(lambda _: not enough())

    def _erase_hours_while(self, wanted: Callable[[int], bool]) -> int:
        count = 0
        for hour in self._list_hours():
            if not wanted(hour):
                continue
            folder = self._layout.trash / str(hour)
            try:
                count += empty_folder(self._disk, folder, self._capacity.erase)
                self._disk.remove_directory(folder)
            # Another thread may be emptying or filling the folder; the next call erases the rest.
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTEMPTY):
                    raise
        return count

    def _list_hours(self) -> list[int]:
        names = list_folder(self._disk, self._layout, self._layout.trash)
        return sorted(int(text) for text in names if text.isascii() and text.isdigit())
