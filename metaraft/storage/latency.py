"""Measures the latency of a disk's syncs, to decide whether the event loop may wait for one.

A thread costs 35 to 70 us for the way there and back on an idle machine, several hundred on a busy one (measured).
"""

import time
from collections import deque
from collections.abc import Callable

INLINE_S_MAX = 0.002
"""Syncs below this mean run on the event loop, which has nothing else to do: a thread would take a third longer."""

_STALL_S = 0.1
_SAMPLES = 64


class LatencyEstimate:
    """Moving average of the duration of one kind of sync. Counts as slow until some have been timed."""

    def __init__(self) -> None:
        self._mean_s = 2 * INLINE_S_MAX
        self._recent = deque([0.0] * _SAMPLES, _SAMPLES)

    @property
    def median_s(self) -> float:
        """The usual duration of the recent syncs; 0 until enough of them have been timed."""
        return sorted(self._recent)[_SAMPLES // 2]

    @property
    def quick(self) -> bool:
        """Whether the event loop may wait for the next one."""
        return self._mean_s < INLINE_S_MAX

    @property
    def has_stalled(self) -> bool:
        """Whether the last one took far longer than the event loop may wait."""
        return self._recent[-1] > _STALL_S

    def timed(self, sync: Callable[[], None], shares: int = 1) -> None:
        """Call `sync` (blocking) and measure it. `shares`: it takes the place of so many."""
        began = time.perf_counter()
        sync()
        took_s = (time.perf_counter() - began) / shares
        self._mean_s += (took_s - self._mean_s) / 8
        self._recent.append(took_s)
