"""Measures the latency of a disk's syncs, to decide whether the event loop may wait for one.

A thread costs 35 to 70 us for the way there and back on an idle machine, several hundred on a busy one (measured).
"""

import time
from collections.abc import Callable

INLINE_S_MAX = 0.002
"""Syncs below this mean run on the event loop, which has nothing else to do: a thread would take a third longer."""


class LatencyEstimate:
    """Moving average of the duration of one kind of sync. Counts as slow until some have been timed."""

    def __init__(self) -> None:
        self._mean_s = 2 * INLINE_S_MAX

    @property
    def quick(self) -> bool:
        """Whether the event loop may wait for the next one."""
        return self._mean_s < INLINE_S_MAX

    def timed(self, sync: Callable[[], None], shares: int = 1) -> None:
        """Call `sync` (blocking) and measure it. `shares`: it takes the place of so many."""
        began = time.perf_counter()
        sync()
        self._mean_s += ((time.perf_counter() - began) / shares - self._mean_s) / 8
