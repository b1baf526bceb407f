"""An isolated leader must step down in time, even if the fault is shorter."""

import trio
import trio.testing

from chaos.faults.partitions import wait_for_leader_step_down


async def test_a_leader_that_does_not_step_down_is_found_after_the_end_of_the_fault(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def leads() -> bool:
        await trio.sleep(0.1)
        return True

    took: float | None = 0.0
    with trio.move_on_after(0.5):
        took = await wait_for_leader_step_down(leads, 3.0)
    assert took is None
    assert trio.current_time() >= 3.0


async def test_the_time_until_a_leader_steps_down_is_measured(autojump_clock: trio.testing.MockClock) -> None:
    async def leads() -> bool:
        await trio.sleep(0.1)
        return trio.current_time() < 1.0

    took = await wait_for_leader_step_down(leads, 3.0)
    assert took is not None
    assert 1.0 <= took <= 1.3
