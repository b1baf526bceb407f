"""The clock of the tests: it leaves out stalls, and idle time only on request."""

import time

import pytest
import trio

from cluster.tasks import in_thread
from tests.steady import STEP_S, skip_idle_time


async def test_a_stall_of_the_process_expires_no_timeout() -> None:
    with trio.fail_after(5 * STEP_S):
        time.sleep(10 * STEP_S)  # noqa: ASYNC251 - the stall
        await trio.lowlevel.checkpoint()


async def test_a_sleep_takes_its_real_time() -> None:
    began = time.perf_counter()
    await trio.sleep(3 * STEP_S)
    assert time.perf_counter() - began >= 3 * STEP_S


@pytest.mark.parametrize(
    "run", [lambda *call: trio.to_thread.run_sync(*call, limiter=trio.CapacityLimiter(1)), in_thread]
)
async def test_no_time_is_skipped_while_a_thread_works(run) -> None:
    skip_idle_time()
    began, real = trio.current_time(), time.perf_counter()
    await run(time.sleep, 4 * STEP_S)
    assert trio.current_time() - began <= time.perf_counter() - real + 2 * STEP_S


def test_a_stall_ends_no_timeout_of_a_command_with_its_own_run() -> None:
    async def command() -> None:
        began = trio.current_time()
        time.sleep(3 * STEP_S)  # noqa: ASYNC251 - the stall
        assert trio.current_time() - began < 2 * STEP_S

    trio.run(command)
