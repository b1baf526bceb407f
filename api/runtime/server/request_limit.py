"""Adapts the limit on the concurrent requests of an API process. The limit drops while the metadata responds slowly.

A request that fails at its deadline costs as much as a request that succeeds. So an overloaded cluster must refuse some
requests immediately, or it completes none. The process measures the latency of a linearizable read twice a second.
After a slow read, the limit drops to three quarters of the requests in progress. After a fast read, the limit rises, up
to `limits.requests_in_flight_max`. A failed read is ignored, because its cause may be a missing leader instead of the
load.
"""

from collections.abc import Awaitable, Callable

import trio

from cluster.errors import TrilithError
from cluster.idle import is_idle, sleep_until_next_poll
from cluster.limits import Limits, Timings
from cluster.log import get_logger

REQUESTS_MIN = 32
"""The lower bound of the adaptive request limit, unless `requests_in_flight_max` is even lower. It is enough for
commits to be batched."""

SLOW_SHARE = 0.2
"""The fraction of `timings.metadata_deadline_s` above which a metadata read counts as slow. A request needs several
reads within its deadline."""

PROBE_S = 0.5

_log = get_logger("http")


class AdaptiveRequestLimit:
    """The adaptive limit on the concurrent requests of one process. It stays at `limits.requests_in_flight_max` unless
    `run` is running."""

    def __init__(self, limits: Limits, timings: Timings) -> None:
        self.requests_max = limits.requests_in_flight_max
        self._highest = limits.requests_in_flight_max
        self._lowest = min(REQUESTS_MIN, self._highest)
        self._slow_s = SLOW_SHARE * timings.metadata_deadline_s

    async def run(
        self,
        read: Callable[[], Awaitable[object]],
        in_flight: Callable[[], int],
        disk_delay_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Measure the metadata latency and adapt the limit, until cancelled.

        `read` performs a linearizable read. `in_flight` returns the number of requests in progress. `disk_delay_s`
        returns the part of the latency that slow disks cause, which fewer requests would not reduce.
        """
        while True:
            await (trio.sleep if in_flight() else sleep_until_next_poll)(PROBE_S)
            if is_idle() and not in_flight() and self.requests_max == self._highest:
                continue
            began = trio.current_time()
            try:
                await read()
            except TrilithError:
                continue
            self.adjust_to_metadata_latency(trio.current_time() - began - disk_delay_s(), in_flight())

    def adjust_to_metadata_latency(self, read_s: float, in_flight: int) -> None:
        """Lower or raise the limit, given that a metadata read took `read_s` seconds."""
        before = self.requests_max
        if read_s > self._slow_s:
            self.requests_max = max(self._lowest, min(before, in_flight) * 3 // 4)
            if before == self._highest > self.requests_max:
                _log.warning("overloaded", read_s=round(read_s, 2), requests=in_flight, limit=self.requests_max)
        else:
            self.requests_max = min(self._highest, before + before // 8 + 1)
