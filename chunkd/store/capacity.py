"""Tracks the total and free space of one disk: that of its file system, or less if an operator has set a capacity.

With a capacity, the sizes of all chunk files and packs are added up, including the files in quarantine and trash. This
happens once after the start, at the cost of one `stat` per file, and then incrementally as files change. So these files
must be renamed, resized and erased only through this module. Until the sum is complete, the last sum saved by the
previous process is used. A file that changes while its folder is being measured may be counted wrongly until the next
start. The metadata mirrors are written by members, so their files are measured again in each second in which the free
space has changed.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from chunkd.protocol.messages import Count
from chunkd.store.hidden_quota import HiddenQuota
from chunkd.store.layout import Layout, list_spaces, replace_both_file_copies
from cluster.disk import Disk, describe_inode_shortage, write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.limits import CHUNK_BYTES, Limits
from cluster.mirror_folders import MIRRORS
from cluster.text import human_bytes
from cluster.twin_files import duplicate_file_paths, read_duplicated_file
from cluster.volumes import volume_of_folder


class Capacity:
    """Tracks the space used by one disk against its optional capacity limit. All methods block and are thread-safe.

    `bytes_max` is the capacity, or 0 for no limit. `volume_space` has the total and free bytes of the file system at
    the last call of `total_and_free_bytes`.
    """

    def __init__(self, disk: Disk, layout: Layout) -> None:
        self.bytes_max = 0
        self.volume = volume_of_folder(layout.root)
        self.volume_space = (0, 0)
        self.shares_drive_with_member: Callable[[], bool] = lambda: False
        self.hidden_quota = HiddenQuota(disk, layout.temp)
        self._disk = disk
        self._layout = layout
        self._used_bytes = 0
        self._saved_bytes = 0
        self._unmeasured: set[Path] = set()  # the folders that `measure_used_bytes` has not read yet
        self._changed_bytes = 0  # size changes in already measured folders since `measure_used_bytes` began
        self._mirrors = (-1, -1, 0)  # (second of the measurement, free space at that time, bytes in mirrors)
        self._guard = threading.Lock()
        self._setting = threading.Lock()
        self._measuring = threading.Lock()

    def load(self) -> None:
        """Load the stored capacity, if there is one. Call `measure_used_bytes` afterwards.

        Raises Refused (BadFormat) if both copies of the capacity file are corrupt, and OSError.
        """
        try:
            self.bytes_max = read_duplicated_file(self._layout.capacity, msgspec.json.Decoder(Count).decode)
        except FileNotFoundError:
            return
        except UNDECODABLE as error:
            path = self._layout.capacity
            text = (
                f"the capacity file {path} is corrupt and has no valid copy; delete {path}*, and set the capacity again"
            )
            raise Refused("BadFormat", text) from error
        with suppress(OSError, ValueError):
            self._used_bytes = self._saved_bytes = int(self._layout.used.read_bytes())

    def repair_capacity_file(self) -> None:
        """Replace a missing or damaged copy of the stored capacity. Raises OSError."""
        with self._setting:
            if any(map(self._disk.exists, duplicate_file_paths(self._layout.capacity))):
                replace_both_file_copies(self._disk, self._layout, self._layout.capacity, b"%d" % self.bytes_max)

    def measure_used_bytes(self) -> Iterator[None]:
        """Add up the sizes of the disk's files if a capacity is set, yielding after each file. Raises OSError."""
        with self._measuring:
            if not self.bytes_max:
                return
            layout = self._layout
            parents = layout.trash, *map(layout.space_path, list_spaces(self._disk, layout))
            folders = [layout.packs, layout.quarantine, *(one for parent in parents for one in parent.glob("*/"))]
            with self._guard:
                self._unmeasured, self._changed_bytes = set(folders), 0
            found = 0
            for folder in folders:
                files = list(folder.glob("*"))
                self._unmeasured.remove(folder)
                for file in files:
                    found += file_size(file)
                    yield
            with self._guard:
                self._used_bytes = found + self._changed_bytes

    def save_used_bytes(self) -> None:
        """Save the number of used bytes, which the next start uses until it has measured the files."""
        if self.bytes_max and (used := self._used_bytes) != self._saved_bytes:
            with suppress(OSError):
                write_file(self._layout.used, b"%d\n" % used)
                self._saved_bytes = used

    def set(self, bytes_max: int) -> None:
        """Store a new capacity durably, and apply it. Raises OSError."""
        with self._setting:
            replace_both_file_copies(self._disk, self._layout, self._layout.capacity, b"%d" % bytes_max)
            is_first, self.bytes_max = not self.bytes_max, bytes_max
            for _ in self.measure_used_bytes() if is_first else ():
                pass

    def total_and_free_bytes(self) -> tuple[int, int]:
        """Return the disk's total and free bytes, taking its capacity into account. Raises OSError."""
        total, free = self._disk.total_and_free_bytes(self._layout.root)
        free = 0 if self.hidden_quota.is_exhausted else free
        self.volume_space = total, free
        if bytes_max := self.bytes_max:
            return min(total, bytes_max), max(0, min(free, bytes_max - self._used_bytes - self._mirror_bytes()))
        return total, free

    def reserve_bytes(self, limits: Limits, free: int, length: int = CHUNK_BYTES) -> int:
        """Return how many of the `free` bytes that `total_and_free_bytes` has just returned a put must leave.

        The reserve shrinks with the `length` of the chunk, so the writes that fill a disk leave space for smaller ones.
        On the drive of a member, chunks stop before the member would refuse to commit them.
        """
        total, volume_free = self.volume_space
        most, least = limits.disk_reserve_bytes, limits.disk_reserve_bytes // 2
        member = limits.member_reserve_bytes(total)
        if volume_free < 2 * member and self.shares_drive_with_member():
            most = max(most, member - (volume_free - free))
            least = max(least, min(member, 2 * limits.member_floor_bytes(total)) - (volume_free - free))
        return least + (most - least) * length // CHUNK_BYTES

    def describe_why_disk_is_full(self, free: int, limits: Limits) -> str:
        """Return a message that explains why the disk is full, given its free bytes."""
        root = self._layout.root
        if self.hidden_quota.is_exhausted:
            return f"{root} has exhausted a quota of its file system"
        with suppress(OSError):
            if inodes := describe_inode_shortage(root):
                return inodes
        reserve = self.reserve_bytes(limits, free)
        why = "(limits.disk_reserve_bytes)"
        if reserve > limits.disk_reserve_bytes:
            why = "for the metadata (limits.free_bytes_min, limits.free_percent_min)"
        return f"{root} has {human_bytes(free)} free, and {human_bytes(reserve)} are reserved {why}"

    def rename(self, source: Path, target: Path, *, is_new: bool = False) -> None:
        """Rename a chunk file, possibly replacing `target`, and update the used bytes. `is_new` means that the file has
        not been counted yet."""
        if not self.bytes_max:
            self._disk.rename(source, target)
            return
        size, replaced = self._size_counted_against_capacity(source), self._size_counted_against_capacity(target)
        self._disk.rename(source, target)
        self._add_used_bytes(target, size - replaced)
        self._add_used_bytes(source, 0 if is_new else -size)

    def erase(self, path: Path) -> None:
        """Delete a file, and subtract its size from the used bytes."""
        size = self._size_counted_against_capacity(path)
        self._disk.unlink(path)
        self._add_used_bytes(path, -size)

    @contextmanager
    def tracking_size_change(self, path: Path) -> Iterator[None]:
        """Update the used bytes by how much the file's size changes within the `with` block."""
        before = file_size(path) if self.bytes_max else None
        try:
            yield
        finally:
            if before is not None:
                self._add_used_bytes(path, file_size(path) - before)

    def _mirror_bytes(self) -> int:
        second, free = int(time.monotonic()), self.volume_space[1]
        # Skip measuring the mirrors if the free space has not changed, so as not to wake a sleeping drive.
        if second != self._mirrors[0] and free != self._mirrors[1]:
            self._mirrors = second, free, sum(map(file_size, self._layout.root.glob(f"{MIRRORS}/*/*")))
        return self._mirrors[2]

    def _size_counted_against_capacity(self, path: Path) -> int:
        return file_size(path) if self.bytes_max else 0

    def _add_used_bytes(self, path: Path, count: int) -> None:
        with self._guard:
            self._used_bytes += count
            if count and path.parent not in self._unmeasured:
                self._changed_bytes += count


def file_size(path: Path) -> int:
    """Return the size of a file, or 0 if it is missing or cannot be read."""
    with suppress(OSError):
        return path.lstat().st_size
    return 0
