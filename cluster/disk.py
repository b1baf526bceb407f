"""Disk access: blocking system calls on files and folders.

`Disk` is the single point of fault injection. The journal and the chunk store access their files only through `Disk`.
Tests substitute a subclass that fails, records calls, or loses unsynced data in a simulated power cut. All other code
uses the functions of this module, and the linter forbids sync calls elsewhere. Methods and functions raise OSError.

FUSE needs more than the usual calls. The kernel does not pass syncfs on to a FUSE server, and reports success for the
fsync of a directory if the server does not implement it, as with mergerfs and bindfs. On FUSE, both are therefore
followed by sync(2), which reaches the file systems below the server even from inside a container. It takes longer while
other programs write much data, and can wake sleeping drives.

Source: man 2 fallocate, fdatasync, flock, openat2, preadv2, rename, statfs, sync, sync_file_range.
"""

import ctypes
import errno
import os
import stat
import struct
import sys
from collections.abc import Buffer, Sequence
from pathlib import Path
from typing import IO
lazy import shutil
lazy import tempfile

from cluster.btrfs import read_quota
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.linux import IS_LINUX, fcntl, libc
from trilith._file_lock import is_same_file as is_same_file  # noqa: PLC0414 - re-exported
from trilith._file_lock import lock_file as lock_file  # noqa: PLC0414

DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
"""The errno values for a full disk and for an exceeded quota."""

_NO_FALLOCATE = (errno.EOPNOTSUPP, errno.ENOSYS)

_NO_LOCKS = (errno.EBADF, errno.ENOLCK, errno.EOPNOTSUPP)
"""Error codes of file systems that cannot lock, or lock only files open for writing (flock(2), 'NFS details')."""

_INODES_MIN = 1000
"""The number of inodes to leave free for uploads in progress and for other users of the disk."""

_SYNC_FILE_RANGE_WRITE = 2  # constant from linux/fs.h
_RWF_NOWAIT = 8
_OPENAT2, _AT_FDCWD, _RESOLVE_CACHED = 437, -100, 0x20  # from linux/openat2.h; glibc has no wrapper for openat2
_READ_AHEAD_BYTES = MIB // 4  # Linux ignores the part of a request that exceeds one transfer of the drive
_IOV_MAX = 1024  # the most buffers that one pwritev(2) accepts
_KEEP_SIZE = 1  # FALLOC_FL_KEEP_SIZE
_PUNCH_HOLE = 3  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE from linux/falloc.h
_FUSE_SUPER_MAGIC = 0x6573_5546  # from linux/magic.h
_BTRFS_SUPER_MAGIC = 0x9123_683E
_Statfs = ctypes.c_long * 32  # large enough for struct statfs, whose first field is the type

type Bytes = bytes | memoryview
type StrPath = str | Path


class Disk:
    """File system calls wrapped as methods, so that a subclass can inject faults."""

    # Operations on folders and file names

    def list_directory(self, directory: StrPath) -> list[str]:
        """Return the names of a folder's entries, in arbitrary order."""
        return os.listdir(directory)

    def exists(self, path: Path) -> bool:
        """Return whether the path exists, without following a symbolic link."""
        try:
            os.lstat(path)
        except FileNotFoundError:
            return False
        return True

    def is_directory(self, path: Path) -> bool:
        """Return whether the path is a directory. A symbolic link to a directory does not count."""
        return stat.S_ISDIR(os.lstat(path).st_mode)

    def make_directory(self, directory: Path) -> None:
        """Make a folder (0700) and its parents, unless it exists."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def make_new_directory(self, directory: StrPath) -> None:
        """Make a folder (0700) that must not exist yet. Its parent must exist, so that nothing is ever created on the
        mount point of a missing disk."""
        os.mkdir(directory, 0o700)

    def remove_directory(self, directory: Path) -> None:
        """Remove an empty folder."""
        os.rmdir(directory)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file; an existing target is replaced."""
        os.rename(source, target)

    def unlink(self, path: Path) -> None:
        """Remove a file."""
        os.unlink(path)

    def sync_directory(self, directory: Path) -> None:
        """Sync a folder, so that the creation, renaming and removal of its entries are durable."""
        sync_directory(directory)

    def sync_new_name(self, file: Path) -> None:
        """Make the directory entry of a file durable that was created or renamed without replacing another file."""
        if is_on_fuse(file):
            sync_new_name_on_fuse(file)
        else:
            self.sync_directory(file.parent)

    def sync_filesystem(self, path: Path) -> None:
        """Sync the entire file system that contains this path, which may be a symbolic link. See syncfs(2)."""
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if libc.syncfs(fd) != 0:
                code = ctypes.get_errno()
                raise OSError(code, os.strerror(code), str(path))
        finally:
            self.close(fd)
        if is_on_fuse(path):
            os.sync()

    def available_bytes(self, directory: Path) -> int:
        """Return the free space of the folder's file system, in bytes."""
        return free_bytes(directory)

    def total_and_free_bytes(self, path: Path) -> tuple[int, int]:
        """Return the (total, free) bytes within the file system and its quota. Free is 0 if no inodes are left."""
        total, free = _space_within_quota(path, found := os.statvfs(path))
        return total, 0 if _lacks_inodes(found) else free

    # Operations on files

    def lock(self, path: Path) -> int:
        """Create the file if needed, lock it, and return the descriptor that holds the lock. See `lock_file`."""
        return lock_file(path)

    def create(self, path: Path) -> int:
        """Open an empty file (0600) for reading and writing; an existing one is truncated."""
        return open_without_access_time(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC)

    def create_new(self, path: Path) -> int:
        """Open a new file (0600) for writing; the name must not exist, not even as a symbolic link."""
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)

    def create_unnamed(self, directory: Path) -> int:
        """Open a new file in a folder, which disappears when it is closed."""
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            return os.dup(file.fileno())

    def open(self, path: Path) -> int:
        """Open an existing file for reading and writing."""
        return open_without_access_time(path, os.O_RDWR | os.O_CLOEXEC)

    def open_readonly(self, path: Path) -> int:
        """Open a file or folder for reading; a symbolic link is refused."""
        return open_without_access_time(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)

    def close(self, fd: int) -> None:
        """Close a descriptor."""
        os.close(fd)

    def size(self, fd: int) -> int:
        """Return the size of the file in bytes, including preallocated zeros."""
        return os.fstat(fd).st_size

    def read(self, fd: int, length: int, offset: int) -> bytes:
        """Read `length` bytes at `offset`. Returns fewer bytes only at the end of the file."""
        data = os.pread(fd, length, offset)
        while len(data) < length and (more := os.pread(fd, length - len(data), offset + len(data))):
            data += more
        return data

    def read_into(self, fd: int, view: memoryview, offset: int) -> int:
        """Fill a buffer from the file and return the number of bytes read, which is less only at the end of the
        file."""
        done = os.preadv(fd, [view], offset)
        while done < len(view) and (more := os.preadv(fd, [view[done:]], offset + done)):
            done += more
        return done

    def open_nowait(self, path: bytes) -> int:
        """Open a file for reading if the kernel has its whole path in memory, and raise BlockingIOError otherwise.
        Raises another OSError on Linux before 5.12, and for a file of another user."""
        # Without O_NOATIME, even a read from the page cache waits for the file system's journal.
        how = struct.pack("3Q", os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOATIME, 0, _RESOLVE_CACHED)
        return check_libc_result(libc.syscall(_OPENAT2, _AT_FDCWD, path, how, ctypes.c_size_t(len(how))))

    def needs_drive_to_open(self, path: Path) -> bool:
        """Return whether opening a file would read from its drive. Returns False on Linux before 5.12, which cannot
        report that."""
        how = struct.pack("3Q", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
        if (fd := libc.syscall(_OPENAT2, _AT_FDCWD, bytes(path), how, ctypes.c_size_t(len(how)))) < 0:
            return ctypes.get_errno() == errno.EAGAIN
        os.close(fd)
        return False

    def read_nowait(self, fd: int, view: memoryview, offset: int) -> int:
        """Read only from the page cache. May return fewer bytes than the file has.

        Raises BlockingIOError if the disk would have to be read. Always raises it if `SUPPORTS_CACHE_ONLY_READS` is
        False.
        """
        try:
            return os.preadv(fd, [view], offset, _RWF_NOWAIT)
        except NotImplementedError:  # Python builds for old systems, such as conda's, lack preadv2
            return _read_nowait_by_libc(fd, view, offset)

    def write(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        """Write the buffers consecutively and return the number of bytes written, which may be short. See
        `write_all`."""
        if len(buffers) == 1:  # uses pwrite, because `chaos.faults.disk_errors` injects errors only into pwrite64
            return os.pwrite(fd, buffers[0], offset)
        return os.pwritev(fd, buffers, offset)

    def allocate(self, fd: int, offset: int, length: int) -> None:
        """Preallocate bytes [offset, offset + length), which nobody has written yet; they read as zeros."""
        if not allocate(fd, offset, length):
            for start in range(offset, offset + length, MIB):
                write_all(self, fd, bytes(min(MIB, offset + length - start)), start)

    def punch_hole(self, fd: int, offset: int, length: int) -> None:
        """Punch a hole: free a range of a file, which then reads as zeros. Does nothing if the file system lacks
        support."""
        allocate(fd, offset, length, _PUNCH_HOLE)

    def truncate(self, fd: int, size: int) -> None:
        """Truncate a file to `size` bytes."""
        os.ftruncate(fd, size)

    def fdatasync(self, fd: int) -> None:
        """Make a file's bytes and its size durable."""
        os.fdatasync(fd)

    def fsync(self, fd: int) -> None:
        """Make a file's bytes and all its attributes durable."""
        os.fsync(fd)

    # Hints to the kernel

    def set_direct_io(self, fd: int, bypass: bool) -> None:
        """Turn direct I/O on or off for subsequent writes, which then bypass the page cache. See O_DIRECT in open(2).

        Fails with EINVAL if the file system does not support direct writes. A direct write fails with EINVAL too if its
        memory, offset or length is not aligned. Direct writes still need `fdatasync`.
        """
        flags = fcntl.fcntl(fd, fcntl.F_GETFL) & ~os.O_DIRECT
        fcntl.fcntl(fd, fcntl.F_SETFL, flags | os.O_DIRECT if bypass else flags)

    def reserve_extent(self, fd: int, length: int) -> None:
        """Allocate the first `length` bytes of a file together, without changing its size. Does nothing if the file
        system lacks support."""
        allocate(fd, 0, length, _KEEP_SIZE)

    def start_writeback(self, fd: int, offset: int, length: int) -> None:
        """Start writing a range to the disk with sync_file_range(2). This is only a hint, and never fails.

        The call does not wait, so the next `fdatasync` reports any write errors. Measured: concurrent puts take 5 to 20
        % less time.
        """
        if _sync_file_range is not None:
            _sync_file_range(fd, ctypes.c_int64(offset), ctypes.c_int64(length), _SYNC_FILE_RANGE_WRITE)

    def read_ahead(self, fd: int, offset: int, length: int) -> None:
        """Start reading a range into the page cache."""
        for start in range(offset, offset + length, _READ_AHEAD_BYTES):
            os.posix_fadvise(fd, start, min(_READ_AHEAD_BYTES, offset + length - start), os.POSIX_FADV_WILLNEED)

    def load_into_cache(self, fd: int, offset: int, length: int) -> None:
        """Wait until a range is in the page cache, without copying it. Raises OSError.

        The kernel allocates large folios for a sequential read, but not for `read_ahead`. So this takes a quarter of
        the CPU time (measured).
        """
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_SEQUENTIAL)
        with open(os.devnull, "wb", buffering=0) as sink:
            os.sendfile(sink.fileno(), fd, offset, length)

    def drop_cache(self, fd: int) -> None:
        """Drop a file's clean pages from the page cache, so that the next read reaches the disk."""
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def random_bytes(self, length: int) -> bytes:
        """Return unpredictable bytes. This is a method so that a simulation can make the bytes repeatable."""
        return os.urandom(length)


class ReadOnlyDisk(Disk):
    """A `Disk` that opens all files read-only, for use on a read-only file system."""

    def open(self, path: Path) -> int:
        return self.open_readonly(path)


def open_without_access_time(path: Path | str, flags: int) -> int:
    """Open a file so that reading it does not write its inode, for which even a cached read would wait for the drive.
    A new file gets the mode 0600."""
    try:
        return os.open(path, flags | getattr(os, "O_NOATIME", 0), 0o600)
    except PermissionError:  # only the file's owner may use O_NOATIME
        return os.open(path, flags, 0o600)


def write_all(disk: Disk, fd: int, data: Bytes | list[Bytes], offset: int) -> None:
    """Write a buffer, or a list of consecutive buffers, completely. Continues after short writes."""
    views = [memoryview(buffer) for buffer in (data if isinstance(data, list) else [data]) if buffer]
    while views:
        written = disk.write(fd, views[:_IOV_MAX], offset)
        if written <= 0:
            raise OSError(f"write of {sum(map(len, views))} bytes at offset {offset} wrote nothing")
        offset += written
        while views and written >= len(views[0]):
            written -= len(views.pop(0))
        if written:
            views[0] = views[0][written:]


def write_file(file: Path, content: Buffer, mode: int = 0o666) -> None:
    """Replace a file's content atomically and durably. A new file gets the permissions `mode`, less the umask.

    Only one writer may run at a time, because the temporary file is always `NAME.new`.
    """
    new = file.with_name(f"{file.name}.new")
    try:
        with open(new, "wb", opener=lambda path, flags: os.open(path, flags, mode)) as opened:
            opened.write(content)
            sync_file(opened)
    except OSError as error:
        # Add the file name, which write errors lack, so that the message identifies the full drive.
        error.filename = error.filename or str(file)
        raise
    new.replace(file)
    sync_directory(file.parent)


def sync_file(file: IO[bytes] | int) -> None:
    """Flush and sync the content of an open file. Its directory entry needs a separate `sync_directory`.

    After a failure the content must be written again, because a second sync succeeds without storing it.
    """
    if not isinstance(file, int):
        file.flush()
        file = file.fileno()
    os.fsync(file)


def sync_file_and_drop_cache(file: Path) -> None:
    """Sync a file and drop it from the page cache, so that later reads return only durable data.

    The cache is dropped even if the sync raises OSError. A killed writer leaves its last write in the page cache, and a
    failed sync leaves cached pages that never reached the drive.
    """
    with file.open("rb") as opened:
        try:
            os.fsync(opened.fileno())
        finally:
            Disk().drop_cache(opened.fileno())


def sync_directory(directory: Path) -> None:
    """Sync a folder, so that the creation, renaming and removal of its entries are durable."""
    if sys.platform == "win32":  # Windows cannot open a folder
        return
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
    if is_on_fuse(directory):
        os.sync()


def sync_new_name_on_fuse(file: Path) -> None:
    """Make a new directory entry on FUSE durable, without the sync of all drives that `sync_directory` needs there.

    FUSE passes on the fsync of a file, which on ext4, XFS, btrfs and ZFS also commits the file's creation or rename.
    This is not enough if the file has replaced another one, because a pool may have had that one on a different drive.
    """
    with file.open("rb") as opened:
        os.fsync(opened.fileno())


def is_on_fuse(path: Path) -> bool:
    """Return whether the path exists and is on a FUSE file system."""
    return _has_file_system_type(path, _FUSE_SUPER_MAGIC)


def is_on_btrfs(path: Path) -> bool:
    """Return whether the path exists and is on btrfs."""
    return _has_file_system_type(path, _BTRFS_SUPER_MAGIC)


def _has_file_system_type(path: Path, magic: int) -> bool:
    found = _Statfs()
    return IS_LINUX and libc.statfs(os.fsencode(path), found) == 0 and found[0] & 0xFFFF_FFFF == magic


def free_bytes(directory: Path) -> int:
    """Return the free space of the folder within its file system and its quota, in bytes."""
    return _space_within_quota(directory, os.statvfs(directory))[1]


def total_and_free_bytes(path: Path) -> tuple[int, int]:
    """Return the (total, free) bytes of a path within its file system and its quota."""
    if is_on_btrfs(path):
        return _space_within_quota(path, os.statvfs(path))
    total, _, free = shutil.disk_usage(path)  # unlike statvfs, this also works on Windows
    return total, free


def _space_within_quota(path: Path, found: os.statvfs_result) -> tuple[int, int]:
    total, free = found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize
    # btrfs reports no inodes, which spares most other file systems a second system call.
    if not found.f_files and is_on_btrfs(path) and (quota := read_quota(path, found.f_fsid)):
        return min(total, quota[0]), min(free, quota[1])
    return total, free


def is_read_only(path: Path) -> bool:
    """Return whether the path is on a read-only file system. Mount flags alone would miss read-only btrfs snapshots."""
    is_refused = libc.access(os.fsencode(path), os.W_OK) != 0 and ctypes.get_errno() == errno.EROFS
    return is_refused or bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def describe_inode_shortage(directory: Path) -> str:
    """Return an error message if the folder's file system has too few free inodes, or the empty string otherwise."""
    if not _lacks_inodes(found := os.statvfs(directory)):
        return ""
    return f"the drive of {directory} has {found.f_favail} inodes free, and {_INODES_MIN} are needed"


def _lacks_inodes(found: os.statvfs_result) -> bool:
    return found.f_files > 0 and found.f_favail < _INODES_MIN  # btrfs has no inode limit, and reports 0 for both


def allocate(fd: int, offset: int, length: int, mode: int = 0) -> bool:
    """Preallocate bytes [offset, offset + length), keeping existing content. Return False if that is not supported.

    `os.posix_fallocate` is unsafe here: on a file system without support, glibc emulates it by writing a byte into
    every block, which overwrites what another thread writes there concurrently.
    """
    code = errno.EINTR
    while code == errno.EINTR:
        if libc.fallocate(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length)) == 0:
            return True
        code = ctypes.get_errno()
    if code in _NO_FALLOCATE:
        return False
    raise OSError(code, os.strerror(code))


def lock_folder(folder: Path, *, busy: Exception | None = None) -> int:
    """Lock a folder for this process and return the descriptor, as `lock_file` does for a file.

    Raises Refused (CannotLock) if the file system cannot lock folders.
    """
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(fd)
        if busy and isinstance(error, BlockingIOError):
            raise busy from None
        if error.errno not in _NO_LOCKS:
            raise
        raise Refused(
            "CannotLock",
            f"{folder} is on a file system that cannot lock a directory ({error.strerror}), which is common for "
            "network file systems. Without a lock, two processes could use the directory at the same time. "
            "Move it to a local disk",
        ) from error
    return fd


def check_libc_result(result: int) -> int:
    """Return the result of a call to the C library, or raise OSError if the result is negative. The library must be
    loaded with `use_errno`."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def _read_nowait_by_libc(fd: int, view: memoryview, offset: int) -> int:
    if _preadv2 is None:
        raise BlockingIOError(errno.EAGAIN, "the C library has no preadv2")
    memory = (ctypes.c_char * 0).from_buffer(view)
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(memory), view.nbytes)
    return check_libc_result(_preadv2(fd, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT))


_sync_file_range = getattr(libc, "sync_file_range", None)
_preadv2 = getattr(libc, "preadv64v2", None)

SUPPORTS_CACHE_ONLY_READS = hasattr(os, "RWF_NOWAIT") or _preadv2 is not None
"""Whether this system supports non-blocking reads that are served only from the page cache (RWF_NOWAIT)."""
