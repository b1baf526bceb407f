"""The length of a run, and which rounds count as faults."""

from chaos.faults.harness import FaultSkipped, RunLength, repeat_fault_until_effective
from chaos.load import run_log


def test_a_run_ends_at_its_number_of_faults_or_minutes_whichever_is_first() -> None:
    assert not RunLength(3).is_reached(2, 1e9)
    assert RunLength(3).is_reached(3, 0)
    assert RunLength(minutes=2).is_reached(0, 120)
    assert not RunLength(minutes=2).is_reached(1000, 119)
    assert RunLength(3, 2).is_reached(3, 1)
    assert RunLength(3, 2).is_reached(1, 121)
    assert not RunLength(minutes=2, faults_min=5).is_reached(4, 121)
    assert RunLength(minutes=2, faults_min=5).is_reached(5, 121)


async def test_a_missed_fault_is_repeated_and_a_skipped_one_is_not_counted() -> None:
    run = run_log.new_run_result("kill", "leader", seed=1, clients=1)
    moments = iter([None, 7.0])

    async def hit_at_second_attempt(_number: int) -> float | None:
        return next(moments)

    async def skip(_number: int) -> float | None:
        raise FaultSkipped

    assert await repeat_fault_until_effective(hit_at_second_attempt, 0, run) == (7.0, True)
    assert run.counts == {"missed": 1}
    _, fault = await repeat_fault_until_effective(skip, 1, run)
    assert not fault
    assert run.counts == {"missed": 1}
