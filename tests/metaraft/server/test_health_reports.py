"""Members' reports count for the slot assignments in force only."""

import msgspec
from msgspec.structs import replace

from cluster.feature_level import LEVEL_MIN
from cluster.limits import Limits
from metaraft.protocol.messages import MemberReport
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.server.health_reports import FIRST_REPORT_TIMEOUT_S, REPORT_AGE_S_MAX, TRANSFER_INTERVAL_S, HealthReports

SEATS = Membership({slot: SlotAssignment(f"{slot}.1", retired=(f"{slot}.0",)) for slot in (1, 2, 3)})
LIMITS = Limits(log_bytes_max=1 << 32)


def report(
    incarnation: str,
    *,
    level: int = 7,
    short: bool = False,
    log_bytes: int = 0,
    wall_ms: int = 0,
    used_up: bool = False,
) -> MemberReport:
    """A report."""
    return MemberReport(log_bytes, short, wall_ms, level, (), incarnation, used_up)


def weighed(*told: MemberReport, now: float = 0.0, **own) -> HealthReports:
    """The evaluation at slot 1 of reports that slots 2, 3, 2, 3, ... sent at 0."""
    reports = HealthReports(1, LIMITS)
    for number, one in enumerate(told):
        reports.add(2 + number % 2, one, 0.0, 0)
    reports.evaluate(report("1.1", **own), SEATS, now)
    return reports


def code(reports: HealthReports) -> str:
    """Why growth is refused."""
    return reports.growth_refusal.code if reports.growth_refusal else ""


def test_growth_is_refused_only_while_no_majority_has_free_space() -> None:
    short, long = report("2.1", short=True), report("3.1", log_bytes=LIMITS.log_bytes_max + 1)
    assert code(weighed(report("2.1"), report("3.1"))) == code(weighed()) == ""
    assert code(weighed(short, report("3.1"))) == code(weighed(report("2.1"), long)) == ""
    assert code(weighed(report("2.1"), report("3.1"), short=True)) == ""
    assert code(weighed(short, long)) == code(weighed(short)) == code(weighed(report("2.1"), short=True)) == "NoSpace"
    full = weighed(report("2.0"), long)
    assert code(full) == "LogFull"
    assert "member 3" in str(full.growth_refusal)


def test_a_leader_without_free_space_hands_over_to_a_member_of_a_majority_with_free_space() -> None:
    others, lags = (report("2.1"), report("3.1")), {2: 5, 3: 1}
    assert weighed(*others).choose_next_leader(lags, 0) is None
    assert weighed(report("2.1", short=True), report("3.1"), short=True).choose_next_leader(lags, 0) is None
    reports = weighed(*others, short=True)
    assert reports.choose_next_leader({2: 1000}, 0) is None
    assert [reports.choose_next_leader(lags, now) for now in (0, 1, TRANSFER_INTERVAL_S)] == [3, None, 3]


def test_a_new_leader_waits_for_reports_before_it_refuses() -> None:
    for short, meanwhile in ((True, "NotLeader"), (False, "")):
        reports, own = HealthReports(1, LIMITS), report("1.1", short=short)
        reports.evaluate(own, SEATS, 0, leads=False)
        reports.add(2, report("2.1", short=not short), 1, 0)
        for now, expected in ((1, meanwhile), (FIRST_REPORT_TIMEOUT_S, "NoSpace")):
            reports.evaluate(own, SEATS, now)
            assert code(reports) == expected


def test_every_command_is_refused_while_a_majority_needs_a_full_member() -> None:
    told = report("2.0"), report("3.1", short=True, used_up=True)
    spared = weighed(*told, report("2.1", short=True))
    assert (spared.all_commands_refusal, spared.paused_slots, weighed(*told).paused_slots) == (None, {3}, set())
    refusal = weighed(*told).all_commands_refusal
    assert refusal is not None
    assert (refusal.code, "member 3" in str(refusal), "even deletes" in str(refusal)) == ("NoSpace", True, True)
    assert weighed(*told, now=REPORT_AGE_S_MAX + 0.1).all_commands_refusal is None
    assert "map_bytes" in str(weighed(told[0], replace(told[1], short_of_map=True)).all_commands_refusal)
    retired = report("3.0", used_up=True)
    assert weighed(report("2.0"), report("3.1"), report("2.0"), retired).all_commands_refusal is None


def test_the_level_may_be_raised_to_what_all_members_know_and_above_the_lowest_only_while_all_report():
    later = LEVEL_MIN + 1
    assert weighed(report("2.1", level=6), report("3.1", level=8)).level_max == 6
    assert weighed(report("2.1", level=6)).level_max == 6
    assert weighed(report("2.1", level=later), level=later).level_max == LEVEL_MIN
    assert weighed(report("2.1", level=later), report("3.1", level=later), level=later).level_max == later


def test_old_reports_do_not_count() -> None:
    told = report("2.1", short=True, wall_ms=10_000), report("3.1", short=True)
    assert code(weighed(*told, now=REPORT_AGE_S_MAX)) == "NoSpace"
    late = weighed(*told, now=REPORT_AGE_S_MAX + 0.1)
    assert (code(late), late.level_max, late.skew_ms) == ("", LEVEL_MIN, 0)


def test_an_old_disk_that_returned_does_not_report_for_its_slot() -> None:
    stranger = report("2.0", short=True, level=1, wall_ms=60_000)
    beside = weighed(report("2.1", level=6), report("3.1", short=True), stranger)
    assert (code(beside), beside.level_max, beside.skew_ms) == ("", 6, 0)
    alone = weighed(stranger, report("3.1"))
    assert (code(alone), alone.level_max) == ("", LEVEL_MIN)


def test_changed_slot_assignments_count_at_once() -> None:
    reports = HealthReports(1, LIMITS)
    reports.add(2, report("2.1", short=True), 0.0, 0)
    reports.evaluate(report("1.1"), SEATS, 0.0)
    assert code(reports) == "NoSpace"
    successor = Membership(SEATS.assignments | {2: SlotAssignment("2.2", False, retired=("2.0", "2.1"))}, 9)
    reports.evaluate(report("1.1"), successor, 1.0)
    assert code(reports) == ""


def test_a_report_without_an_incarnation_of_an_older_program_counts() -> None:
    before = msgspec.msgpack.decode(msgspec.msgpack.encode([1, True, 0, 6, []]), type=MemberReport)
    assert (before.incarnation, before.room_used_up) == ("", False)
    assert code(weighed(before)) == "NoSpace"


def test_the_largest_clock_offset_is_reported_with_its_sign() -> None:
    assert weighed(report("2.1", wall_ms=40), report("3.1", wall_ms=-50)).skew_ms == -50


def behind(one):
    return msgspec.structs.replace(one, is_behind=True)


def test_only_current_followers_with_free_space_send_snapshots():
    assert weighed(report("2.1"), report("3.1")).snapshot_sources({2: 0, 3: 1000}) == (2,)
    for unfit in (report("2.1", short=True), behind(report("2.1")), report("2.0")):
        assert weighed(unfit, report("3.1")).snapshot_sources({2: 0, 3: 0}) == (3,)


def test_a_leader_with_a_backlog_hands_over_to_a_member_without_one():
    reports = weighed(behind(report("2.1")), report("3.1"))
    assert reports.choose_next_leader({2: 0, 3: 5}, 0.0) is None
    reports.evaluate(behind(report("1.1")), SEATS, 0.0)
    assert reports.choose_next_leader({2: 0, 3: 5}, 0.0) == 3


def test_one_report_that_has_waited_is_no_late_clock() -> None:
    timely, late, other = report("2.1"), report("2.1", wall_ms=-40_000), report("3.1")
    assert weighed(timely, other, late).skew_ms == 0
    assert weighed(timely, other, late, other, late).skew_ms == -40_000


def test_a_leader_on_a_hard_drive_hands_over_to_a_healthy_member_on_an_ssd() -> None:
    def successor(*, own_ssd: bool = False, short: bool = False, led_s: float = TRANSFER_INTERVAL_S) -> int | None:
        reports, own = HealthReports(1, LIMITS), replace(report("1.1"), is_on_ssd=own_ssd)
        reports.evaluate(own, SEATS, 0.0, leads=False)
        reports.add(2, report("2.1"), led_s, 0)
        reports.add(3, replace(report("3.1", short=short), is_on_ssd=True), led_s, 0)
        reports.evaluate(own, SEATS, led_s)
        return reports.choose_next_leader({2: 0, 3: 0}, led_s)

    assert [successor(), successor(own_ssd=True), successor(short=True), successor(led_s=1)] == [3, None, None, None]


def test_small_writes_are_allowed_while_a_majority_has_its_reserve() -> None:
    def allows(**changes) -> bool:
        reports = weighed(replace(report("2.1", short=True), **changes))
        assert reports.growth_refusal is not None
        return reports.allows_small_writes

    assert allows(has_reserve=True)
    assert not allows(has_reserve=False)
    assert not allows(has_reserve=True, room_used_up=True)
    assert not allows(has_reserve=True, short_of_map=True)
