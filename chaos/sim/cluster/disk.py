"""An in-memory disk that loses unsynced data in a power cut, tears writes, and fails on demand.

Each file has its content in the page cache, its durable content, and the pending writes between the two. A power cut
keeps any subset of the pending writes, possibly in part, and any subset of the pending directory changes. A failed
fdatasync permanently drops the pending writes while the cache still shows them, as Linux does. Sources: 'Can
Applications Recover from fsync Failures?' (ATC 2020); 'All File Systems Are Not Created Equal' (OSDI 2014).
"""

from collections.abc import Buffer, Callable, Collection, Sequence
from functools import lru_cache
from pathlib import Path

from cluster.disk import Disk, StrPath

type SurvivingBytes = Callable[[int], int]
"""A function that, given the length of a pending write, returns how many of its leading bytes survive a power cut."""


class _File:
    def __init__(self) -> None:
        self.cache = bytearray()
        self.durable = bytearray()
        self.pending: list[tuple[int, bytes | None]] = []  # (offset, data), or (size, None) for a change of size

    def change(self, offset: int, data: bytes | None) -> None:
        _apply_write(self.cache, offset, data)
        self.pending.append((offset, data))

    def copy(self) -> _File:
        other = _File()
        other.cache, other.durable, other.pending = bytearray(self.cache), bytearray(self.durable), list(self.pending)
        return other

    def copy_after_power_cut(self, keep: SurvivingBytes) -> _File:
        other = _File()
        other.durable[:] = self.durable
        for offset, data in self.pending:
            kept = keep(1 if data is None else len(data))
            if kept:
                _apply_write(other.durable, offset, None if data is None else data[:kept])
        other.cache[:] = other.durable
        return other

    def split_writes_into_sectors(self, sector_bytes: int) -> None:
        pieces: list[tuple[int, bytes | None]] = []
        for offset, data in self.pending:
            if data is None:
                pieces.append((offset, None))
                continue
            begin = 0
            while begin < len(data):
                end = min(len(data), begin + sector_bytes - (offset + begin) % sector_bytes)
                pieces.append((offset + begin, data[begin:end]))
                begin = end
        self.pending = pieces

    def sync(self) -> None:
        for offset, data in self.pending:
            _apply_write(self.durable, offset, data)
        self.pending = []


@lru_cache
def _cached_parent(path: Path) -> Path:
    """Return `path.parent` from a cache, because computing it is the most expensive path operation in this module."""
    return path.parent


def _apply_write(content: bytearray, offset: int, data: bytes | None) -> None:
    if data is None:
        del content[offset:]
        content.extend(bytes(offset - len(content)))
        return
    content.extend(bytes(max(0, offset + len(data) - len(content))))
    content[offset : offset + len(data)] = data


class MemoryDisk(Disk):
    """An in-memory disk that can simulate crashes, power cuts and I/O errors.

    `on_call` is called with the name of each modifying operation before the operation runs, and may raise OSError to
    make it fail.
    """

    def __init__(self) -> None:
        self.names_cached: dict[Path, _File] = {}
        self.names_durable: dict[Path, _File] = {}
        self.names_pending: list[tuple[str, Path, Path]] = []
        self.calls: list[str] = []
        self.on_call: Callable[[str], None] = lambda name: None
        self.write_bytes_max = 1 << 30
        self._open: dict[int, _File] = {}
        self._locks: dict[int, Path] = {}
        self._last_fd = 2
        self._randoms = 0

    def _record_call(self, name: str) -> None:
        self.calls.append(name)
        self.on_call(name)

    def _next_fd(self) -> int:
        self._last_fd += 1
        return self._last_fd

    def make_directory(self, directory: Path) -> None:
        self._record_call("make_directory")

    def list_directory(self, directory: StrPath) -> list[str]:
        return [path.name for path in self.names_cached if _cached_parent(path) == directory]

    def lock(self, path: Path) -> int:
        if path in self._locks.values():
            raise BlockingIOError(f"{path} is locked")
        fd = self._next_fd()
        self._locks[fd] = path
        return fd

    def open(self, path: Path) -> int:
        if path not in self.names_cached:
            raise FileNotFoundError(path)
        fd = self._next_fd()
        self._open[fd] = self.names_cached[path]
        return fd

    def create(self, path: Path) -> int:
        self._record_call("create")
        self.names_pending.append(("link", path, path))
        self.names_cached[path] = _File()
        return self.open(path)

    def close(self, fd: int) -> None:
        if self._locks.pop(fd, None) is None:
            del self._open[fd]

    def size(self, fd: int) -> int:
        return len(self._open[fd].cache)

    def read(self, fd: int, length: int, offset: int) -> bytes:
        self.on_call("read")
        return bytes(self._open[fd].cache[offset : offset + length])

    def write(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        self._record_call("write")
        some = b"".join(buffers)[: self.write_bytes_max]
        self._open[fd].change(offset, some)
        return len(some)

    def allocate(self, fd: int, offset: int, length: int) -> None:
        self._record_call("allocate")
        if offset + length > len(self._open[fd].cache):
            self._open[fd].change(offset + length, None)

    def available_bytes(self, directory: Path) -> int:
        """Always report plenty of free space. A later write can still fail with a simulated full disk."""
        return 1 << 40

    def truncate(self, fd: int, size: int) -> None:
        self._record_call("truncate")
        self._open[fd].change(size, None)

    def fdatasync(self, fd: int) -> None:
        try:
            self._record_call("fdatasync")
        except OSError:
            self._open[fd].pending = []
            raise
        self._open[fd].sync()

    def fsync(self, fd: int) -> None:
        self.fdatasync(fd)

    def sync_directory(self, directory: Path) -> None:
        self._record_call("sync_directory")
        elsewhere = {path: file for path, file in self.names_durable.items() if _cached_parent(path) != directory}
        here = {path: file for path, file in self.names_cached.items() if _cached_parent(path) == directory}
        self.names_durable = elsewhere | here
        self.names_pending = [change for change in self.names_pending if _cached_parent(change[1]) != directory]

    def rename(self, source: Path, target: Path) -> None:
        self._record_call("rename")
        self.names_pending.append(("rename", source, target))
        self.names_cached[target] = self.names_cached.pop(source)

    def unlink(self, path: Path) -> None:
        self._record_call("unlink")
        self.names_pending.append(("unlink", path, path))
        del self.names_cached[path]

    def random_bytes(self, length: int) -> bytes:
        self._randoms += 1
        return (0x9E3779B97F4A7C15 * self._randoms % 2**64).to_bytes(8, "little")[:length]

    def _files(self) -> dict[int, _File]:
        """Return all files by object id, because one file may have several names."""
        return {id(file): file for file in (*self.names_cached.values(), *self.names_durable.values())}

    # ---- crashes

    def split_writes_into_sectors(self, sector_bytes: int) -> None:
        """Split the pending writes into sectors, so that a power cut keeps or loses each sector separately."""
        for file in self._files().values():
            file.split_writes_into_sectors(sector_bytes)

    def kill(self) -> MemoryDisk:
        """Return the disk as it is after a process crash: the page cache is kept, and no file is open."""
        return self.copy()

    def power_cut(self, keep: SurvivingBytes, names_kept: Collection[int] = ()) -> MemoryDisk:
        """Return the disk as it is after a power cut. Everything on the returned disk is durable.

        `keep` decides how much of each pending write survives. `names_kept` has the indexes of the pending directory
        changes that survive.
        """
        other = MemoryDisk()
        other._randoms = self._randoms
        names = dict(self.names_durable)
        for kind, source, target in (self.names_pending[at] for at in sorted(names_kept)):
            match kind:
                case "link":
                    names[target] = self.names_cached.get(target) or _File()
                case "rename":
                    names.pop(source, None)
                    names[target] = self.names_cached.get(target) or _File()
                case _:
                    names.pop(target, None)
        survivors = {at: file.copy_after_power_cut(keep) for at, file in self._files().items()}
        other.names_cached = {path: survivors[id(file)] for path, file in names.items() if id(file) in survivors}
        other.names_durable = dict(other.names_cached)
        return other

    def exists(self, path: Path) -> bool:
        return path in self.names_cached

    def flip_bit(self, path: Path, bit: int) -> None:
        """Corrupt a file by flipping one bit in both its durable and its cached content."""
        file = self.names_cached[path]
        for content in (file.cache, file.durable):
            content[bit // 8] ^= 1 << bit % 8

    def copy(self) -> MemoryDisk:
        """Return an independent copy of the disk, with no open files."""
        other = MemoryDisk()
        files = {at: file.copy() for at, file in self._files().items()}
        other.names_cached = {path: files[id(file)] for path, file in self.names_cached.items()}
        other.names_durable = {path: files[id(file)] for path, file in self.names_durable.items()}
        other.names_pending = list(self.names_pending)
        other._randoms = self._randoms
        return other
