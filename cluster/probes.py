"""Watches files and drives at rest, without a write. All functions block."""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.disk import Disk


class WatchedFiles:
    """Notices changes of some files and folders without any access to their drive.

    An open descriptor keeps the name and the inode of each one in the kernel's memory. It also keeps the file system
    from being unmounted, until `close`.
    """

    def __init__(self) -> None:
        self._descriptors: list[int] = []
        self._versions: dict[Path, object] | None = None

    def watch(self, paths: Iterable[Path]) -> None:
        """Take the present state of those of the paths that exist. Call this before reading them."""
        self.close()
        versions = {}
        for path in paths:
            with suppress(OSError):
                self._descriptors.append(os.open(path, os.O_PATH | os.O_CLOEXEC))
                versions[path] = _version(path)
        self._versions = versions or None

    def have_changed(self) -> bool:
        """Whether one of the paths was written, replaced or hidden since `watch`. True if nothing is watched."""
        with suppress(OSError):
            return self._versions is None or any(_version(path) != one for path, one in self._versions.items())
        return True

    def close(self) -> None:
        descriptors, self._descriptors, self._versions = self._descriptors, [], None
        for descriptor in descriptors:
            with suppress(OSError):
                os.close(descriptor)


def _version(path: Path) -> object:
    facts = path.stat()
    return facts.st_dev, facts.st_ino, facts.st_mtime_ns, facts.st_ctime_ns, facts.st_size


def probe_for_writes(file: Path) -> None:
    """Wait while the file system of a file is frozen. Raises OSError (EROFS, EIO) if it takes no writes.

    The kernel asks the file system for the right to write before it finds that the file is no folder to remove.
    """
    try:
        os.rmdir(file)
    except OSError as error:
        if error.errno in (errno.EROFS, errno.EIO):
            raise


def probe_by_reading(files: Iterable[Path]) -> None:
    """Read one of the files from its drive, past the page cache. Raises OSError (EIO) if the drive delivers none of
    them. A single bad sector or a missing file is no failure of the drive."""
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
