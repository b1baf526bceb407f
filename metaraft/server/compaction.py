"""Replaces the database of a running member by a compact copy. LMDB reuses free pages, but never gives them back.

* The copy is made, verified and brought up to date from the log while the member serves. Applying pauses only for the
  last few entries and the rename.
* At the rename, both files have equal rows, and the copy is synced. So a crash may leave either file. The log is not
  cut until the rename is durable.
* Direct readers are disconnected before the copy gets a write of its own, because they have the previous file open.
* The rename would end other copies of the database, so it waits for them.
* A failure before the rename only costs the copy.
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
from metaraft.snapshot.copier import Copier
from metaraft.snapshot.snapshot_file import require_room, verify_in_thread
from metaraft.storage.applier import SLICE_BYTES_MAX, SLICE_ENTRIES_MAX, Applier, failing_disk
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership
from metaraft.storage.stamp import database_of, inode_of, read_stamp, write_stamp

FOLDER = "compact"

SETTLE_S = 30.0
"""How long a database is mostly free pages before it is compacted, because more deletes often follow."""

RETRY_S = 600.0

_LAST_ENTRIES_MAX = 64
"""Applying pauses once the copy lacks no more entries than these."""

_MAP_FACTOR = 4
"""A copy that got less address space must still have room for this multiple of the previous file."""

_ROUNDS_MAX = 20
_SCANS_POLL_S = 0.1

_log = get_logger("metaraft")


class Compaction:
    """The compactions of the member in `folder`. The log must keep the entries from `needed_index` on. Whoever syncs or
    extends the database in a thread holds `lock`."""

    def __init__(self, config: Config, folder: Path, copier: Copier, journal: Journal, direct: DirectReads) -> None:
        """Removes what an interrupted compaction has left. Blocking. Raises OSError."""
        self._config = config
        self._folder = folder
        self._copier = copier
        self._store = copier.store
        self._journal = journal
        self._direct = direct
        self._file = database_of(folder)
        self._work = self._file.with_name(FOLDER)
        self._due = trio.lowlevel.ParkingLot()
        self._copy: Store | None = None
        self.lock = trio.Lock()
        self._clean_up()

    @property
    def needed_index(self) -> int | None:
        return next((copy.index for copy in self._copier.copies if copy.purpose == "a compaction"), None)

    def maybe_start(self) -> None:
        """Wake `run` if more than half of the file is free pages."""
        if self._is_due():
            self._due.unpark()

    async def run(self, applier: Applier) -> None:
        """Compact when that is due, until cancelled. Raises DiskFailed."""
        while True:
            await self._due.park()
            await trio.sleep(SETTLE_S)
            if self._is_due() and not await self.compact(applier):
                await trio.sleep(RETRY_S)

    async def compact(self, applier: Applier) -> bool:
        """Compact once, and return whether that has worked. Raises DiskFailed."""
        store, before = self._store, self._store.used_bytes
        try:
            with self._copier.begin("a compaction") as progress:
                await in_thread(self._create_file)
                snapshot = await progress.write(file := self._work / DATA_FILE, hashes=False)
                await verify_in_thread(file, snapshot, progress.begin_step("check", snapshot.size))
                self._copy = copy = await in_thread(self._open_copy)
                await self._follow(copy)
                async with self.lock, applier.paused():
                    await self._catch_up(copy)
                    async with self._direct.withdrawn():
                        await in_thread(self._switch_to, copy)
        except (TrilithError, OSError) as error:
            _log.warning("database_not_compacted", reason=str(error))
            is_done = False
        else:
            _log.info("database_compacted", bytes_before=before, bytes=store.used_bytes)
            is_done = True
        while is_done and store.has_scans:  # noqa: ASYNC110 - they may read the previous file, also in threads
            await trio.sleep(_SCANS_POLL_S)
        with failing_disk():
            await in_thread(self._clean_up)
        return is_done

    def close(self) -> None:
        """Close the copy, or after the rename the previous file. Blocking."""
        if self._copy is not None:
            self._copy.close()
            self._copy = None

    def _is_due(self) -> bool:
        store = self._store
        return store.used_bytes - store.tree_bytes > max(store.tree_bytes, self._config.limits.preallocate_bytes)

    def _create_file(self) -> None:
        require_room(self._file.parent, self._store.tree_bytes + self._config.limits.preallocate_bytes)
        self._work.mkdir(0o700)
        sync_directory(self._file.parent)
        (self._work / DATA_FILE).touch(0o600)

    def _open_copy(self) -> Store:
        config, first = self._config, initial_membership(self._config)
        return Store.open(self._work, cluster_id=config.cluster_id, limits=config.limits, initial_membership=first)

    async def _follow(self, copy: Store) -> None:
        """Apply the log until the copy lacks only a few entries. Raises Unavailable (Overloaded)."""
        while self._store.spools.open:
            await self._catch_up(copy)
            await trio.sleep(_SCANS_POLL_S)
        for _ in range(_ROUNDS_MAX):
            await self._catch_up(copy)
            if self._store.applied - copy.applied <= _LAST_ENTRIES_MAX:
                return
        raise Unavailable("Overloaded", "the database changes faster than its copy")

    async def _catch_up(self, copy: Store) -> None:
        end = self._store.applied + 1
        while (first := copy.applied + 1) < end:
            entries = self._journal.entries(first, min(end, first + SLICE_ENTRIES_MAX), SLICE_BYTES_MAX)
            await in_thread(copy.apply, entries)

    def _switch_to(self, copy: Store) -> None:
        if (found := copy.facts().set_hash) != (wanted := self._store.facts().set_hash):
            raise Corrupt("CopyDamaged", f"the compact copy has the set hash {found}, not {wanted}")
        if copy.map_bytes < min(self._store.map_bytes, _MAP_FACTOR * self._store.used_bytes):
            raise Refused("NoAddressSpace", "this process lacks the address space for a second database")
        copy.preallocate()
        copy.sync()
        stamp = read_stamp(self._folder)
        write_stamp(self._folder, replace(stamp, inode=""))  # another inode would mean that the folder was copied
        with failing_disk():
            (self._work / DATA_FILE).replace(self._file)
            sync_directory(self._file.parent)
            self._store.exchange(copy)
        with suppress(OSError):
            write_stamp(self._folder, replace(stamp, inode=inode_of(self._file)))

    def _clean_up(self) -> None:
        self.close()
        if self._work.exists():
            sync_directory(self._file.parent)  # the last process may have ended just after the rename
            shutil.rmtree(self._work, ignore_errors=True)
