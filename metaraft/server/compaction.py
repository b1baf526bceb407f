"""Replaces the database of a running member with a compact copy, because LMDB reuses free pages but never shrinks.

* The copy is made, verified and brought up to date from the log while the member serves requests. Applying pauses only
  for the last few entries and the rename.
* At the rename, both files have the same rows, and the copy is synced. So it is safe for a crash to leave either file.
  The log is not compacted until the rename is durable.
* Direct readers are disconnected before the first new write to the copy, because they have the old file open.
* The rename would abort other copies of the database that are in progress, so it waits for them.
* A failure before the rename only wastes the copy.

A compaction is due once the free pages exceed both half of the file and `limits.preallocate_bytes`. It needs free
space of 1.25 times the used pages. No command forces a compaction, because new metadata fills the free pages before the
file grows.
"""

import shutil
from contextlib import suppress
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.config import Config
from cluster.disk import sync_directory
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.log import get_logger
from cluster.tasks import in_thread
from metaraft.journal.journal import Journal
from metaraft.rows.lmdb import DATA_FILE
from metaraft.server.direct_reads import DirectReads
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.snapshot_file import require_free_space, verify_snapshot_in_thread
from metaraft.storage.applier import SLICE_BYTES_MAX, SLICE_ENTRIES_MAX, Applier, translate_disk_errors
from metaraft.storage.database import Store
from metaraft.storage.inodes import read_inode_id
from metaraft.storage.member_folder import initial_membership
from metaraft.storage.page_tracker import save_checksums_of_copy_in_thread
from metaraft.storage.stamp import database_file_path, read_stamp, write_stamp

WORK_FOLDER_NAME = "compact"

COMPACTION_DELAY_S = 30.0
"""How long to wait before compacting a database that is mostly free pages. More deletes often follow the first ones."""

RETRY_S = 600.0

_SWITCH_LAG_ENTRIES_MAX = 64
"""The number of log entries by which the compacted copy of the database may still lag when applying is paused in order
to switch to that copy."""

_MAP_FACTOR = 4
"""The minimum size of the compacted copy's memory map, as a multiple of the old database's used bytes. A map as large
as the old database's map is always enough."""

_ROUNDS_MAX = 20
_SCANS_POLL_S = 0.1

_log = get_logger("metaraft")


class Compaction:
    """Compacts the database of the member in `folder` when that is due.

    The log must keep the entries from `oldest_needed_log_index` on. Any code that syncs or extends the database in a
    thread must hold `lock`.
    """

    def __init__(
        self, config: Config, folder: Path, copier: DatabaseCopier, journal: Journal, direct: DirectReads
    ) -> None:
        """Delete the files that an interrupted compaction has left. Blocks. Raises OSError if the drive fails."""
        self._config = config
        self._folder = folder
        self._copier = copier
        self._store = copier.store
        self._journal = journal
        self._direct = direct
        self._file = database_file_path(folder)
        self._work_folder = self._file.with_name(WORK_FOLDER_NAME)
        self._due = trio.lowlevel.ParkingLot()
        self._copy: Store | None = None
        self.lock = trio.Lock()
        self._clean_up()

    @property
    def oldest_needed_log_index(self) -> int | None:
        return next((copy.index for copy in self._copier.copies if copy.purpose == "a compaction"), None)

    def maybe_start(self) -> None:
        """Wake the compaction task (`run`) if more than half of the database file is free pages."""
        if self._is_due():
            self._due.unpark()

    async def run(self, applier: Applier) -> None:
        """Compact the database whenever that is due, until cancelled. Raises DiskFailed if the drive fails."""
        while True:
            await self._due.park()
            await trio.sleep(COMPACTION_DELAY_S)
            if self._is_due() and not await self.compact(applier):
                await trio.sleep(RETRY_S)

    async def compact(self, applier: Applier) -> bool:
        """Compact the database once, and return whether that succeeded. Raises DiskFailed if the drive fails."""
        store, before = self._store, self._store.used_bytes
        try:
            with self._copier.begin_copy("a compaction") as progress:
                await in_thread(self._create_empty_copy_file)
                snapshot = await progress.write_to_file(file := self._work_folder / DATA_FILE, hashes=False)
                await save_checksums_of_copy_in_thread(file)
                await verify_snapshot_in_thread(file, snapshot, progress.begin_progress_step("check", snapshot.size))
                self._copy = copy = await in_thread(self._open_compacted_copy)
                await self._apply_log_until_nearly_current(copy)
                async with self.lock, applier.paused():
                    await self._apply_missing_entries(copy)
                    async with self._direct.readers_disconnected():
                        await in_thread(self._switch_to_compacted_copy, copy)
        except (TrilithError, OSError) as error:
            _log.warning("database_not_compacted", reason=str(error))
            is_done = False
        else:
            _log.info("database_compacted", bytes_before=before, bytes=store.used_bytes)
            is_done = True
        # Running scans of the rows, including scans in threads, may still be reading the old database file.
        while is_done and store.has_open_readers:  # noqa: ASYNC110
            await trio.sleep(_SCANS_POLL_S)
        with translate_disk_errors():
            await in_thread(self._clean_up)
        return is_done

    def close(self) -> None:
        """Close the database that is not in use: the compacted copy if the switch to it has not happened, otherwise the
        old file. Blocks."""
        if self._copy is not None:
            self._copy.close()
            self._copy = None

    def _is_due(self) -> bool:
        store = self._store
        return store.used_bytes - store.tree_bytes > max(store.tree_bytes, self._config.limits.preallocate_bytes)

    def _create_empty_copy_file(self) -> None:
        require_free_space(self._file.parent, self._store.tree_bytes + self._config.limits.preallocate_bytes)
        self._work_folder.mkdir(0o700)
        sync_directory(self._file.parent)
        (self._work_folder / DATA_FILE).touch(0o600)

    def _open_compacted_copy(self) -> Store:
        config, first = self._config, initial_membership(self._config)
        return Store.open(
            self._work_folder, cluster_id=config.cluster_id, limits=config.limits, initial_membership=first
        )

    async def _apply_log_until_nearly_current(self, copy: Store) -> None:
        """Apply the log to the compacted copy of the database until it lags by only a few entries.

        Raises Unavailable (Overloaded) if the copy cannot catch up.
        """
        while self._store.spools.open:
            await self._apply_missing_entries(copy)
            await trio.sleep(_SCANS_POLL_S)
        for _ in range(_ROUNDS_MAX):
            await self._apply_missing_entries(copy)
            if self._store.applied - copy.applied <= _SWITCH_LAG_ENTRIES_MAX:
                return
        raise Unavailable("Overloaded", "the compacted copy cannot catch up, because the database changes too fast")

    async def _apply_missing_entries(self, copy: Store) -> None:
        end = self._store.applied + 1
        while (first := copy.applied + 1) < end:
            entries = self._journal.entries(first, min(end, first + SLICE_ENTRIES_MAX), SLICE_BYTES_MAX)
            await in_thread(copy.apply, entries)

    def _switch_to_compacted_copy(self, copy: Store) -> None:
        if (found := copy.summarize().set_hash) != (wanted := self._store.summarize().set_hash):
            raise Corrupt(
                "CopyDamaged", f"the compacted copy differs from the database: its checksum is {found}, not {wanted}"
            )
        if copy.map_bytes < min(self._store.map_bytes, _MAP_FACTOR * self._store.used_bytes):
            raise Refused(
                "NoAddressSpace", "this process has too little virtual address space to map a second database"
            )
        copy.preallocate()
        copy.sync()
        stamp = read_stamp(self._folder)
        # Clear the recorded inode of the database file first. Otherwise the next start would see a different inode, and
        # conclude that the member's folder had been copied.
        write_stamp(self._folder, replace(stamp, inode=""))
        with translate_disk_errors():
            (self._work_folder / DATA_FILE).replace(self._file)
            sync_directory(self._file.parent)
            self._store.swap_files_with(copy)
        with suppress(OSError):
            write_stamp(self._folder, replace(stamp, inode=read_inode_id(self._file)))

    def _clean_up(self) -> None:
        self.close()
        if self._work_folder.exists():
            sync_directory(self._file.parent)  # the previous process may have stopped between the rename and its sync
            shutil.rmtree(self._work_folder, ignore_errors=True)
