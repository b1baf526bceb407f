"""The background maintenance of a chunk daemon's store: trash, compaction and tables. The scrub is in
`chunkd.verifier`."""

from collections.abc import Callable

import trio

from chunkd.store.store import Store
from chunkd.threads import StoreThreads
from cluster.errors import Unavailable
from cluster.log import get_logger

MAINTENANCE_INTERVAL_S = 60.0
"""How often the daemon empties the trash and checks its packs and folders for changes."""

COMPACTION_DELAY_S = 0.2
"""Compaction waits this long after a deletion, so that it does not copy records that the next delete request is about
to remove."""

STARTUP_GRACE_S = 600.0
"""For this long after startup, a disk that has a trash and enough free space erases nothing. The disk may belong to a
copy of a running cluster, whose metadata is older than the disk and still references chunks that were deleted since
(`chunkd.store.undelete`)."""

_log = get_logger("chunkd")


class StoreMaintenance:
    """Runs the background maintenance of one store. `close_sources` closes the idle connections to other daemons."""

    def __init__(self, store: Store, threads: StoreThreads, close_sources: Callable[[], None]) -> None:
        self._close_sources = close_sources
        self._store = store
        self._threads = threads
        self._woken = trio.Event()
        self._is_nearly_full = False
        self._became_low = trio.Event()
        self._has_postponed_work = False
        self._grace_until = trio.current_time() + min(STARTUP_GRACE_S, store.packs.table.trash_s)

    async def run(self) -> None:
        """Run the maintenance tasks until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._compact_forever)
            while True:
                await self._empty_trash()
                await self._wait_for_next_round()
                self.wake_compaction()
                await self._update_pack_and_file_tables()

    async def _wait_for_next_round(self) -> None:
        """Wait until maintenance is due again. It is not due while the drive sleeps, unless the drive is low on space
        or has a pack table to save, or the startup grace has held back work that is due."""
        while True:
            with trio.move_on_after(MAINTENANCE_INTERVAL_S):
                await self._became_low.wait()
            self._became_low = trio.Event()
            self._close_sources()
            if (
                self._is_nearly_full
                or self._store.packs.is_pack_table_save_due
                or (self._has_postponed_work and trio.current_time() >= self._grace_until)
                or not self._threads.budget.is_drive_asleep
            ):
                return

    def record_free_space_state(self, *, is_nearly_full: bool) -> None:
        """Record whether the disk is nearly full, and start maintenance immediately when it becomes so.

        This is urgent because the disk does not report `full` while its trash has files.
        """
        if is_nearly_full and not self._is_nearly_full:
            self._became_low.set()
        self._is_nearly_full = is_nearly_full

    def wake_compaction(self) -> None:
        """Wake the compaction task, because deleted records in packs may have expired from the trash."""
        self._woken.set()

    async def _may_erase_deleted_chunks(self) -> bool:
        return trio.current_time() >= self._grace_until or await self._threads.read(self._store.is_low_on_space)

    async def _empty_trash(self) -> None:
        try:
            self._has_postponed_work = False
            if not await self._may_erase_deleted_chunks():
                self._has_postponed_work = await self._threads.read(self._store.has_expired_trash)
            elif count := await self._threads.write(self._store.empty_trash):
                _log.info("trash_emptied", files=count)
        except Unavailable as error:
            _log.error("trash_not_emptied", reason=error.message)

    async def _update_pack_and_file_tables(self) -> None:
        try:
            await self._threads.write(self._store.run_maintenance)
            with trio.move_on_after(MAINTENANCE_INTERVAL_S):
                while await self._threads.run_background(self._store.relist_stale_folder):
                    pass
        except Unavailable as error:
            _log.error("chunks_not_listed", reason=error.message)

    async def _compact_forever(self) -> None:
        while True:
            await self._woken.wait()
            await trio.sleep(COMPACTION_DELAY_S)
            self._woken = trio.Event()
            try:
                while await self._may_erase_deleted_chunks() and await self._threads.run_background(
                    self._store.compact
                ):
                    pass
            except Unavailable as error:
                _log.error("compaction_failed", reason=error.message)
