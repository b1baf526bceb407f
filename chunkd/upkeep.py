"""The background work of a chunk daemon on its store: trash, compaction and tables. The scrub is `chunkd.verifier`."""

from collections.abc import Callable

import trio

from chunkd.store.store import Store
from chunkd.threads import Threads
from cluster.errors import Unavailable
from cluster.log import get_logger

UPKEEP_S = 60.0
"""Interval of emptying the trash and of the look at packs and folders."""

GATHER_S = 0.2
"""Compaction waits this long after a deletion, so that it does not copy what the next call deletes."""

GRACE_S = 600.0
"""After a start, a disk with a trash and with room erases nothing for this time. It may be an old copy whose
metadata still needs deleted chunks (`chunkd.store.undelete`)."""

_log = get_logger("chunkd")


class Upkeep:
    """The upkeep of one store. `close_sources` closes the idle connections to other daemons."""

    def __init__(self, store: Store, threads: Threads, close_sources: Callable[[], None]) -> None:
        self._close_sources = close_sources
        self._store = store
        self._threads = threads
        self._woken = trio.Event()
        self._is_low = False
        self._became_low = trio.Event()
        self._grace_until = trio.current_time() + min(GRACE_S, store.packs.table.trash_s)

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._compact_forever)
            while True:
                await self._empty_trash()
                await self._pause()
                self.wake_compaction()
                await self._update_tables()

    async def _pause(self) -> None:
        """Wait for the next turn. A drive that sleeps gets none, unless it needs room or has a table to save."""
        while True:
            with trio.move_on_after(UPKEEP_S):
                await self._became_low.wait()
            self._became_low = trio.Event()
            self._close_sources()
            if self._is_low or self._store.packs.is_save_due or not self._threads.budget.is_asleep:
                return

    def note_space(self, *, is_low: bool) -> None:
        """Work at once when the disk becomes nearly full, because it does not report `full` while it has a trash."""
        if is_low and not self._is_low:
            self._became_low.set()
        self._is_low = is_low

    def wake_compaction(self) -> None:
        """Records may have expired."""
        self._woken.set()

    async def _may_erase(self) -> bool:
        return trio.current_time() >= self._grace_until or await self._threads.read(self._store.is_low)

    async def _empty_trash(self) -> None:
        try:
            if await self._may_erase() and (count := await self._threads.write(self._store.empty_trash)):
                _log.info("trash_emptied", files=count)
        except Unavailable as error:
            _log.error("trash_not_emptied", reason=error.message)

    async def _update_tables(self) -> None:
        try:
            await self._threads.write(self._store.upkeep)
            with trio.move_on_after(UPKEEP_S):
                while await self._threads.in_turn(self._store.relist):
                    pass
        except Unavailable as error:
            _log.error("chunks_not_listed", reason=error.message)

    async def _compact_forever(self) -> None:
        while True:
            await self._woken.wait()
            await trio.sleep(GATHER_S)
            self._woken = trio.Event()
            try:
                while await self._may_erase() and await self._threads.in_turn(self._store.compact):
                    pass
            except Unavailable as error:
                _log.error("compaction_failed", reason=error.message)
