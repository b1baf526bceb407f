"""The log after a snapshot is kept as long as its member makes progress, and no longer."""

import pytest

from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import LAG_MAX, NO_MEMBERS
from metaraft.snapshot.log_retention import KEEP_S, LogRetention

SNAPSHOT, LAST = 1000, 9000


@pytest.fixture
def retention():
    """Slot 2 has requested a snapshot at time 0."""
    retention = LogRetention()
    retention.use(2, SNAPSHOT, 0.0)
    return retention


def kept_from(retention, now, *, match=0, last=LAST, responds=True):
    """Where a leader cuts its log at this time, if it would otherwise keep only the last entry."""
    status = CoreStatus("leader", 1, 1, last, last, {2: match}, 0, () if match else (2,), NO_MEMBERS)
    retention.lead(status, {2: last - match} if responds else {}, now)
    return retention.limit(last)


def test_the_log_is_kept_for_a_member_that_responds_and_released_for_a_silent_one(retention):
    assert kept_from(retention, 10 * KEEP_S) == SNAPSHOT
    assert kept_from(retention, 11 * KEEP_S - 1, responds=False) == SNAPSHOT
    assert kept_from(retention, 11 * KEEP_S, responds=False) == LAST


def test_after_the_installation_the_log_is_kept_until_the_member_has_caught_up(retention):
    for number, match in enumerate([SNAPSHOT, 2000, 5000, LAST - LAG_MAX - 1]):
        assert kept_from(retention, number * KEEP_S, match=match) == match
    assert kept_from(retention, 3 * KEEP_S, match=LAST - LAG_MAX) == LAST


def test_the_log_is_released_for_a_member_that_falls_further_behind(retention):
    assert kept_from(retention, 0, match=SNAPSHOT) == SNAPSHOT
    assert kept_from(retention, KEEP_S - 1, match=2000, last=2 * LAST) == SNAPSHOT
    assert kept_from(retention, KEEP_S, match=3000, last=3 * LAST) == 3 * LAST


def test_the_member_that_needs_most_decides(retention):
    retention.use(3, SNAPSHOT + 1, 0.0)
    assert retention.limit(LAST) == SNAPSHOT
    assert kept_from(retention, 1, match=LAST) == SNAPSHOT + 1


def test_a_follower_keeps_what_its_leader_keeps_and_goes_on_as_the_next_leader(retention):
    follower = LogRetention()
    follower.follow(retention.starts, 0.0)
    assert follower.limit(LAST) == SNAPSHOT
    assert kept_from(follower, 10 * KEEP_S) == SNAPSHOT
    follower.follow({}, 11 * KEEP_S)
    assert follower.limit(LAST) == LAST
