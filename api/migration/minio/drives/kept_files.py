"""Finds the files on MinIO's drives whose removal would fail or would free no space. All functions block on file I/O.

`find_kept_files` changes nothing. It detects hard links, shared extents (Btrfs snapshots and reflinks), the snapshots
that ZFS lists in `.zfs/snapshot`, other mounted file systems, and files that this process cannot delete.

FUSE, network file systems, and ZFS below the root of a dataset do not reveal snapshots. There,
`does_replacing_files_free_space` tests the file system by replacing a few files with identical copies.

Sources: ioctl_iflags(2), and Documentation/filesystems/fiemap.rst of Linux.
"""

import contextlib
import heapq
import os
import shutil
import stat
import struct
import time
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from api.migration.minio.drives.files import FILE_ABSENT_ERRORS, escape_file_name, walk
from cluster.disk import Disk, free_bytes, sync_file
from cluster.limits import KIB, MIB
from cluster.linux import IS_LINUX, fcntl
from cluster.text import human_bytes
from cluster.volumes import volume_of_folder

_GET_FLAGS, _IMMUTABLE_OR_APPEND_ONLY = 0x8008_6601, 0x30  # FS_IOC_GETFLAGS and its flags, from linux/fs.h

_FIEMAP, _EXTENT_LAST, _EXTENT_INLINE, _EXTENT_SHARED = 0xC020_660B, 0x1, 0x200, 0x2000  # from linux/fiemap.h
_FIEMAP_HEADER, _FIEMAP_EXTENT = struct.Struct("=QQIII4x"), struct.Struct("=Q8xQ16xI12x")
_EXTENTS_PER_CALL = 64

_PROBE_BYTES, _PROBE_FILES_MAX = 16 * MIB, 128
_PROBE_FILE_BYTES_MIN = 128 * KIB
"""The test for hidden snapshots replaces files of at least this size, until they add up to `_PROBE_BYTES`."""

_FREE_SPACE_TIMEOUT_S, _POLL_S = 60.0, 0.2
"""How long to wait for the free space to reflect a change. ZFS updates it only after some seconds."""


@dataclass(slots=True)
class KeptFiles:
    """The files of one drive whose removal would fail or would free no space.

    `bytes_by_reason` and `examples` are keyed by a phrase that describes the files. `unverified` has the oldest files
    for which the file system does not reveal whether a snapshot contains them, as a heap of (negated ctime, path).
    """

    bytes_by_reason: Counter[str] = field(default_factory=Counter)
    examples: dict[str, str] = field(default_factory=dict)
    unverified: list[tuple[int, str]] = field(default_factory=list)

    def describe(self) -> Iterator[str]:
        """Yield a phrase for each reason, with the size of the files and an example."""
        for reason, size in self.bytes_by_reason.most_common():
            yield f"{human_bytes(size)} in files that {reason}, such as {escape_file_name(self.examples[reason])}"


def find_kept_files(drive: Path, buckets: Iterable[str], *, has_plain_files: bool) -> KeptFiles:
    """Inspect each file in the buckets of one drive. `has_plain_files` means that the drive has MinIO's `fs` layout.

    Files and folders that cannot be inspected are skipped, because a move does not copy their content either.
    """
    found, reasons_by_device = KeptFiles(), dict[int, str]()
    for path in (path for name in buckets if IS_LINUX for path in walk(f"{drive}/{name}", _visit_folder, _load_inodes)):
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            if status.st_dev not in reasons_by_device:
                reasons_by_device[status.st_dev] = _why_file_system_keeps_files(Path(path).parent, drive)
            reason = reasons_by_device[status.st_dev] or _why_file_is_kept(path, status)
            # MinIO never rewrites a part file, so replacing one is safe even if MinIO is still running. A running MinIO
            # with the `fs` layout is detected by its lock.
            is_replaceable = has_plain_files or Path(path).name.startswith("part.")
            if reason:
                found.bytes_by_reason[reason] += max(status.st_size, status.st_blocks * 512)
                found.examples.setdefault(reason, path)
            elif reason is None and is_replaceable and status.st_size >= _PROBE_FILE_BYTES_MIN:
                push = heapq.heappush if len(found.unverified) < _PROBE_FILES_MAX else heapq.heappushpop
                push(found.unverified, (-status.st_ctime_ns, path))
    return found


def can_delete(path: Path | str) -> bool:
    """Return whether this process may delete or replace a file. Return True if the file does not exist."""
    folder = os.path.dirname(path)
    try:
        status, folder_status = os.lstat(path), os.stat(folder)
    except OSError as error:
        return isinstance(error, FILE_ABSENT_ERRORS)
    if folder_status.st_mode & stat.S_ISVTX and os.geteuid() not in (0, status.st_uid, folder_status.st_uid):
        return False
    return os.access(folder, os.W_OK | os.X_OK) and not _is_protected(folder) and not _is_protected(path)


def does_replacing_files_free_space(found: KeptFiles, scratch: Path) -> bool:
    """Replace the oldest unverified files with identical copies, and return False if that frees no space, because a
    snapshot contains the originals. Return True if the test is not possible.

    `scratch` is a temporary folder on the same drive. A kill leaves each file intact. A replaced file becomes the
    newest, so the next test uses other files.
    """
    shutil.rmtree(scratch, ignore_errors=True)
    if not found.unverified:
        return True
    try:
        scratch.mkdir(mode=0o700, parents=True)
        before, copies, size = _synced_free_bytes(scratch), dict[str, Path](), 0
        for number, (_, path) in enumerate(sorted(found.unverified, reverse=True)):
            if size < _PROBE_BYTES:
                with contextlib.suppress(OSError):  # the file may be damaged
                    size += _copy_with_attributes(path, copy := scratch / str(number))
                    copies[path] = copy
        if not size or all(free > before - size // 2 for free in _poll_free_bytes(scratch)):
            return True
        lowest = _synced_free_bytes(scratch)
        for path, copy in copies.items():
            copy.replace(path)
        # Compare with the lowest value so far, because other programs may write to the drive meanwhile.
        return any(free - (lowest := min(lowest, free)) >= size // 2 for free in _poll_free_bytes(scratch))
    except OSError:
        return True
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _load_inodes(folder: str) -> None:
    for path in islice(_visit_folder(folder), 2):  # the folder of a key has one file
        os.lstat(path)


def _visit_folder(path: str) -> Generator[str, None, list[str]]:
    folders = []
    with contextlib.suppress(OSError), os.scandir(path) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.name)
            elif entry.is_file(follow_symlinks=False):
                yield entry.path
    return folders


def _why_file_system_keeps_files(folder: Path, drive: Path) -> str:
    """Return why deleting any file on the file system of `folder` frees no space on `drive`, or an empty string."""
    if volume_of_folder(folder).file_system != volume_of_folder(drive).file_system:
        return "are on another file system"
    device = folder.stat().st_dev
    for above in (folder := folder.resolve(), *folder.parents):
        with contextlib.suppress(OSError):
            if above.stat().st_dev == device and (snapshots := os.listdir(above / ".zfs/snapshot")):
                return f"may be in the ZFS snapshot {escape_file_name(max(snapshots))}"
    return ""


def _why_file_is_kept(path: str, status: os.stat_result) -> str | None:
    """Return why deleting a file would fail or free no space. Return an empty string if it frees the file's space, and
    None if the file system does not reveal that."""
    if status.st_nlink > 1:
        return "have hard links"
    if not can_delete(path):
        return "this user cannot delete"
    try:
        flags = _combined_extent_flags(path)
    except OSError:
        return None
    if flags & _EXTENT_SHARED:
        return "a snapshot or a reflink shares"
    return "are stored in the file system's metadata" if flags & _EXTENT_INLINE else ""


@contextlib.contextmanager
def _opened(path: Path | str) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _is_protected(path: Path | str) -> bool:
    """Return whether a file or folder has the attribute immutable or append-only of chattr(1)."""
    with contextlib.suppress(OSError), _opened(path) as descriptor:
        return bool(
            struct.unpack_from("I", fcntl.ioctl(descriptor, _GET_FLAGS, bytes(8)))[0] & _IMMUTABLE_OR_APPEND_ONLY
        )
    return False


def _combined_extent_flags(path: str) -> int:
    """Return the flags that any extent of a file has. Raises OSError if the file system does not report extents."""
    combined, start, buffer = 0, 0, bytearray(_FIEMAP_HEADER.size + _EXTENTS_PER_CALL * _FIEMAP_EXTENT.size)
    with _opened(path) as descriptor:
        while not combined & (_EXTENT_LAST | _EXTENT_SHARED):
            _FIEMAP_HEADER.pack_into(buffer, 0, start, 2**63 - 1 - start, 0, 0, _EXTENTS_PER_CALL)
            fcntl.ioctl(descriptor, _FIEMAP, buffer)
            if not (count := _FIEMAP_HEADER.unpack_from(buffer)[3]):
                break
            for offset, length, flags in [*_FIEMAP_EXTENT.iter_unpack(buffer[_FIEMAP_HEADER.size :])][:count]:
                combined, start = combined | flags, offset + length
    return combined


def _copy_with_attributes(path: str, copy: Path) -> int:
    """Durably copy a file with its owner, mode and times, and return the bytes that the original occupies."""
    with open(path, "rb") as source, copy.open("xb") as target:
        shutil.copyfileobj(source, target, MIB)  # not `copyfile`, which may share the original's blocks
        target.flush()
        status = os.fstat(source.fileno())
        os.fchown(target.fileno(), status.st_uid, status.st_gid)
        shutil.copystat(path, copy)
        sync_file(target)
    return min(status.st_size, status.st_blocks * 512)


def _synced_free_bytes(folder: Path) -> int:
    Disk().sync_filesystem(folder)
    return free_bytes(folder)


def _poll_free_bytes(folder: Path) -> Iterator[int]:
    """Yield the free space repeatedly, until `_FREE_SPACE_TIMEOUT_S` have passed."""
    until = time.monotonic() + _FREE_SPACE_TIMEOUT_S
    yield _synced_free_bytes(folder)
    while time.monotonic() < until:
        time.sleep(_POLL_S)
        yield _synced_free_bytes(folder)
