"""The loop of background workers, in virtual time: intervals, backoff, logging, and the end of the lease."""

import math
from types import SimpleNamespace

import msgspec
import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from api.runtime.workers.states import STUCK_S, WorkerStates
from api.runtime.workers.throttle import BandwidthLimiter, throttled
from api.runtime.workers.worker import (
    Worker,
    record_error,
    record_postponed_retry,
    record_step_progress,
    record_worker_loop_iteration,
    run_workers,
)
from api.steward.garbage_collector import GarbageCollector
from api.steward.horizon import Horizon
from cluster.errors import Refused, Unavailable
from cluster.limits import Timings

TIMINGS = Timings(reconnect_s=1.0, horizon_s=3600.0, horizon_full_s=180.0)
DOWN, BUSY = Unavailable("NoQuorum", "no leader"), Unavailable("Overloaded", "busy")
REPLACED = Refused("StaleSteward", "another steward has the lease")


class Script:
    """A step that returns or raises the given outcomes in turn, and records when it ran."""

    def __init__(self, *outcomes: float | Exception) -> None:
        self._outcomes = list(outcomes)
        self.times: list[float] = []

    async def __call__(self, *_: object) -> float:
        self.times.append(trio.current_time())
        outcome = self._outcomes.pop(0)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


async def test_a_step_decides_when_the_next_one_runs(autojump_clock: MockClock) -> None:
    step = Script(5, 0, -1, 30, REPLACED)
    await run_workers([Worker("a", step, 1, delay_s=2)], TIMINGS)
    assert step.times == [2, 7, 7, 7, 37]


async def test_the_backoff_doubles_up_to_its_limit_and_restarts_after_a_success(autojump_clock: MockClock) -> None:
    step = Script(DOWN, DOWN, BUSY, DOWN, DOWN, 100, DOWN, REPLACED)
    await run_workers([Worker("a", step, 5)], TIMINGS)
    assert step.times == [0, 1, 3, 7, 12, 17, 117, 118]


async def test_a_repeated_error_is_logged_once(autojump_clock: MockClock) -> None:
    with capture_logs() as logs:
        await run_workers([Worker("a", Script(DOWN, DOWN, BUSY, BUSY, 1, BUSY, REPLACED), 5)], TIMINGS)
    assert [log["code"] for log in logs] == ["NoQuorum", "Overloaded", "Overloaded", "StaleSteward"]
    assert {(log["event"], log["job"]) for log in logs} == {("job_failed", "a")}


async def test_all_workers_end_when_one_finds_the_lease_lost(autojump_clock: MockClock) -> None:
    other = Script(4, 4, math.inf)
    await run_workers([Worker("a", Script(5, REPLACED), 1), Worker("b", other, 1)], TIMINGS)
    assert (other.times, trio.current_time()) == ([0, 4], 5)


async def test_a_bug_in_a_step_is_not_retried(autojump_clock: MockClock) -> None:
    with pytest.RaisesGroup(KeyError):
        await run_workers([Worker("a", Script(KeyError()), 1)], TIMINGS)


async def test_garbage_is_collected_each_minute_and_sooner_when_a_disk_is_nearly_full(
    autojump_clock: MockClock,
) -> None:
    horizon = Horizon(3_600_000, 180_000)
    collector = GarbageCollector(None, SimpleNamespace(workers=WorkerStates()), horizon, TIMINGS)
    collector._catch_up._collected_ms = 0  # no round was missed before the start
    collector.run_round = rounds = Script(0, DOWN, 0, 0, 0, REPLACED, REPLACED)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_workers, [collector.worker(1)], TIMINGS)
        await trio.sleep(125)
        horizon.add_revision_sample(0, 0, nearly_full=True)
    await run_workers([collector.worker(2)], TIMINGS)
    assert rounds.times == [0, 60, 61, 121, 136, 151, 151]


async def watch(worker, *times):
    """The state of a running worker at each of the times."""
    states, seen = WorkerStates(), []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_workers, [worker], TIMINGS, states)
        for at in times:
            await trio.sleep_until(at)
            seen += msgspec.msgpack.decode(states.encode(), type=WorkerStates).states
        nursery.cancel_scope.cancel()
    assert states.states == []
    return seen


async def conditions(step, *times):
    return [state.condition for state in await watch(Worker("a", step, 5), *times)]


async def test_the_state_has_the_last_success_the_last_error_and_the_first_of_a_row(autojump_clock):
    step = Script(9, DOWN, DOWN, DOWN, DOWN, OSError("no file \udc80"), math.inf)
    states = await watch(Worker("a", step, 5, delay_s=1), 0.5, 2, 12, 23, 10 * STUCK_S)
    assert [(s.condition, s.succeeded_at, s.error, s.error_at, s.failures, s.failing_since) for s in states] == [
        ("starting", None, "", None, 0, None),
        ("ok", 1, "", None, 0, None),
        ("retrying", 1, "NoQuorum: no leader", 11, 2, 10),
        ("failing", 1, "OSError: no file ?", 22, 5, 10),
        ("ok", 27, "OSError: no file ?", 22, 0, None),
    ]


async def test_a_step_is_stuck_only_when_it_has_stopped_making_progress(autojump_clock):
    async def step():
        pace = BandwidthLimiter()
        for _ in range(2):
            await pace.wait(1000, 1)
        async with throttled():
            await trio.sleep(250)
        await trio.sleep_forever()

    states = await watch(Worker("a", step, 5), 999, 1999, 2001 + STUCK_S)
    assert [(one.condition, one.stuck_since) for one in states] == [("starting", None), ("ok", None), ("stuck", 2000)]


async def test_an_error_that_a_step_survives_counts_until_a_retry_succeeds(autojump_clock):
    async def step():
        if trio.current_time() % 60:
            record_postponed_retry()
        elif trio.current_time() < 120:
            record_error(BUSY, "chunk-2")
        return 15

    assert await conditions(step, 50, 110, 121) == ["retrying", "failing", "ok"]


async def test_progress_ends_a_failure_only_when_the_step_outlasts_the_failed_one(autojump_clock):
    async def step():
        for _ in range(100 if trio.current_time() < 300 else 1000):
            await trio.sleep(1)
            record_step_progress()
        raise BUSY

    assert await conditions(step, 190, 290, 390, 600) == ["retrying", "failing", "failing", "ok"]


async def test_an_endless_step_fails_while_one_of_its_tasks_does(autojump_clock):
    async def task():
        for _ in range(5):
            await trio.sleep(10)
            record_error(BUSY, "bucket a")

    async def step():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task)
            while True:
                record_worker_loop_iteration()
                await trio.sleep(3)

    assert await conditions(step, 5, 49, 2 * STUCK_S) == ["ok", "failing", "ok"]
