"""The loop of background workers, in virtual time: intervals, backoff, logging, and the end of the lease."""

import math

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from api.steward.garbage_collector import GarbageCollector
from api.steward.horizon import Horizon
from api.workers.worker import Worker, run_workers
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
    collector = GarbageCollector(None, None, horizon, TIMINGS)
    collector.round = rounds = Script(0, DOWN, 0, 0, 0, REPLACED, REPLACED)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_workers, [collector.worker(1)], TIMINGS)
        await trio.sleep(125)
        horizon.note(0, 0, nearly_full=True)
    await run_workers([collector.worker(2)], TIMINGS)
    assert rounds.times == [0, 60, 61, 121, 136, 151, 151]
