"""Throttles background work: sleeps after each step for a multiple of its duration.

When clients load the cluster each step takes longer, and so does each sleep. (As in Garage's
`src/util/tranquilizer.rs`.)
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from api.workers.worker import note_progress

SLEEP_PER_STEP = 3.0
"""Sleep after a step, in multiples of its duration (chosen). The steward works at most a quarter of the time."""


@asynccontextmanager
async def throttled(sleep_per_step: float = SLEEP_PER_STEP) -> AsyncIterator[None]:
    """Run one step of work, then sleep. A step that raises is not followed by a sleep."""
    began = trio.current_time()
    yield
    pause_s = sleep_per_step * (trio.current_time() - began)
    note_progress(pause_s)
    await trio.sleep(pause_s)


class Pace:
    """Spaces transfers, so that together they keep to a rate."""

    def __init__(self) -> None:
        self._start_at = 0.0

    async def wait(self, size: int, bytes_per_s: float) -> None:
        """Wait until a transfer of so many bytes may start."""
        start_at = max(trio.current_time(), self._start_at)
        self._start_at = start_at + size / max(1, bytes_per_s)
        note_progress(start_at - trio.current_time())
        await trio.sleep_until(start_at)
