"""A real disk that records calls, fails on demand, and can lose power."""

import os
from collections.abc import Buffer, Callable, Sequence
from pathlib import Path
from typing import override

from cluster.disk import Disk


class PowerCut(BaseException):
    """The machine is off; nothing may catch this."""


class FaultyDisk(Disk):
    """`calls` records (call, name of file or folder). `fault` is called before each call, and may return its error.

    `cut_at` is the number of calls after which the power is cut. `free_bytes` is the free space reported, if set.
    """

    def __init__(self) -> None:
        self.calls: list[tuple[str, str]] = []
        self.fault: Callable[[str, Path], OSError | None] = lambda call, path: None
        self.cut_at: int | None = None
        self.free_bytes: int | None = None
        self._paths: dict[int, Path] = {}
        self._dirty: set[int] = set()  # inodes
        self._renamed: list[tuple[Path, Path, bytes | None]] = []  # and the content that was replaced
        self._dead = False

    def cut_power(self, *, lose_renames: bool) -> None:
        """Leave on the disk what was synced, and of the rest as little as a disk may: unsynced bytes are cut short.
        Renames whose folder was not synced may survive or not; the test decides."""
        self._dead = True
        if lose_renames:
            for source, target, replaced in reversed(self._renamed):
                if target.exists() and source.parent.exists():
                    os.rename(target, source)
                    if replaced is not None:
                        target.write_bytes(replaced)
        root = Path(os.path.commonpath(list(self._paths.values()))) if self._paths else None
        for path in sorted(root.rglob("*")) if root is not None and root.is_dir() else []:
            if path.is_file() and path.stat().st_ino in self._dirty:
                os.truncate(path, path.stat().st_size // 2)

    def _call(self, call: str, path: Path) -> None:
        if self._dead or (self.cut_at is not None and len(self.calls) >= self.cut_at):
            self._dead = True
            raise PowerCut
        self.calls.append((call, path.name))
        error = self.fault(call, path)
        if error is not None:
            raise error

    def _opened(self, path: Path, fd: int, *, dirty: bool = False) -> int:
        self._paths[fd] = path
        if dirty:
            self._dirty.add(os.fstat(fd).st_ino)
        return fd

    @override
    def create(self, path: Path) -> int:
        self._call("create", path)
        return self._opened(path, super().create(path), dirty=True)

    @override
    def create_unnamed(self, directory: Path) -> int:
        self._call("create_unnamed", directory)
        return self._opened(directory, super().create_unnamed(directory))

    @override
    def create_new(self, path: Path) -> int:
        self._call("create_new", path)
        return self._opened(path, super().create_new(path), dirty=True)

    @override
    def open(self, path: Path) -> int:
        self._call("open", path)
        return self._opened(path, super().open(path))

    @override
    def open_readonly(self, path: Path) -> int:
        self._call("open_readonly", path)
        return self._opened(path, super().open_readonly(path))

    @override
    def write(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        self._call("write", self._paths[fd])
        self._dirty.add(os.fstat(fd).st_ino)
        return super().write(fd, buffers, offset)

    @override
    def allocate(self, fd: int, offset: int, length: int) -> None:
        self._call("allocate", self._paths[fd])
        super().allocate(fd, offset, length)

    @override
    def read_into(self, fd: int, view: memoryview, offset: int) -> int:
        self._call("read_into", self._paths[fd])
        return super().read_into(fd, view, offset)

    @override
    def read_nowait(self, fd: int, view: memoryview, offset: int) -> int:
        self._call("read_nowait", self._paths[fd])
        return super().read_nowait(fd, view, offset)

    @override
    def fdatasync(self, fd: int) -> None:
        self._call("fdatasync", self._paths[fd])
        super().fdatasync(fd)
        self._dirty.discard(os.fstat(fd).st_ino)

    @override
    def sync_directory(self, directory: Path) -> None:
        self._call("sync_directory", directory)
        self._renamed = [renamed for renamed in self._renamed if renamed[1].parent != directory]

    @override
    def sync_filesystem(self, path: Path) -> None:
        self._call("sync_filesystem", path)
        self._renamed.clear()
        self._dirty.clear()

    @override
    def rename(self, source: Path, target: Path) -> None:
        self._call("rename", target)
        replaced = target.read_bytes() if target.is_file() else None
        super().rename(source, target)
        self._renamed.append((source, target, replaced))

    @override
    def make_new_directory(self, directory: Path) -> None:
        error = self.fault("make_new_directory", directory)  # not counted in `cut_at`: a new space has hundreds
        if error is not None:
            raise error
        super().make_new_directory(directory)

    @override
    def unlink(self, path: Path) -> None:
        self._call("unlink", path)
        super().unlink(path)

    @override
    def available_bytes(self, directory: Path) -> int:
        return super().available_bytes(directory) if self.free_bytes is None else self.free_bytes

    @override
    def total_and_free_bytes(self, path: Path) -> tuple[int, int]:
        self._call("space", path)
        total, free = super().total_and_free_bytes(path)
        return total, free if self.free_bytes is None else self.free_bytes
