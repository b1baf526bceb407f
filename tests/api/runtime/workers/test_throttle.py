"""Background work sleeps in proportion to its duration."""

import pytest
import trio
from trio.testing import MockClock

from api.runtime.workers.throttle import SLEEP_PER_STEP, throttled


async def test_the_sleep_after_a_step_is_proportional_to_it(autojump_clock: MockClock) -> None:
    async with throttled():
        await trio.sleep(2)
    assert trio.current_time() == pytest.approx(2 + 2 * SLEEP_PER_STEP)


async def test_a_failed_step_raises_without_a_sleep(autojump_clock: MockClock) -> None:
    async def fail() -> None:
        async with throttled():
            await trio.sleep(2)
            raise ValueError("failed")

    with pytest.raises(ValueError, match="failed"):
        await fail()
    assert trio.current_time() == pytest.approx(2)
