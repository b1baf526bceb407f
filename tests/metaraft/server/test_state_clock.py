"""State time runs at half to twice real speed, never back, and continues from the last leader's."""

from hypothesis import given
from hypothesis import strategies as st

from metaraft.server.state_clock import StateClock

MS = 1000


def test_the_very_first_leader_starts_at_its_wall_clock() -> None:
    clock = StateClock()
    clock.start_leading(0, now=10.0, wall_ms=5_000_000)
    assert clock.advance_state_time_ms(10.0, 5_000_000) == 5_000_000


def test_it_follows_a_wall_clock_that_agrees() -> None:
    clock = StateClock()
    clock.start_leading(0, now=10.0, wall_ms=5_000_000)
    assert clock.advance_state_time_ms(13.0, 5_003_000) == 5_003_000


def test_it_follows_a_wall_clock_that_jumps_ahead_by_a_second_per_second() -> None:
    clock = StateClock()
    clock.start_leading(0, now=0.0, wall_ms=1_000_000)
    assert clock.advance_state_time_ms(1.0, 1_600_000) == 1_002_000
    assert clock.advance_state_time_ms(3.0, 1_602_000) == 1_006_000


def test_it_runs_at_real_speed_an_hour_from_the_wall_clock() -> None:
    clock = StateClock()
    clock.start_leading(0, now=0.0, wall_ms=1_000_000)
    assert clock.advance_state_time_ms(1.0, 4_600_000) == 1_001_000


def test_it_runs_at_half_speed_until_a_wall_clock_that_jumped_back_has_reached_it() -> None:
    clock = StateClock()
    clock.start_leading(0, now=0.0, wall_ms=1_000_000)
    assert clock.advance_state_time_ms(5.0, 400_000) == 1_002_500
    assert clock.advance_state_time_ms(6.0, 401_000) == 1_003_000
    assert clock.advance_state_time_ms(2000.0, 2_395_000) == 2_395_000


def test_a_new_leader_continues_from_the_old_one_after_hours_without_a_commit() -> None:
    clock = StateClock()
    clock.adopt_leader_time(7_200_000, now=100.0)
    clock.start_leading(1_000, now=101.0, wall_ms=90_000_000)
    assert clock.advance_state_time_ms(101.0, 90_000_000) == 7_201_000


def test_a_new_leader_is_never_behind_its_log() -> None:
    clock = StateClock()
    clock.adopt_leader_time(1_000, now=0.0)
    clock.start_leading(9_000_000, now=1.0, wall_ms=500_000)
    assert clock.advance_state_time_ms(1.0, 500_000) == 9_000_000


def test_after_the_whole_cluster_was_down_it_continues_at_the_wall_clock_if_that_is_ahead() -> None:
    clock = StateClock()
    clock.start_leading(1_000_000, now=0.0, wall_ms=60_000_000)
    assert clock.advance_state_time_ms(0.0, 60_000_000) == 60_000_000
    late = StateClock()
    late.start_leading(60_000_000, now=0.0, wall_ms=1_000_000)
    assert late.advance_state_time_ms(0.0, 1_000_000) == 60_000_000


def test_a_follower_without_any_message_of_a_leader_returns_zero() -> None:
    assert StateClock().estimate_state_time_ms(5.0) == 0


@given(
    st.integers(0, 10**13),
    st.lists(st.tuples(st.floats(0, 3600), st.integers(0, 10**13)), min_size=1, max_size=30),
)
def test_whatever_the_wall_clock_does_it_runs_at_half_to_twice_real_speed(
    start_ms: int, readings: list[tuple[float, int]]
) -> None:
    clock = StateClock()
    clock.start_leading(start_ms, now=0.0, wall_ms=0)
    now, before = 0.0, clock.advance_state_time_ms(0.0, 0)
    for elapsed, wall_ms in readings:
        now += elapsed
        stamp = clock.advance_state_time_ms(now, wall_ms)
        assert max(before, before + elapsed * MS / 2 - 2) <= stamp <= before + 2 * elapsed * MS + 2
        before = stamp


def test_it_continues_while_the_machine_sleeps() -> None:
    slept = [7_000.0]  # since it was booted; sleep before this clock began does not matter
    clock = StateClock(lambda: slept[0])
    clock.start_leading(0, 100.0, 1_000_000)
    assert clock.advance_state_time_ms(101.0, 1_001_000) == 1_001_000
    slept[0] += 3_600
    assert clock.advance_state_time_ms(102.0, 4_602_000) == 4_602_000
    clock.adopt_leader_time(5_000_000, 103.0)
    slept[0] += 60
    assert clock.estimate_state_time_ms(104.0) == 5_061_000


def test_a_small_difference_between_the_two_clocks_is_no_sleep() -> None:
    noise = iter([0.0, 2e-6, -1e-6] * 1000)
    clock = StateClock(lambda: next(noise))
    clock.start_leading(0, 0.0, 0)
    assert [clock.estimate_state_time_ms(0.001 * turn) for turn in range(1000)] == list(range(1000))
