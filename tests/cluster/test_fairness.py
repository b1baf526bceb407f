"""A caller leaves capacity for others, and the caller that holds least is served first."""

from math import inf

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cluster.fairness import BACKGROUND_CALLER, FairSemaphore


def fill(slots, caller):
    return sum(slots.acquire_nowait(caller) for _ in range(1000))


def test_each_greedy_caller_leaves_slots_for_the_next():
    slots = FairSemaphore(lambda: 512)
    assert [fill(slots, caller) for caller in "abcd"] == [456, 50, 6, 0]
    assert fill(FairSemaphore(lambda: 512), BACKGROUND_CALLER) == 512


async def test_a_free_slot_goes_to_the_caller_that_holds_least(nursery):
    slots = FairSemaphore(lambda: 4)
    fill(slots, "busy")
    for caller in ("busy", "busy", "late", "late"):
        nursery.start_soon(slots.acquire, caller, inf)
        await wait_all_tasks_blocked()
    for _ in range(3):
        slots.release("busy")
    assert (slots.held, [*slots.waiting.callers]) == ({"busy": 2, "late": 2}, ["busy"])


async def test_a_wait_that_ends_or_is_cancelled_holds_nothing(autojump_clock):
    slots = FairSemaphore(lambda: 1)
    fill(slots, "a")
    assert not await slots.acquire("b", trio.current_time() + 5)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(slots.acquire, "b", inf)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        slots.release("a")  # goes to the task that is already cancelled
    assert (slots.taken, slots.held, slots.waiting.callers) == (0, {}, {})


@pytest.mark.parametrize(("turn_s", "served"), [(3, 13), (6, 0)])
async def test_tasks_wait_for_as_long_as_their_queue_advances(autojump_clock, turn_s, served):
    slots, outcomes = FairSemaphore(lambda: 1), []

    async def work():
        await trio.sleep(turn_s)
        slots.release("a")

    async def wait_and_work():
        outcomes.append(is_served := await slots.acquire("a", trio.current_time() + 5, follows_queue=True))
        if is_served:
            await work()

    fill(slots, "a")
    async with trio.open_nursery() as nursery:
        for task in [work] + [wait_and_work] * 20:
            nursery.start_soon(task)
    assert sum(outcomes) == served


async def test_a_waiting_task_gets_a_slot_that_has_become_idle(autojump_clock):
    began = trio.current_time()
    slots = FairSemaphore(lambda: 1, lambda: trio.current_time() > began)
    fill(slots, "a")
    assert await slots.acquire("a", inf)
