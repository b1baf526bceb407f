"""A virtual clock for trio, which jumps to the next event as soon as no task can run.

There are no threads and no sockets, so nothing else can wake a task. `sleep_until` costs a fraction of trio's, which
needs a cancel scope and a cancellation for each sleep.
"""

import heapq
import math
from typing import Any

import trio


class VirtualClock(trio.abc.Clock):
    """A trio clock that starts at 0 and jumps to the next timer whenever no task can run."""

    def __init__(self) -> None:
        self._now = 0.0
        self._timers: list[tuple[float, int, list[trio.lowlevel.Task]]] = []
        self._order = 0

    def start_clock(self) -> None:
        """Do nothing, because the virtual clock needs no setup."""

    def stop(self) -> None:
        """Discard the timers of finished tasks, so that no virtual time passes while trio shuts down."""
        self._timers.clear()

    def current_time(self) -> float:
        """Return the virtual time in seconds."""
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Jump to the deadline, or to an earlier timer and wake its task. Trio calls this when no task can run."""
        timers = self._timers
        if timers and timers[0][0] <= deadline:
            at, _, waiting = heapq.heappop(timers)
            self._now = max(self._now, at)
            for task in waiting:
                trio.lowlevel.reschedule(task)
            return 0.0
        if deadline == math.inf:
            return math.inf
        self._now = max(self._now, deadline)
        return 0.0

    async def sleep_until(self, deadline: float) -> None:
        """Sleep until the virtual time `deadline`. This is a faster equivalent of `trio.sleep_until`."""
        waiting = [trio.lowlevel.current_task()]
        self._order += 1
        heapq.heappush(self._timers, (deadline, self._order, waiting))

        def abort(_: Any) -> trio.lowlevel.Abort:
            waiting.clear()
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds` of virtual time. This is a faster equivalent of `trio.sleep`."""
        await self.sleep_until(self._now + seconds)
