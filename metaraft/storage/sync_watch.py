"""Notices a slow sync while it lasts, so that the member can tell the others that it is alive.

The watch has a thread of its own, because a disk that was quick so far is synced on the event loop. The thread sleeps
while nothing is synced. It counts its own ticks and not the time, so a paused process is not taken for a slow disk.
"""

import threading
from collections.abc import Callable

import msgspec
import trio


class _Sync(msgspec.Struct):
    stops_steps: bool
    ticks: int = -1  # the first tick may come at once


class SyncWatch:
    """The running syncs of one member."""

    def __init__(self, tick_s: float, on_slow: Callable[[float, bool], None]) -> None:
        """`on_slow` is called once a tick for each slow sync. It gets how long the sync has lasted, and whether that
        stops the steps of Raft. It runs on the event loop, or in the watch's thread while the event loop is blocked."""
        self._tick_s = tick_s
        self._on_slow = on_slow
        self._lock = threading.Lock()
        self._syncs: dict[int, _Sync] = {}  # by thread
        self._begun = threading.Event()
        self._stopped = threading.Event()

    def call[T](self, sync: Callable[[], T], *, stops_steps: bool = True) -> T:
        """Call a blocking function under the watch, in any thread."""
        thread = threading.get_ident()
        with self._lock:
            self._syncs[thread] = _Sync(stops_steps)
            if not self._begun.is_set():
                self._begun.set()
        try:
            return sync()
        finally:
            with self._lock:  # a blocked event loop stays blocked until `on_slow` has returned
                del self._syncs[thread]

    def waited_s(self, *, stops_steps: bool | None = None) -> float:
        """How long the oldest running sync of this kind, or of any kind, has lasted; 0 if none is slow."""
        if not self._syncs:
            return 0.0
        ticks = [sync.ticks for sync in self._syncs.copy().values() if stops_steps in (None, sync.stops_steps)]
        return max([0, *ticks]) * self._tick_s

    async def run(self) -> None:
        """Watch until cancelled."""
        loop = threading.get_ident(), trio.lowlevel.current_trio_token()
        threading.Thread(target=self._watch, args=loop, name="sync-watch", daemon=True).start()
        try:
            await trio.sleep_forever()
        finally:
            with self._lock:
                self._stopped.set()
                self._begun.set()

    def _watch(self, loop_thread: int, token: trio.lowlevel.TrioToken) -> None:
        while self._begun.wait() and not self._stopped.wait(self._tick_s):
            with self._lock:
                if self._stopped.is_set():
                    return
                if not self._syncs:
                    self._begun.clear()
                for thread, sync in self._syncs.items():
                    sync.ticks += 1
                    if sync.ticks and thread == loop_thread:
                        self._on_slow(sync.ticks * self._tick_s, True)
                    elif sync.ticks:
                        token.run_sync_soon(self._on_slow, sync.ticks * self._tick_s, sync.stops_steps)
