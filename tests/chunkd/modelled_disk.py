"""A real folder whose changes also go to the model of crash states, with limited space and failing syncs."""

import errno
import os
from pathlib import Path

from chaos.crash.file_model import PAGE_BYTES, FileSystemModel
from cluster.limits import GIB
from tests.chunkd.sparse_disk import SparseDisk


class ModelledDisk(SparseDisk):
    """`after_call` runs after each change. `pages_left` is the free space, if set. The next fdatasync fails with
    `sync_error`: the bytes since the last sync then stay readable, but never become durable."""

    def __init__(self, root: Path) -> None:
        self.files = FileSystemModel({path: path.read_bytes() for path in root.rglob("*") if path.is_file()})
        self.after_call = lambda: None
        self.pages_left: int | None = None
        self.sync_error: int | None = None
        self.punches = 0
        self._root = root
        self._paths: dict[int, Path] = {}
        self._unsynced: dict[Path, list[tuple[int, int]]] = {}
        self._pages: dict[Path, set[int]] = {}

    def create(self, path):
        if path in self.files:
            self.unlink(path)
        return self.create_new(path)

    def create_new(self, path):
        self._paths[fd := super().create_new(path)] = path
        self.files.create(path)
        self.after_call()
        return fd

    def open(self, path):
        self._paths[fd := super().open(path)] = path
        return fd

    def write(self, fd, buffers, offset):
        path, data = self._paths[fd], b"".join(buffers)
        pages = self._pages.setdefault(path, set())
        for page in sorted(set(range(offset // PAGE_BYTES, -(-(offset + len(data)) // PAGE_BYTES))) - pages):
            if self.pages_left == 0:
                data = data[: max(0, page * PAGE_BYTES - offset)]
                break
            pages.add(page)
            self._add_pages(-1)
        if not data:
            raise OSError(errno.ENOSPC, "No space left on device")
        self.files.write(path, offset, data)
        self._unsynced.setdefault(path, []).append((offset, len(data)))
        self.after_call()
        return super().write(fd, [data], offset)

    def truncate(self, fd, size):
        super().truncate(fd, size)
        self.files.resize(self._paths[fd], size)
        self._free(self._paths[fd], size, GIB)

    def punch_hole(self, fd, offset, length):
        os.pwrite(fd, bytes(length), offset)
        self.punches += 1
        self.files.write(self._paths[fd], offset, bytes(length))
        self._free(self._paths[fd], offset, offset + length)

    def unlink(self, path):
        super().unlink(path)
        self.files.unlink(path)
        self._unsynced.pop(path, None)
        self._free(path, 0, GIB)

    def rename(self, source, target):
        super().rename(source, target)
        self.files.rename(source, target)
        self._free(target, 0, GIB)
        self._pages[target] = self._pages.pop(source, set())

    def fdatasync(self, fd):
        path = self._paths[fd]
        unsynced, code, self.sync_error = self._unsynced.pop(path, []), self.sync_error, None
        if code is not None:
            for offset, length in unsynced:
                self.files.write(path, offset, bytes(length))
            raise OSError(code, os.strerror(code))
        self._sync(path)

    fsync = fdatasync

    def sync_directory(self, directory):
        self._sync(self._root / "temp", directory)  # the model counts a rename for the folder of its source

    def sync_filesystem(self, path):
        self._unsynced.clear()
        self._sync(self._root / "temp", self._root, *self._root.rglob("*"))

    def available_bytes(self, directory):
        return 100 * GIB if self.pages_left is None else self.pages_left * PAGE_BYTES

    def total_and_free_bytes(self, path):
        return 100 * GIB, self.available_bytes(path)

    def _sync(self, *paths):
        for path in paths:
            self.files.sync(path, self.files.last_change_number)
        self.after_call()

    def _free(self, path, start, end):
        pages = self._pages.get(path, set())
        freed = {page for page in pages if start <= page * PAGE_BYTES < end}
        pages -= freed
        self._add_pages(len(freed))
        self.after_call()

    def _add_pages(self, count):
        if self.pages_left is not None:
            self.pages_left += count


class UnsyncedDisk(SparseDisk):
    """A large disk without the cost of syncs."""

    def fdatasync(self, _):
        pass

    fsync = sync_directory = sync_filesystem = fdatasync

    def total_and_free_bytes(self, path):
        return 100 * GIB, 100 * GIB
