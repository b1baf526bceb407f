"""The space of one disk: that of its file system, or less if an operator has set a capacity.

With a capacity, the sizes of all chunk files are summed up, with those in quarantine and trash: at the start, which
costs a `stat` for each, and from then on as files come and go. So they are renamed and erased only here. A file that
changes while a first capacity is set may be counted wrongly until the next start. Members write the mirrors of the
metadata, so those files are measured each second.
"""

import threading
import time
from contextlib import suppress
from pathlib import Path

from chunkd.store.layout import Layout, spaces
from cluster.disk import Disk, inode_shortage, write_file
from cluster.errors import Refused
from cluster.mirror_folders import MIRRORS
from cluster.text import human_bytes
from cluster.volumes import volume_of


class Capacity:
    """`bytes_max`: the capacity, 0 for none. `volume_space`: total and free bytes of the file system at the last call
    of `space`. All methods block and are thread-safe."""

    def __init__(self, disk: Disk, layout: Layout) -> None:
        self.bytes_max = 0
        self.volume = volume_of(layout.root)
        self.volume_space = (0, 0)
        self._disk = disk
        self._layout = layout
        self._used_bytes = 0
        self._mirrors = (-1, 0)  # the second of the measurement, and the bytes
        self._guard = threading.Lock()
        self._setting = threading.Lock()

    def load(self) -> None:
        """Apply the stored capacity, if there is one. Raises Refused (BadFormat), OSError."""
        try:
            text = self._layout.capacity.read_bytes().strip()
        except FileNotFoundError:
            return
        if not text.isdigit():
            raise Refused("BadFormat", f"{self._layout.capacity} has no number of bytes; delete it, and set it again")
        self._apply(int(text))

    def set(self, bytes_max: int) -> None:
        """Store another capacity durably, and apply it. Raises OSError."""
        with self._setting:
            write_file(self._layout.capacity, b"%d\n" % bytes_max)
            self._apply(bytes_max)

    def space(self) -> tuple[int, int]:
        """Total and free bytes. Raises OSError."""
        total, free = self.volume_space = self._disk.space(self._layout.root)
        if bytes_max := self.bytes_max:
            return min(total, bytes_max), max(0, min(free, bytes_max - self._used_bytes - self._mirror_bytes()))
        return total, free

    def describe_full(self, free: int, reserve: int) -> str:
        """Why the disk is full, with so many bytes free and reserved."""
        root = self._layout.root
        with suppress(OSError):
            if inodes := inode_shortage(root):
                return inodes
        return (
            f"{root} has {human_bytes(free)} free, and {human_bytes(reserve)} are reserved (limits.disk_reserve_bytes)"
        )

    def rename(self, source: Path, target: Path, *, is_new: bool = False) -> None:
        """Move a chunk file, perhaps in place of another one. `is_new`: it is not counted yet."""
        change = (self._size(source) if is_new else 0) - self._size(target)
        self._disk.rename(source, target)
        self._add(change)

    def erase(self, path: Path) -> None:
        """Erase a chunk file."""
        size = self._size(path)
        self._disk.unlink(path)
        self._add(-size)

    def _apply(self, bytes_max: int) -> None:
        is_first = bytes_max and not self.bytes_max
        if is_first:
            self._used_bytes = 0
        self.bytes_max = bytes_max
        if is_first:
            layout = self._layout
            for top in (layout.quarantine, layout.trash, *map(layout.space, spaces(self._disk, layout))):
                for folder, _, names in top.walk():
                    self._add(sum(file_size(folder / name) for name in names))

    def _mirror_bytes(self) -> int:
        if (second := int(time.monotonic())) != self._mirrors[0]:
            self._mirrors = second, sum(map(file_size, self._layout.root.glob(f"{MIRRORS}/*/*")))
        return self._mirrors[1]

    def _size(self, path: Path) -> int:
        return file_size(path) if self.bytes_max else 0

    def _add(self, count: int) -> None:
        with self._guard:
            self._used_bytes += count


def file_size(path: Path) -> int:
    """The size of a file; 0 if it is missing or cannot be read."""
    with suppress(OSError):
        return path.lstat().st_size
    return 0
