"""The log is kept for absent members within an allowance, and after a snapshot as long as its member makes progress."""

from types import SimpleNamespace

import pytest

from cluster.limits import GIB, MIB, Limits
from metaraft.protocol.messages import LeaderUpdate
from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import LAG_ENTRIES_MAX, NO_MEMBERS
from metaraft.snapshot.log_retention import NO_PROGRESS_TIMEOUT_S, LogRetention, LogRetentionLimits

SNAPSHOT, LAST = 1000, 9000


@pytest.fixture
def retention():
    """Slot 2 has requested a snapshot at time 0."""
    retention = LogRetention()
    kept_from(retention, 0.0)
    return retention


def cut(retention, last=LAST, *, tail=0, absent=0, most=GIB):
    """Where a log is cut whose entries have one byte each."""
    journal = SimpleNamespace(compaction_index_keeping_bytes=lambda size: max(1, last - size))
    return retention.compaction_index(journal, LogRetentionLimits(tail, absent, most), last)


def note(retained):
    return LeaderUpdate(1, 0, 0, retained=retained)


def kept_from(retention, now, *, match=0, last=LAST, responds=True):
    """Where a leader cuts its log at this time, if it would otherwise keep only the last entry."""
    status = CoreStatus("leader", 1, 1, last, last, {2: match}, 0, () if match else (2,), NO_MEMBERS)
    retention.update_as_leader(status, {2: last - match} if responds else {}, SNAPSHOT, now)
    return cut(retention, last)


def test_the_log_is_kept_for_a_member_that_responds_and_released_for_a_silent_one(retention):
    assert kept_from(retention, 10 * NO_PROGRESS_TIMEOUT_S) == SNAPSHOT
    assert kept_from(retention, 11 * NO_PROGRESS_TIMEOUT_S - 1, responds=False) == SNAPSHOT
    assert kept_from(retention, 11 * NO_PROGRESS_TIMEOUT_S, responds=False) == LAST


def test_after_the_installation_the_log_is_kept_until_the_member_has_caught_up(retention):
    for number, match in enumerate([SNAPSHOT, 2000, 5000, LAST - LAG_ENTRIES_MAX - 1]):
        assert kept_from(retention, number * NO_PROGRESS_TIMEOUT_S, match=match) == match
    assert kept_from(retention, 3 * NO_PROGRESS_TIMEOUT_S, match=LAST - LAG_ENTRIES_MAX) == LAST


def test_the_log_is_released_for_a_member_that_falls_additional_behind(retention):
    assert kept_from(retention, 0, match=SNAPSHOT) == SNAPSHOT
    assert kept_from(retention, NO_PROGRESS_TIMEOUT_S - 1, match=2000, last=2 * LAST) == SNAPSHOT
    assert kept_from(retention, NO_PROGRESS_TIMEOUT_S, match=3000, last=3 * LAST) == 3 * LAST


def test_the_member_that_needs_most_decides(retention):
    retention.adopt_leader_retention(note({2: SNAPSHOT, 3: SNAPSHOT + 1}), 0.0)
    assert cut(retention) == SNAPSHOT
    assert kept_from(retention, 1, match=LAST) == SNAPSHOT + 1


def test_a_follower_keeps_what_its_leader_keeps_and_goes_on_as_the_next_leader(retention):
    follower = LogRetention()
    follower.adopt_leader_retention(note(retention.retention_start_by_slot), 0.0)
    assert cut(follower) == SNAPSHOT
    assert kept_from(follower, 10 * NO_PROGRESS_TIMEOUT_S) == SNAPSHOT
    follower.adopt_leader_retention(note({}), 11 * NO_PROGRESS_TIMEOUT_S)
    assert cut(follower) == LAST


def test_no_hold_keeps_more_than_there_is_free_space_for(retention):
    assert cut(retention, most=500) == LAST - 500


def test_the_log_is_kept_for_an_absent_member_unless_it_needs_a_snapshot_anyway():
    retention = LogRetention()
    assert cut(retention, tail=10, absent=8000) == LAST - 8000  # nothing is known after a start
    kept_from(retention, 0, match=3000, responds=False)
    assert cut(retention, tail=10, absent=8000) == 3000
    assert cut(retention, tail=10, absent=500) == LAST - 500
    kept_from(retention, 0, responds=False)
    assert cut(retention, tail=10, absent=8000) == LAST - 10


@pytest.mark.parametrize(
    ("limits", "database", "free", "expected"),
    [
        ({}, 1, 23_200, (64, 1024, 10_000)),
        ({}, 5000, 23_200, (64, 5000, 10_000)),
        ({}, 5000, 100, (64, 5000, 64)),
        ({"journal_tail_bytes": 0}, 5000, 23_200, (0, 0, 10_000)),
        ({"journal_tail_bytes": 64 * MIB}, 5000, 23_200, (64, 64, 10_000)),
        ({"journal_tail_bytes": 15_000 * MIB}, 1, 23_200, (15_000, 15_000, 15_000)),
        ({"log_bytes_max": 4 * GIB}, 5000, 23_200, (64, 5000, 4096 - 128)),
        ({"log_bytes_max": 400 * GIB}, 5000, 23_200, (64, 5000, 20_000)),
    ],
)
def test_the_allowance_follows_database_and_drive_unless_the_operator_has_set_it(limits, database, free, expected):
    sizes = {"log_bytes": 50 * MIB, "database_bytes": database * MIB, "free": (free - 50) * MIB, "total": 30 * GIB}
    assert LogRetentionLimits.compute(Limits(**limits), **sizes) == tuple(size * MIB for size in expected)
