"""Throttles background work: sleeps after each step for a multiple of its duration.

When clients load the cluster each step takes longer, and so does each sleep. (As in Garage's
`src/util/tranquilizer.rs`.)
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

SLEEP_PER_STEP = 3.0
"""Sleep after a step, in multiples of its duration (chosen). The steward works at most a quarter of the time."""


@asynccontextmanager
async def throttled(sleep_per_step: float = SLEEP_PER_STEP) -> AsyncIterator[None]:
    """Run one step of work, then sleep. A step that raises is not followed by a sleep."""
    began = trio.current_time()
    yield
    await trio.sleep(sleep_per_step * (trio.current_time() - began))
