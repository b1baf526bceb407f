"""The folder of a chunk daemon as a member uses it. Its drive may fail or hang at any time.

Each access runs in a thread that the member can abandon, and leaves no file open. No file is mapped into memory: a
failing drive would kill the member by SIGBUS, and a hanging one would hold the interpreter lock.
"""

import math
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import trio

from cluster.backoff import Backoff
from cluster.disk import FULL, Disk, write_all
from cluster.errors import TrilithError, Unavailable
from cluster.mirror_folders import MirrorFolder, mirror_folders, own_disk_id
from cluster.volumes import volume_of

HANG_S = 30.0
"""A drive that needs longer for one access hangs (a sleeping drive must have time to start)."""

REMOVAL_S = 300.0
"""Freeing the blocks of a large mirror may take this much longer than other accesses."""

BACKOFF = Backoff(5.0, 600.0)

FULL_RETRY_S = 20.0
"""A full drive may get room at any time. It waits no longer than this, or ten times its failed attempt."""


class DriveFacts(NamedTuple):
    free_bytes: int
    folders: list[MirrorFolder]


class Drive:
    """The disk of the daemon `name`. `facts` is None while it cannot be read. `resolved`, `device` and `disk_id` are
    from the last successful read. `problem` is the last error."""

    def __init__(self, name: str, folder: Path, cluster_id: str) -> None:
        self.name = name
        self.folder = self.resolved = folder
        self.device = self.disk_id = ""
        self.facts: DriveFacts | None = None
        self.problem = ""
        self.failures = 0
        self._cluster_id = cluster_id
        self._retry_at = -math.inf
        self._deadlines: dict[object, float] = {}  # of the running threads
        self._threads = trio.CapacityLimiter(math.inf)  # abandoned threads must not use up the member's limiter

    @property
    def works(self) -> bool:
        return self.facts is not None and trio.current_time() >= self._retry_at

    @property
    def folders(self) -> list[MirrorFolder]:
        return [] if self.facts is None else self.facts.folders

    def note_failure(self, error: Exception, wasted_s: float = 0.0) -> None:
        """Leave the drive alone for a while, and at least for as long as the failed attempt took."""
        self.failures += 1
        self.problem = reason_of(error)
        wait_s = BACKOFF.after(self.failures)
        if isinstance(error, OSError) and error.errno in FULL:
            wait_s = min(wait_s, max(FULL_RETRY_S, 10 * wasted_s))
        self._retry_at = trio.current_time() + max(wait_s, wasted_s)

    async def read_facts(self) -> None:
        def read() -> tuple[Path, str, str, DriveFacts]:
            facts = DriveFacts(Disk().space(self.folder)[1], mirror_folders(self.folder))
            return self.folder.resolve(), device_of(self.folder), self._disk_id(), facts

        try:
            self.resolved, self.device, self.disk_id, self.facts = await self.call(read)
        except (OSError, Unavailable) as error:
            self.facts, self.problem = None, reason_of(error)

    async def call[*A, T](self, access: Callable[[*A], T], *arguments: *A, extra_s: float = 0.0) -> T:
        """Run `access` if the folder is a disk of this cluster. It may go on after a cancel. Raises OSError,
        Unavailable (NoDisk; DriveHangs, at once while an earlier access hangs)."""
        now, token = trio.current_time(), object()
        deadline = now + HANG_S + extra_s

        def run() -> T:
            self._deadlines[token] = deadline
            try:
                self._disk_id()
                return access(*arguments)
            finally:
                del self._deadlines[token]

        if all(now < one for one in self._deadlines.copy().values()):
            with trio.move_on_at(deadline):
                return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._threads)
        raise Unavailable("DriveHangs", f"the drive of {self.folder} hangs")

    def _disk_id(self) -> str:
        return own_disk_id(self.folder, self._cluster_id)


def reason_of(error: Exception) -> str:
    return error.message if isinstance(error, TrilithError) else str(error)


def device_of(folder: Path) -> str:
    """A name that the folders of one drive share. Blocking. Raises OSError."""
    return volume_of(folder).drive or str(folder.stat().st_dev)


def write_at(file: Path, offset: int, data: bytes, *, appends: bool = True) -> None:
    """Write durably. The page cache is left to the database. Blocking. Raises OSError."""
    disk = Disk()
    fd = disk.open(file)
    try:
        if appends and (size := disk.size(fd)) != offset:
            raise OSError(f"{file} has {size} bytes, not {offset}")
        write_all(disk, fd, data, offset)
        disk.fdatasync(fd)
        disk.drop_cache(fd)
    finally:
        disk.close(fd)
