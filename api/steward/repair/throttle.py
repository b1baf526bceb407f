"""Throttles background work: sleeps after each step for a multiple of its duration.

When clients load the cluster each step takes longer, and so does each sleep. (As in Garage's
`src/util/tranquilizer.rs`.)
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

SLEEP_PER_STEP = 3.0
"""So the steward works a quarter of the time at most (chosen)."""


@asynccontextmanager
async def throttled() -> AsyncIterator[None]:
    """One step of work, then the sleep; none after a step that failed."""
    began = trio.current_time()
    yield
    await trio.sleep(SLEEP_PER_STEP * (trio.current_time() - began))
