"""Measures the latency of a disk's syncs, to decide whether a sync may run on the event loop.

A round trip to a thread costs 35 to 70 us on an idle machine, and several hundred on a busy one (measured).
"""

from collections.abc import Callable

from cluster.waits import SyncTimes

_STALL_S = 0.1


class LatencyEstimate:
    """A moving average of the duration of one kind of sync. The disk counts as slow until a few syncs have been
    timed."""

    def __init__(self) -> None:
        self.times = SyncTimes()

    @property
    def is_fast(self) -> bool:
        """Whether syncs are fast enough for the next one to run on the event loop. The loop has nothing else to do
        meanwhile, and a thread would take a third longer."""
        return self.times.are_fast

    @property
    def has_last_sync_stalled(self) -> bool:
        """Whether the last sync took far longer than the event loop may be blocked."""
        return self.times.last_s > _STALL_S

    def call_and_measure(self, sync: Callable[[], None], shares: int = 1) -> None:
        """Call the blocking function `sync`, and record its duration. `shares` is the number of ordinary syncs that
        this one call counts as."""
        self.times.time_sync(sync, shares)
