"""Keeps a flag file, named `short`, on a disk while its daemon holds reports of under-replicated chunks, or has lost
some of those reports.

The reports are only in memory. A daemon that finds a flag file which it did not write itself assumes that reports were
lost, so the status is degraded until the steward has completed a replica scan. Such a file dates from before the
daemon's start, or comes from a writer that stopped while the daemon did not respond (`cluster.lost_reports`).
"""

from contextlib import suppress
from pathlib import Path

import trio

from chunkd.store.health import DiskHealth
from chunkd.store.layout import Layout, replace_file
from chunkd.store.under_replicated import UnderReplicatedChunks
from chunkd.threads import StoreThreads
from cluster.disk import Disk
from cluster.lost_reports import UNDER_REPLICATED_FLAG_NAME


class UnderReplicatedFlag:
    """Maintains the flag file that shows that under-replicated chunks were reported.

    The file is written in the background, so that a daemon whose drive hangs or is full still accepts reports.
    """

    def __init__(
        self, under_replicated: UnderReplicatedChunks, directory: Path, health: DiskHealth, threads: StoreThreads
    ) -> None:
        self._under_replicated = under_replicated
        self._layout = Layout(directory)
        self._file = directory / UNDER_REPLICATED_FLAG_NAME
        self._health = health
        self._threads = threads
        self._changed = trio.Event()
        self._saving = trio.Lock()
        self._folder_ns = 0
        self._may_be_foreign = False
        self._known = self._file_version()
        under_replicated.add((), dropped=self._known is not None)

    def record_change(self, *, of_folder: bool = False) -> None:
        """Schedule an update of the file that flags this disk as having under-replicated chunks. Call this when the
        reports of such chunks have changed or, with `of_folder`, when the disk's folder has."""
        self._may_be_foreign |= of_folder
        self._changed.set()

    def has_folder_changed(self) -> bool:
        """Return whether the disk's folder was modified since the last call. Blocks, but does not wake a sleeping
        drive."""
        before = self._folder_ns
        with suppress(OSError):
            self._folder_ns = self._layout.root.stat().st_mtime_ns
        return before != self._folder_ns

    async def run(self) -> None:
        """Update the flag file after each change, until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            await self.save()

    async def save(self) -> None:
        """Create or remove the flag file if it does not match the reports, provided that the disk accepts writes."""
        async with self._saving:
            if self._may_be_foreign or self._needs_update:
                self._may_be_foreign = False
                found = await self._threads.read(self._file_version)
                self._under_replicated.add((), dropped=found not in (None, self._known))
                self._known = found
            if self._needs_update:
                await self._threads.write(self._write_or_remove, self._known is None)

    @property
    def _needs_update(self) -> bool:
        is_wanted = len(self._under_replicated) > 0 or self._under_replicated.needs_replica_scan
        return is_wanted != (self._known is not None) and self._health.state == "ok"

    def _file_version(self) -> tuple[int, int] | None:
        with suppress(OSError):
            found = self._file.lstat()
            return found.st_ino, found.st_mtime_ns
        return None

    def _write_or_remove(self, is_wanted: bool) -> None:
        disk = Disk()
        try:
            if is_wanted:
                replace_file(disk, self._layout, self._file, ())
                disk.sync_directory(self._layout.root)
                self._known = self._file_version()
            elif self._file_version() in (None, self._known):
                with suppress(FileNotFoundError):
                    # No sync needed: if the file reappears, it only causes an extra replica scan.
                    disk.unlink(self._file)
                self._known = None
        except OSError as error:
            self._health.classify_error(error, f"writing {self._file}")
