"""Throttles background work by sleeping after each step for a multiple of the step's duration.

When clients load the cluster, each step takes longer, and so does each sleep. Garage's `src/util/tranquilizer.rs` works
in the same way.
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from api.runtime.workers.worker import record_step_progress
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.steward import ReserveRateLimitTime
from metaraft.protocol.slices import ALL_SLICES, Share

SLEEP_PER_STEP = 3.0
"""The sleep after a step of background work, as a multiple of the step's duration. With this value, the steward works
at most a quarter of the time."""

RESERVATION_S_MIN = 0.25
"""The shortest time slot that a steward reserves when it uses a bandwidth limit shared with other stewards. Each
reservation is a metadata command, so this value results in four commands per second for each busy limit."""


@asynccontextmanager
async def throttled(sleep_per_step: float = SLEEP_PER_STEP) -> AsyncIterator[None]:
    """Run one step of work, then sleep. A step that raises is not followed by a sleep."""
    began = trio.current_time()
    yield
    pause_s = sleep_per_step * (trio.current_time() - began)
    record_step_progress(pause_s)
    await trio.sleep(pause_s)


class BandwidthLimiter:
    """Delays transfers so that their combined bandwidth stays within a rate."""

    def __init__(self) -> None:
        self._start_at = 0.0

    async def wait(self, size: int, bytes_per_s: float) -> None:
        """Wait until a transfer of this many bytes may start."""
        start_at = max(trio.current_time(), self._start_at)
        self._start_at = start_at + size / max(1, bytes_per_s)
        record_step_progress(start_at - trio.current_time())
        await trio.sleep_until(start_at)


class SharedBandwidthLimiter(BandwidthLimiter):
    """Delays the transfers of all stewards that use the same `name`, so that their combined bandwidth stays within a
    rate.

    The stewards reserve time spans in the metadata, so one steward gets the entire rate while the others are idle.
    `wait` raises the errors of the metadata client.
    """

    def __init__(self, meta: MetaCalls, share: Share, name: str) -> None:
        super().__init__()
        self._meta = meta
        self._share = share
        self._name = name
        self._reserved_s = 0.0
        self._lock = trio.Lock()

    async def wait(self, size: int, bytes_per_s: float) -> None:
        needed_s = size / max(1, bytes_per_s)
        async with self._lock:
            if needed_s > self._reserved_s and self._share.slices != ALL_SLICES:
                span_ms = math.ceil(1000 * max(RESERVATION_S_MIN, needed_s - self._reserved_s))
                reserved = await self._meta.commit(ReserveRateLimitTime(self._name, span_ms, self._share.epoch))
                self._start_at = max(self._start_at, trio.current_time() + reserved.wait_ms / 1000 - self._reserved_s)
                self._reserved_s += span_ms / 1000
            self._reserved_s -= needed_s
            await super().wait(size, bytes_per_s)
