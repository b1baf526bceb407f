"""Keeps the file `short` on a disk while its daemon has reports of chunks with too few replicas, or has lost some.

Reports are in memory only. A daemon that finds the file at its start counts them as lost, so the status is degraded
until the steward has counted all chunks.
"""

import os
from contextlib import suppress
from pathlib import Path

import trio

from chunkd.store.health import Health
from chunkd.store.layout import Layout, replace_file
from chunkd.store.short_chunks import ShortChunks
from chunkd.threads import Threads
from cluster.disk import Disk
from cluster.lost_reports import SHORT_NAME


class ShortFlag:
    """Writes in the background, so that a daemon whose drive hangs or is full still takes reports."""

    def __init__(self, short: ShortChunks, directory: Path, health: Health, threads: Threads) -> None:
        self._short = short
        self._layout = Layout(directory)
        self._file = directory / SHORT_NAME
        self._health = health
        self._threads = threads
        self._changed = trio.Event()
        self._saving = trio.Lock()
        self._is_set = os.path.lexists(self._file)
        short.add((), dropped=self._is_set)

    def note_change(self) -> None:
        self._changed.set()

    async def run(self) -> None:
        """Save after each change, until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            await self.save()

    async def save(self) -> None:
        """Create or remove the file, if that is due and the disk takes writes."""
        async with self._saving:
            is_wanted = len(self._short) > 0 or self._short.awaits_count
            if is_wanted != self._is_set and self._health.state == "ok":
                await self._threads.write(self._write, is_wanted)

    def _write(self, is_wanted: bool) -> None:
        disk = Disk()
        try:
            if is_wanted:
                replace_file(disk, self._layout, self._file, ())
                disk.sync_directory(self._layout.root)
            else:
                with suppress(FileNotFoundError):
                    disk.unlink(self._file)  # no sync: if the file returns, it only costs a count
            self._is_set = is_wanted
        except OSError as error:
            self._health.classify_error(error, f"writing {self._file}")
