"""Detects a slow sync while it is still running, so that the member can notify the others that it is alive.

The watch has its own thread, because a disk that has been fast so far is synced on the event loop. The thread sleeps
while no sync is running. It counts its own ticks instead of elapsed time, so that a paused process is not mistaken for
a slow disk.

A member takes no Raft step during a sync. So it sends `SlowSync` once per heartbeat interval, and its own timers pause.
A follower that receives it from its leader restarts its election timer, as does any member during an election. A leader
that receives it does not consider that follower lost. The message confirms no entry, vote or read, so safety does not
depend on it.

A leader stops sending it after ten seconds, and a follower with fast syncs ignores it after three, so a leader whose
drive hangs is replaced. After 45 seconds a follower stops too, and a leader refuses commands with `DriveHangs`.
"""

import threading
from collections.abc import Callable

import msgspec
import trio


class _RunningSync(msgspec.Struct):
    stops_steps: bool
    ticks: int = -1  # starts at -1, because the first tick may come immediately


class SlowSyncMonitor:
    """Monitors a member's running syncs, and reports those that are slow."""

    def __init__(self, tick_s: float, on_slow: Callable[[float, bool], None]) -> None:
        """Create a monitor that calls `on_slow` every `tick_s` seconds for each slow disk sync.

        `on_slow` gets how long the sync has lasted, and whether the sync holds up Raft steps. It runs on the event
        loop, or in the monitor's thread while the event loop is blocked.
        """
        self._tick_s = tick_s
        self._on_slow = on_slow
        self._lock = threading.Lock()
        self._syncs: dict[int, _RunningSync] = {}  # keyed by thread id
        self._begun = threading.Event()
        self._stopped = threading.Event()

    def call[T](self, sync: Callable[[], T], *, stops_steps: bool = True) -> T:
        """Call a blocking function and report it if it is slow. May be used from any thread."""
        thread = threading.get_ident()
        with self._lock:
            self._syncs[thread] = _RunningSync(stops_steps)
            if not self._begun.is_set():
                self._begun.set()
        try:
            return sync()
        finally:
            with self._lock:  # keeps the event loop from resuming while `on_slow` runs in the watch's thread
                del self._syncs[thread]

    def longest_wait_s(self, *, stops_steps: bool | None = None) -> float:
        """Return how long the oldest running disk sync has lasted, or 0 if none is slow.

        If `stops_steps` is given, only the syncs whose own `stops_steps` flag has that value are considered.
        """
        if not self._syncs:
            return 0.0
        ticks = [sync.ticks for sync in self._syncs.copy().values() if stops_steps in (None, sync.stops_steps)]
        return max([0, *ticks]) * self._tick_s

    async def run(self) -> None:
        """Run the thread that monitors the disk syncs, until cancelled."""
        loop = threading.get_ident(), trio.lowlevel.current_trio_token()
        threading.Thread(target=self._run_watch_thread, args=loop, name="sync-watch", daemon=True).start()
        try:
            await trio.sleep_forever()
        finally:
            with self._lock:
                self._stopped.set()
                self._begun.set()

    def _run_watch_thread(self, loop_thread: int, token: trio.lowlevel.TrioToken) -> None:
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
