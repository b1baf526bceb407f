"""Routes the file calls of `os` and `open` through the simulated drives, whichever module makes them.

Reads go to the real files. `/proc` describes the simulated host, and `/sys` has no readable file.
"""

import builtins
import errno
import fcntl
import io
import itertools
import os
import posix
import re
import shutil
import stat
from collections.abc import Buffer, Callable, Sequence
from functools import partial
from typing import Any

from chaos.crash.file_model import PAGE_BYTES
from chaos.sim.machine.drives import TOTAL_BYTES, Drive, Inode
from chaos.sim.machine.network import NETWORK, os_error
from chaos.sim.machine.scheduler import WORLD, Process, replace_attributes, wall_time

USER = 1000
"""The user id that owns all simulated files and processes."""

DRIVES: dict[str, Drive] = {}
"""The mounted simulated drives, by the path of their directory with a trailing slash."""

_inodes: dict[int, Inode] = {}  # the inodes of open files, keyed by the file descriptor of a simulated process
_descriptor_owners: dict[int, Process] = {}
_simulated_inode_numbers: dict[tuple[int, int], tuple[int, int]] = {}
_serials = itertools.count(1)
_flock = fcntl.flock


def mount(drive: Drive) -> Drive:
    DRIVES[f"{drive.folder}/"] = drive
    return drive


def resolve_path(path: Any, dir_fd: int | None = None) -> tuple[Drive | None, str]:
    """Return the simulated drive of a path (or None), and the absolute path with the symbolic links in its directories
    resolved.

    Raises OSError if the parent directory cannot be opened.
    """
    fd = posix.open((parts := os.path.split(os.fsdecode(path)))[0] or ".", os.O_PATH, dir_fd=dir_fd)
    try:
        return _find_drive(os.path.normpath(os.path.join(_path_of_descriptor(fd), parts[1])))
    finally:
        posix.close(fd)


def drive_of_file(file: Any) -> Drive | None:
    """Return the simulated drive that a file descriptor or a path is on, or None. Raises OSError if the file does not
    exist."""
    fd = posix.dup(file) if isinstance(file, int) else posix.open(file, os.O_PATH)
    try:
        return _find_drive(_path_of_descriptor(fd))[0]
    finally:
        posix.close(fd)


def _path_of_descriptor(fd: int) -> str:
    return posix.readlink(f"/proc/self/fd/{fd}")


def _find_drive(text: str) -> tuple[Drive | None, str]:
    inside = f"{text}/"
    for folder, drive in DRIVES.items():
        if inside.startswith(folder):
            return drive, text
    return None, text


# ---- descriptors


def _open(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    if flags & os.O_TMPFILE == os.O_TMPFILE:
        return _track_descriptor(posix.open(path, flags, mode), None)
    if flags & (os.O_CREAT | os.O_TRUNC) and (drive := resolve_path(path, dir_fd)[0]):
        drive.begin_io_call()
    is_new = flags & os.O_CREAT and not posix.access(path, os.F_OK, dir_fd=dir_fd)
    fd = posix.open(path, flags & ~os.O_TRUNC, mode, dir_fd=dir_fd)
    drive, path = _find_drive(_path_of_descriptor(fd))
    _track_descriptor(fd, drive.inode(path) if drive else None)
    if is_new and drive:
        drive.record_created_path(path)
    elif flags & os.O_TRUNC and posix.fstat(fd).st_size:
        _truncate(fd, 0)
    return fd


def _track_descriptor(fd: int, inode: Inode | None) -> int:
    _descriptor_owners[fd] = WORLD.process
    WORLD.process.cleanups[fd] = partial(_close_for_exited_process, fd)
    if inode is not None:
        _inodes[fd] = inode
    return fd


def _close_for_exited_process(fd: int) -> None:
    """Close the file of an exited process by pointing its descriptor at /dev/null.

    The descriptor number stays in use, because a finalizer may still close it.
    """
    _inodes.pop(fd, None)
    posix.dup2(null := posix.open(os.devnull, os.O_RDWR), fd)
    posix.close(null)


def _untrack_descriptor(fd: int) -> None:
    _inodes.pop(fd, None)
    _descriptor_owners.pop(fd, WORLD.process).cleanups.pop(fd, None)


def _close(fd: int) -> None:
    _untrack_descriptor(fd)
    posix.close(fd)


def share_descriptor(fd: int) -> Callable[[], int]:
    """Duplicate a descriptor for another simulated process. Return a function that this process calls to receive the
    duplicate."""
    return partial(_track_descriptor, posix.dup(fd), _inodes.get(fd))


def _lock(file: Any, how: int) -> None:
    while True:
        try:
            return _flock(file, how | fcntl.LOCK_NB)
        except BlockingIOError:
            if how & fcntl.LOCK_NB:
                raise
        WORLD.sleep(0.01)


# ---- contents


def _pwrite(fd: int, data: Buffer, offset: int | None = None) -> int:
    """Simulate `os.pwrite`, or `os.write` if there is no offset."""
    if (inode := _inodes.get(fd)) is None:
        return posix.write(fd, data) if offset is None else posix.pwrite(fd, data, offset)
    inode.drive.begin_io_call()
    view, size, start, flags = memoryview(data).cast("B"), inode.size, offset, fcntl.fcntl(fd, fcntl.F_GETFL)
    if start is None:
        start = size if flags & os.O_APPEND else os.lseek(fd, 0, os.SEEK_CUR)
    view = view[: max(1, size + inode.drive.free_bytes - start)]
    inode.drive.consume_space(max(0, start + len(view) - size))
    inode.save_durable_range(start, start + len(view))
    written = posix.write(fd, view) if offset is None else posix.pwrite(fd, view, offset)
    inode.touch()
    if flags & os.O_DSYNC:
        inode.drive.sync(inode)
    return written


def _pwritev(fd: int, buffers: Sequence[Buffer], offset: int) -> int:
    return _pwrite(fd, b"".join(buffers), offset)


def _preadv(fd: int, buffers: Any, offset: int, flags: int = 0) -> int:
    # Simulates a read with RWF_NOWAIT that fails because the page is not cached.
    if flags and (WORLD.random.random() < 0.3 or WORLD.now < _stalled_until(fd)):
        raise os_error(errno.EAGAIN)
    _maybe_fail_read(fd)
    return posix.preadv(fd, buffers, offset)


def _pread(fd: int, length: int, offset: int) -> bytes:
    _maybe_fail_read(fd)
    return posix.pread(fd, length, offset)


def _stalled_until(fd: int) -> float:
    return inode.drive.stalled_until if (inode := _inodes.get(fd)) else 0.0


def _maybe_fail_read(fd: int) -> None:
    while WORLD.now < (until := _stalled_until(fd)):
        WORLD.wait(until)
    if (inode := _inodes.get(fd)) and inode.is_unreadable and WORLD.process.host is inode.drive.host:
        raise inode.drive.injected_error(errno.EIO)


def _truncate(file: Any, size: int, *, only_grows: bool = False) -> None:
    drive, path = (None, "") if isinstance(file, int) else resolve_path(file)
    if (inode := drive.inode(path) if drive else _inodes.get(file)) is None:
        posix.truncate(file, max(size, posix.stat(file).st_size * only_grows))
        return
    inode.drive.begin_io_call()
    if size > inode.size or not only_grows:
        inode.drive.consume_space(size - inode.size)
        inode.save_durable_range(size, inode.size)
        posix.truncate(file, size)
        inode.touch()


def allocate(fd: int, offset: int, length: int, mode: int = 0) -> bool:
    """Simulate fallocate(2). Any nonzero `mode` punches a hole. Preallocated space uses no real memory."""
    if not mode:
        _truncate(fd, offset + length, only_grows=True)
    elif (length := min(length, _inodes[fd].size - offset)) > 0:
        _inodes[fd].drive.free_bytes += _pwrite(fd, bytes(length), offset)
    return True


def _sync(file: Any) -> None:
    if (inode := _inodes.get(file if isinstance(file, int) else file.fileno())) is not None:
        inode.drive.sync(inode)


def _fadvise(fd: int, _offset: int, length: int, advice: int) -> None:
    if advice == os.POSIX_FADV_DONTNEED and not length and (inode := _inodes.get(fd)) and inode.failed:
        inode.drop_cache()


def sync_drive(path: Any) -> None:
    """Simulate syncfs(2): sync the entire drive that contains the path."""
    if (drive := drive_of_file(path)) is not None:
        drive.sync(None)


def _statvfs(path: Any) -> os.statvfs_result:
    drive = drive_of_file(path)
    total, free = (
        one // PAGE_BYTES for one in ((drive.total_bytes, drive.free_bytes) if drive else (TOTAL_BYTES,) * 2)
    )
    return os.statvfs_result((PAGE_BYTES, PAGE_BYTES, total, free, free, 0, 0, 0, 0, 255))


def _stat(path: Any, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
    """Simulate `os.stat` deterministically: inodes are numbered in the order of their first stat, and each drive is a
    separate device."""
    found = posix.stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
    if (numbers := _simulated_inode_numbers.get((found.st_dev, found.st_ino))) is None:
        drive = drive_of_file(path) if follow_symlinks and dir_fd is None else resolve_path(path, dir_fd)[0]
        numbers = (next(_serials), [*DRIVES.values()].index(drive) + 1) if drive else (found.st_ino, 0)
        _simulated_inode_numbers[found.st_dev, found.st_ino] = numbers
    times = (*(found[8],) * 3, *(found.st_mtime,) * 3, *(found.st_mtime_ns,) * 3)
    blocks = PAGE_BYTES, -(-found.st_size // 512), 0
    return os.stat_result((found.st_mode, *numbers, found.st_nlink, USER, USER, found.st_size, *times, *blocks))


def save_inode_numbers() -> list[tuple[int, int, int, int]]:
    """Return the real device and inode of each file on a simulated drive, with its simulated inode and device."""
    return [(*real, *numbers) for real, numbers in _simulated_inode_numbers.items() if numbers[1]]


def restore_inode_numbers(saved: list[tuple[int, int, int, int]]) -> None:
    """Give the files the numbers that an earlier real process has saved. Otherwise they would look like copies."""
    _simulated_inode_numbers.update({one[:2]: one[2:] for one in saved})
    highest = max((one[2] for one in saved), default=0)
    while next(_serials) < highest:
        pass


class CallbackStream(io.BytesIO):
    """A writable stream that passes all data to a callback."""

    def __init__(self, take: Callable[[bytes], object]) -> None:
        self._take = take

    def write(self, data: Buffer, /) -> int:
        self._take(written := bytes(data))
        return len(written)

    def as_text(self) -> io.TextIOWrapper:
        return io.TextIOWrapper(self, "utf-8", write_through=True)


class _File(io.FileIO):
    def write(self, data: Buffer, /) -> int:
        return _pwrite(self.fileno(), data)

    def truncate(self, size: int | None = None, /) -> int:
        _truncate(self.fileno(), size := self.tell() if size is None else size)
        return size

    def close(self) -> None:
        if not self.closed and self.closefd:
            _untrack_descriptor(self.fileno())
        super().close()


def _open_file(opener: Callable[[Any, int], int] | None, path: Any, flags: int) -> int:
    """Open a file for `io.FileIO`, and return its descriptor.

    The descriptor of a directory is not tracked, because `io.FileIO` rejects a directory and closes its descriptor
    without calling `close`.
    """
    fd = opener(path, flags) if opener else _open(path, flags, 0o666)
    if stat.S_ISDIR(posix.fstat(fd).st_mode):
        _untrack_descriptor(fd)
    return fd


def _builtin_open(
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Any = None,
) -> Any:
    opened: Any
    if file in NETWORK.ends:
        return CallbackStream(partial(os.write, file)).as_text()
    if str(file).startswith(("/proc/", "/sys/")):
        opened = io.BytesIO(_read_proc_file(str(file)).encode())
    else:
        file = file if isinstance(file, int) else os.fspath(file)
        opened = _File(file, mode.replace("t", ""), closefd, partial(_open_file, opener))
        if buffering:
            kind = io.BufferedRandom if "+" in mode else io.BufferedReader if "r" in mode else io.BufferedWriter
            opened = kind(opened)
    return opened if "b" in mode else io.TextIOWrapper(opened, encoding, errors, newline, buffering == 1)


def _read_proc_file(path: str) -> str:
    host, drives = WORLD.process.host, [None, *DRIVES.values()]
    if path == "/proc/sys/kernel/random/boot_id":
        return f"{host.name}-{host.booted_at:.6f}\n"
    if path == "/proc/sys/net/ipv4/ip_local_port_range":
        return "32768 60999\n"
    if path == "/proc/self/mountinfo":
        points = enumerate(drive.folder if drive else "/" for drive in drives)
        return "".join(f"{number} 0 4000:{number} / {point} rw - ext4 drive rw\n" for number, point in points)
    if found := re.fullmatch(r"/proc/self/fdinfo/(\d+)", path):
        return f"mnt_id: {drives.index(drive_of_file(int(found[1])))}\n"
    if found := re.fullmatch(r"/proc/(\d+)/stat", path):
        process = WORLD.processes.get(int(found[1]))
        if process is not None and process.code is None and process.host is host:
            return f"{process.pid} (python) S{' 1' * 49}\n"
    raise os_error(errno.ENOENT)


# ---- directory operations


def _mkdir(path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    drive, path = resolve_path(path, dir_fd)
    if drive is not None and not os.path.lexists(path):
        drive.begin_io_call()
        drive.consume_space(PAGE_BYTES)
    posix.mkdir(path, mode)
    if drive is not None:
        drive.record_created_path(path)


def _symlink(target: Any, path: Any, *_: object) -> None:
    drive, path = resolve_path(path)
    posix.symlink(target, path)
    if drive is not None:
        drive.record_created_path(path)


def _remove(remove: Callable[[str], None], path: Any, *, dir_fd: int | None = None) -> None:
    drive, path = resolve_path(path, dir_fd)
    if drive is not None:
        drive.begin_io_call()
    is_folder = stat.S_ISDIR(posix.lstat(path).st_mode)
    if drive is None or is_folder != (remove is posix.rmdir) or (is_folder and posix.listdir(path)):
        remove(path)  # on a simulated drive, the real call only serves to raise the correct error
    else:
        drive.remove(path)


def _rename(source: Any, target: Any) -> None:
    (drive, source), (other, target) = resolve_path(source), resolve_path(target)
    if drive is not other:
        raise os_error(errno.EXDEV)
    if drive is None:
        posix.rename(source, target)
    else:
        drive.begin_io_call()
        drive.rename(source, target)


def _utime(path: Any, times: Any = None, **named: Any) -> None:
    posix.utime(path, times if times or "ns" in named else (wall_time(), wall_time()), **named)


def install() -> None:
    replace_attributes(
        os, open=_open, close=_close, dup=lambda fd: share_descriptor(fd)(), statvfs=_statvfs, utime=_utime
    )
    replace_attributes(
        os, write=_pwrite, pwrite=_pwrite, pwritev=_pwritev, preadv=_preadv, fsync=_sync, fdatasync=_sync
    )
    replace_attributes(
        os, pread=_pread, truncate=_truncate, ftruncate=_truncate, posix_fallocate=allocate, posix_fadvise=_fadvise
    )
    replace_attributes(
        os, mkdir=_mkdir, rename=_rename, replace=_rename, listdir=lambda path=".": sorted(posix.listdir(path))
    )
    replace_attributes(os, **{name: partial(_remove, getattr(posix, name)) for name in ("unlink", "remove", "rmdir")})
    replace_attributes(os, stat=_stat, fstat=_stat, lstat=partial(_stat, follow_symlinks=False), symlink=_symlink)
    replace_attributes(fcntl, flock=_lock)
    replace_attributes(builtins, open=_builtin_open)
    replace_attributes(io, open=_builtin_open)
    vars(shutil).update(_USE_CP_SENDFILE=False, _USE_CP_COPY_FILE_RANGE=False)
    # The descriptor-based `rmtree` cannot be used: it compares simulated inode numbers from `os.fstat` with real ones
    # from `os.scandir`.
    vars(shutil).update(_use_fd_functions=False, _rmtree_impl=vars(shutil)["_rmtree_unsafe"])
