"""Whatever the wall clocks show, the time that has passed is never ahead of real time by more than the tolerance."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.protocol.clock import PAUSE_MS_MAX, TOLERANCE_MS
from metaraft.protocol.commands.steward import ConfirmClock
from metaraft.protocol.iam.commands import CreateProfile
from metaraft.protocol.iam.model import Entity, InstanceProfile
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.queries.lifecycle import ListLifecycleScans
from metaraft.query.current_time import RowsAtCurrentTime
from metaraft.rows.lookups import read_cluster_state
from metaraft.server.state_clock import StateClock
from tests.metaraft.clock_leader import HOUR_MS, TEN_YEARS_MS, Leader
from tests.metaraft.metadata import START_MS, put


@pytest.mark.parametrize("restarts", [False, True])
def test_a_clock_ten_years_ahead_gains_nothing_and_leaves_no_trace_when_it_is_corrected(restarts):
    leader = Leader()
    leader.wrong_ms = TEN_YEARS_MS
    if restarts:
        leader.restart(0)
    for duration_ms in (1000, 5 * HOUR_MS):
        leader.run(duration_ms)
        assert (leader.clock.trusted_now_ms, leader.clock.unconfirmed_wall_offset_ms) == (leader.real_ms, TEN_YEARS_MS)
    leader.wrong_ms = 0
    leader.run(1000)
    assert (leader.clock.trusted_now_ms, leader.clock.unconfirmed_wall_offset_ms) == (leader.real_ms, 0)
    assert leader.date_ms() == leader.real_ms == leader.metadata.machine.state_time_ms - restarts * TEN_YEARS_MS
    leader.do(CreateProfile(InstanceProfile("AIPA1", "account", "web")))
    assert leader.metadata.ask(GetEntity(Entity("profile", "account", "web"))).profile.created_ms == leader.real_ms


def test_a_short_restart_counts_and_a_long_one_when_it_is_confirmed():
    leader = Leader()
    leader.restart(60_000)
    assert leader.clock.trusted_now_ms == leader.real_ms
    leader.restart(48 * HOUR_MS)
    assert (leader.clock.trusted_now_ms, leader.date_ms()) == (START_MS, leader.real_ms)
    assert leader.do(ConfirmClock(leader.real_ms - HOUR_MS)).code == "ClockChanged"
    assert leader.clock.trusted_now_ms == START_MS
    leader.do(ConfirmClock(leader.real_ms - 5000))
    assert (leader.clock.trusted_now_ms, leader.clock.unconfirmed_wall_offset_ms) == (leader.real_ms, 0)


def test_what_is_written_after_a_pause_of_the_machine_does_not_age_by_the_confirmation():
    leader = Leader()
    leader.wrong_ms = 720 * HOUR_MS  # the wall clock is right, and the monotonic clock has missed 30 days
    leader.run(1000)
    written_ms = leader.date_ms()
    leader.do(ConfirmClock(leader.clock.wall_ms))
    assert leader.clock.trusted_now_ms == written_ms


def test_a_released_level_stores_no_clock():
    assert Leader(2).clock is None


WRONG = st.one_of(st.integers(-2 * TOLERANCE_MS, 2 * TOLERANCE_MS), st.integers(-START_MS // 2, TEN_YEARS_MS))


@given(st.lists(st.tuples(WRONG, st.integers(0, 48 * HOUR_MS), st.booleans()), max_size=12))
def test_nothing_is_early(steps):
    leader, down_ms = Leader(), 0
    for leader.wrong_ms, duration_ms, is_down in steps:
        (leader.restart if is_down else leader.run)(duration_ms)
        down_ms += duration_ms * is_down
        assert leader.clock.trusted_now_ms <= leader.real_ms + TOLERANCE_MS
        assert leader.date_ms() >= leader.real_ms - down_ms - TOLERANCE_MS


def late_ms(leader):
    """How late expiry and retention are."""
    expiry_ms = leader.metadata.ask(ListLifecycleScans(24 * HOUR_MS)).passed_ms
    return leader.real_ms - expiry_ms, leader.real_ms - leader.clock.trusted_now_ms


def test_expiry_keeps_up_on_a_machine_that_is_off_each_night_and_retention_does_not():
    leader = Leader(level=4)
    for night in range(1, 31):
        leader.is_synchronized = False
        leader.restart(14 * HOUR_MS)
        assert late_ms(leader) == (14 * HOUR_MS, night * 14 * HOUR_MS)
        leader.is_synchronized = True
        leader.run(10 * HOUR_MS)
        assert late_ms(leader) == (0, night * 14 * HOUR_MS)
    assert leader.clock.untrusted_clock_advice.startswith("expiry is on time, and retention is 18 days late")
    leader.wrong_ms = 24 * HOUR_MS  # a jump while it runs is no pause
    leader.run(1000)
    assert late_ms(leader)[0] == 0


@pytest.mark.parametrize(("level", "down_ms"), [(4, PAUSE_MS_MAX + 1), (3, HOUR_MS)])
def test_a_long_pause_and_a_pause_below_level_4_need_an_operator(level, down_ms):
    leader = Leader(level)
    leader.is_synchronized = True
    leader.restart(down_ms)
    assert late_ms(leader) == (down_ms, down_ms)


def test_a_new_leader_counts_the_time_since_the_last_entry_that_it_received():
    leader, follower = Leader(), StateClock()
    leader.run(HOUR_MS)
    follower.record_leader_entries_arrival(leader.real_ms / 1000)
    leader.real_ms += HOUR_MS
    follower.start_leading(0, leader.real_ms / 1000, leader.real_ms)
    leader.timer = follower
    leader.run(1000)
    assert leader.clock.counted_ms == leader.real_ms


def test_a_query_sees_the_time_since_the_last_entry():
    leader = Leader()
    state = read_cluster_state(RowsAtCurrentTime(leader.metadata.rows, HOUR_MS))
    assert state.state_time_ms == state.date_ms == state.expiry_ms == leader.real_ms + HOUR_MS


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("wrong_ms", [600_000, TEN_YEARS_MS, -HOUR_MS])
def test_a_retry_finds_its_result_for_a_real_minute_under_a_wrong_clock(wrong_ms, restarts):
    leader = Leader(level=5)
    key = leader.metadata.next_key()
    first = leader.do(put("k"), key)
    leader.wrong_ms = wrong_ms
    if restarts:
        leader.restart(0)
    leader.run(60_000)
    assert leader.do(put("k"), key) == first
    leader.run(240_000)
    assert leader.do(put("k"), key) != first


def test_results_expire_by_state_time_while_older_members_may_run():
    leader = Leader(level=4)
    leader.wrong_ms = HOUR_MS
    leader.restart(0)
    state = read_cluster_state(leader.metadata.rows)
    assert state.results_ms == state.state_time_ms
