"""Watches idle files and probes drives without writing to them. All functions block."""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.disk import Disk


class WatchedFiles:
    """Detects changes to a set of files and folders without accessing their drive.

    An open descriptor keeps the name and the inode of each path in the kernel's cache. It also prevents unmounting the
    file system until `close` is called.
    """

    def __init__(self) -> None:
        self._descriptors: list[int] = []
        self._versions: dict[Path, object] | None = None

    def watch(self, paths: Iterable[Path]) -> None:
        """Record the current state of those paths that exist. Call this before reading them."""
        self.close()
        versions = {}
        for path in paths:
            with suppress(OSError):
                self._descriptors.append(os.open(path, os.O_PATH | os.O_CLOEXEC))
                versions[path] = _stat_signature(path)
        self._versions = versions or None

    def have_changed(self) -> bool:
        """Return whether a path was written, replaced or mounted over since `watch`. True if nothing is watched."""
        with suppress(OSError):
            return self._versions is None or any(_stat_signature(path) != one for path, one in self._versions.items())
        return True

    def close(self) -> None:
        descriptors, self._descriptors, self._versions = self._descriptors, [], None
        for descriptor in descriptors:
            with suppress(OSError):
                os.close(descriptor)


def _stat_signature(path: Path) -> object:
    info = path.stat()
    return info.st_dev, info.st_ino, info.st_mtime_ns, info.st_ctime_ns, info.st_size


def check_file_system_writable(file: Path) -> None:
    """Check that the file system of a file accepts writes, without writing. Blocks while the file system is frozen.

    Raises OSError (EROFS, EIO) otherwise. The probe is an rmdir: the kernel requests write access before it detects
    that the file is not a directory.
    """
    try:
        os.rmdir(file)
    except OSError as error:
        if error.errno in (errno.EROFS, errno.EIO):
            raise


def check_drive_readable(files: Iterable[Path]) -> None:
    """Check that a drive is readable by reading one of the files, bypassing the page cache.

    Raises OSError (EIO) if all of the files fail. A single bad sector or a missing file does not count as a drive
    failure.
    """
    disk, errors = Disk(), []
    for file in files:
        try:
            descriptor = disk.open_readonly(file)
            try:
                disk.drop_cache(descriptor)
                os.pread(descriptor, 1, 0)
            finally:
                disk.close(descriptor)
        except OSError as error:
            errors.append(error)
        else:
            return
    if errors and all(error.errno == errno.EIO for error in errors):
        raise errors[0]
