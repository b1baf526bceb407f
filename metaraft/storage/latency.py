"""Measures the latency of a disk's syncs, to decide whether the event loop may wait for one.

A thread costs 35 to 70 us for the way there and back on an idle machine, several hundred on a busy one (measured).
"""

from collections.abc import Callable

from cluster.waits import SyncTimes

INLINE_S_MAX = 0.002
"""Syncs below this mean run on the event loop, which has nothing else to do: a thread would take a third longer."""

_STALL_S = 0.1


class LatencyEstimate:
    """Moving average of the duration of one kind of sync. Counts as slow until some have been timed."""

    def __init__(self) -> None:
        self._mean_s = 2 * INLINE_S_MAX
        self.times = SyncTimes()

    @property
    def quick(self) -> bool:
        """Whether the event loop may wait for the next one."""
        return self._mean_s < INLINE_S_MAX

    @property
    def has_stalled(self) -> bool:
        """Whether the last one took far longer than the event loop may wait."""
        return self.times.last_s > _STALL_S

    def timed(self, sync: Callable[[], None], shares: int = 1) -> None:
        """Call `sync` (blocking) and measure it. `shares`: it takes the place of this many."""
        self.times.timed(sync, shares)
        self._mean_s += (self.times.last_s - self._mean_s) / 8
