"""Records the times of acknowledged writes, to measure the outage that a fault causes.

There are two measures, because either alone can hide a slow recovery:
* The *silence* lasts from the fault until the acknowledgement of a write that began after the fault. A write that was
  already in progress does not show that the cluster has recovered.
* The *gap* is the longest time without any acknowledgement between one fault and the next. It reveals a recovery that
  did not last.
"""

import math
from array import array
from bisect import bisect_left, bisect_right
from itertools import pairwise

import trio


class WriteTimeline:
    """The start and end times of all acknowledged writes of a run, in the order of their acknowledgements."""

    def __init__(self) -> None:
        self._begins = array("d")
        self._ends = array("d")
        self._newest = -math.inf  # the latest start time of any acknowledged write
        self._changed = trio.Event()

    @property
    def acknowledged_write_count(self) -> int:
        """The number of acknowledged writes so far."""
        return len(self._ends)

    def record_write(self, begin: float, end: float) -> None:
        """Record a write that was acknowledged just now."""
        self._begins.append(begin)
        self._ends.append(end)
        self._newest = max(self._newest, begin)
        self._changed.set()
        self._changed = trio.Event()

    async def wait_for_write_begun_after(self, moment: float) -> None:
        """Wait until a write that began after `moment` is acknowledged."""
        while self._newest <= moment:
            await self._changed.wait()

    def longest_gap_between_writes_s(self, start: float, stop: float) -> float:
        """Return the longest time without an acknowledged write between the times `start` and `stop`."""
        inside = self._ends[bisect_left(self._ends, start) : bisect_right(self._ends, stop)]
        edges = [start, *inside, stop]
        return max(later - earlier for earlier, later in pairwise(edges))

    def share_of_time_with_writes(self, start: float, stop: float, interval_s: float = 0.25) -> float:
        """Divide the time from `start` to `stop` into intervals of `interval_s`, and return the share of intervals with
        an acknowledged write."""
        inside = self._ends[bisect_left(self._ends, start) : bisect_right(self._ends, stop)]
        slots = max(1, int((stop - start) / interval_s))
        return len({index for end in inside if (index := int((end - start) / interval_s)) < slots}) / slots

    def latency_quantile(self, start: float, stop: float, quantile: float) -> float | None:
        """Return the quantile `quantile` of the latencies of the acknowledged writes that began between `start` and
        `stop`.

        Returns None if there are no such writes.
        """
        took = sorted(
            self._ends[index] - self._begins[index]
            for index in range(bisect_left(self._ends, start), len(self._ends))
            if start <= self._begins[index] <= stop
        )
        return took[min(len(took) - 1, int(len(took) * quantile))] if took else None
