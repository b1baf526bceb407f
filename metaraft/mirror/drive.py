"""A member's access to a chunk daemon's folder, where it keeps its mirror. That drive may fail or hang at any time.

Each access runs in a thread that the member can abandon, and leaves no file open. No file is mapped into memory,
because a failing drive would kill the member with SIGBUS, and a hanging drive would hold the interpreter lock.
"""

import errno
import math
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import trio

from cluster.disk import DISK_FULL_ERRNOS, Disk, write_all
from cluster.errors import TrilithError, Unavailable
from cluster.limits import CHUNK_BYTES, DRIVE_GIVE_UP_S, DRIVE_WAIT_S, MIB
from cluster.mirror_folders import MirrorFolder, mirror_folders, verified_disk_id
from cluster.volumes import volume_of_folder
from trilith._backoff import Backoff

DRIVE_TIMEOUT_S = DRIVE_WAIT_S
"""The timeout for the first access to a data drive, after which the drive counts as hung. A drive that has responded
gets `DRIVE_GIVE_UP_S`."""

REMOVAL_TIMEOUT_S = 300.0
"""The additional timeout for deleting a mirror, because freeing the blocks of a large file is slow."""

BACKOFF = Backoff(5.0, 600.0)

CONTINUE_FAILURES_MAX = 3
"""The number of failures of a drive after which the member stops trying to continue the mirror there, and starts a new
mirror."""

FULL_RETRY_S = 20.0
"""The longest wait before writing a metadata mirror is retried on a full drive. After a slow attempt, the limit is ten
times that attempt's duration, if that is longer. An append is retried as soon as a scan finds more free space. The
timer is for a quota, which a scan does not see."""


class MirrorDriveScan(NamedTuple):
    free_bytes: int
    folders: list[MirrorFolder]


class MirrorDrive:
    """A data drive that can store a mirror: the disk of the chunk daemon `name`.

    `last_scan` is None while the drive cannot be read. `resolved`, `device` and `disk_id` are from the last successful
    read. `problem` is the last error.
    """

    def __init__(self, name: str, folder: Path, cluster_id: str) -> None:
        self.name = name
        self.folder = self.resolved = folder
        self.device = self.disk_id = ""
        self.last_scan: MirrorDriveScan | None = None
        self.problem = ""
        self.failures = 0
        self.is_full = False
        """Whether the last failure was for lack of space."""
        self.awaits_space = False
        """Whether an append failed for lack of space, and no scan has found more space since."""
        self._free_bytes_when_full = 0
        self._is_broken = False  # whether the last failure was that of the drive itself, and not that of a mirror on it
        self._cluster_id = cluster_id
        self._retry_at = -math.inf
        self._deadlines: dict[object, float] = {}  # deadlines of the accesses that are running in threads
        # A separate thread limiter, so that threads stuck on this drive do not use up the member's own threads.
        self._threads = trio.CapacityLimiter(math.inf)

    @property
    def is_usable(self) -> bool:
        return self.last_scan is not None and trio.current_time() >= self._retry_at

    @property
    def works(self) -> bool:
        """Whether the drive can be read and is expected to accept writes, at least once it has free space."""
        has_failed = self.failures >= (1 if self._is_broken else CONTINUE_FAILURES_MAX) and not self.is_full
        return self.last_scan is not None and not has_failed

    @property
    def known_mirror_folders(self) -> list[MirrorFolder]:
        return [] if self.last_scan is None else self.last_scan.folders

    def record_failure(self, error: Exception, wasted_s: float = 0.0) -> None:
        """Record an error and back off from the drive, for at least as long as the failed attempt took (`wasted_s`)."""
        self.failures += 1
        self.problem = error_message(error)
        wait_s = BACKOFF.delay_after_failures(self.failures)
        self.is_full = isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS
        if isinstance(error, OSError):
            self._is_broken = error.errno not in (None, errno.ENOENT)
        else:
            self._is_broken = isinstance(error, Unavailable) and error.code in ("DriveHangs", "NoDisk")
        self.awaits_space = self.is_full and not wasted_s
        # The scan before a first failure is old, but each retry follows a new scan.
        self._free_bytes_when_full = self.last_scan.free_bytes if self.last_scan and self.failures > 1 else 0
        if self.is_full:
            wait_s = min(wait_s, max(FULL_RETRY_S, 10 * wasted_s))
        self._retry_at = trio.current_time() + max(wait_s, wasted_s)

    def end_backoff(self) -> None:
        """Allow the next attempt now, because the drive has just accepted a write or has more free space."""
        self._retry_at, self.awaits_space = -math.inf, False

    async def rescan(self) -> None:
        def read() -> tuple[Path, str, str, MirrorDriveScan]:
            scan = MirrorDriveScan(Disk().total_and_free_bytes(self.folder)[1], mirror_folders(self.folder))
            return self.folder.resolve(), device_id_of(self.folder), self._read_disk_id(), scan

        try:
            self.resolved, self.device, self.disk_id, self.last_scan = await self.run_in_thread(read)
        except (OSError, Unavailable) as error:
            self.last_scan, self.problem, self.awaits_space = None, error_message(error), False
        else:
            has_more_space = self.last_scan.free_bytes >= self._free_bytes_when_full + CHUNK_BYTES
            if self.awaits_space and (has_more_space or self.is_usable):
                self.end_backoff()

    async def run_in_thread[*A, T](self, access: Callable[[*A], T], *arguments: *A, extra_s: float = 0.0) -> T:
        """Run `access` in a thread, after checking that the folder is a disk of this cluster.

        The thread may keep running after a cancellation. Raises OSError if the drive fails, and Unavailable if the
        folder is not such a disk (NoDisk) or the access times out (DriveHangs). While an earlier access hangs,
        DriveHangs is raised immediately.
        """
        now, token = trio.current_time(), object()
        deadline = now + (DRIVE_TIMEOUT_S if self.last_scan is None else DRIVE_GIVE_UP_S) + extra_s

        def run() -> T:
            self._deadlines[token] = deadline
            try:
                self._read_disk_id()
                return access(*arguments)
            finally:
                del self._deadlines[token]

        if all(now < one for one in self._deadlines.copy().values()):
            with trio.move_on_at(deadline):
                return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._threads)
        raise Unavailable("DriveHangs", f"the drive of {self.folder} hangs: it did not respond in time")

    def _read_disk_id(self) -> str:
        return verified_disk_id(self.folder, self._cluster_id)


def error_message(error: Exception) -> str:
    return error.message if isinstance(error, TrilithError) else str(error)


def device_id_of(folder: Path) -> str:
    """Return an id that is the same for all folders on one drive. Blocks. Raises OSError if the folder cannot be
    read."""
    return volume_of_folder(folder).drive or str(folder.stat().st_dev)


def write_durably_at(file: Path, offset: int, data: bytes, *, size: int | None = None) -> None:
    """Write `data` durably at `offset`. Blocks.

    The file is dropped from the page cache, which the database needs, whenever it grows by a MiB. If that happened at
    each write, the next write would first have to read its page from the drive.

    Raises OSError if the write fails, or if `size` is given and is not the size of the file.
    """
    disk = Disk()
    fd = disk.open(file)
    try:
        if size not in (None, found := disk.size(fd)):
            raise OSError(f"{file} has {found} bytes, but {size} were expected")
        if found // MIB < (offset + len(data)) // MIB:
            disk.drop_cache(fd)
        write_all(disk, fd, data, offset)
        disk.fdatasync(fd)
    finally:
        disk.close(fd)
