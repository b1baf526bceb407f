"""The stewards' shares are fair and disjoint, and what they report about common work adds up."""

import pytest

from metaraft.backup.restore import reset_rows_for_restore
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketEncryption, SetVersioning
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.commands.replication import RecordLinkChecked, RecordLinkError, RequestLinkCheck, SetReplication
from metaraft.protocol.commands.rewrites import EncryptExisting, RecordRewriteError
from metaraft.protocol.commands.steward import AcquireLease, RaiseLevel, RenewShare, ReserveRateLimitTime
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries.replication import ListBacklog, ListLinks
from metaraft.protocol.queries.rewrites import ListQueuedRewrites, ListRewrites
from metaraft.protocol.queries.slices import ListStewardShares
from metaraft.protocol.replication import ReplicationRoute, ReplicationRuleSet
from metaraft.protocol.slices import (
    ALL_SLICES,
    NO_SHARE,
    STEWARD_REST_MS_MAX,
    HeldShare,
    Share,
    slice_of_chunk,
    slice_of_key,
)
from metaraft.protocol.targets import Target
from metaraft.rows.encoding import encode_row
from metaraft.rows.slices import SHARES_KEY, StewardShares
from tests.metaraft.metadata import COPIES, Metadata, put

KEYS = [f"k{number:02}" for number in range(30)]


class Divided(Metadata):
    """A bucket whose keys wait for replication and for a rewrite."""

    def __init__(self, level=4):
        super().__init__(level)
        self.shares = {}
        self.do(CreateBucket("b", "", COPIES))
        self.do(SetVersioning("b", "enabled"))
        self.do(SetTarget(Target("t", "s3", "http://t")))
        self.do(SetReplication("b", ReplicationRuleSet(b"x", ("t",), (ReplicationRoute("t"),))))
        for command in (*map(put, KEYS), SetBucketEncryption("b", BucketEncryption("s3")), EncryptExisting("b")):
            self.do(command)
        self.do(ConvertChunks(1000))

    @property
    def link(self):
        return self.ask(ListLinks()).links[0][0]

    def renew(self, name, *, is_working=False, rest_ms=None):
        granted = self.do(RenewShare(name, 0, self.shares.get(name, NO_SHARE).epoch, is_working, rest_ms))
        self.shares[name] = granted.share
        return granted

    def settle(self, *names):
        """The epochs of fair shares."""
        for name in names * 2:
            self.renew(name)
        return [self.shares[name].epoch for name in names]


def test_a_resting_share_expires_only_after_an_active_steward_has_woken_the_cluster():
    state = Divided(5)
    state.settle("a", "b")
    state.renew("a", is_working=True, rest_ms=STEWARD_REST_MS_MAX)
    state.now_ms += 10 * STEWARD_LEASE_MS
    changes = state.machine.changes
    for rest_ms, wakes in ((0, 0), (None, 1), (None, 1)):
        assert not state.renew("b", is_working=True, rest_ms=rest_ms).must_stop
        assert state.machine.changes == changes + wakes
        state.now_ms += STEWARD_LEASE_MS // 3
    assert state.renew("b", is_working=True).must_stop


def test_the_slice_of_a_key_or_chunk_is_the_same_in_every_release():
    assert [slice_of_key(bucket, key) for bucket, key in ((1, b"a"), (1, b"b"), (2, b"a"))] == [57, 55, 38]
    assert [slice_of_chunk(bytes([first, 255])) for first in (0, 3, 4, 255)] == [0, 0, 1, 63]


@pytest.mark.parametrize(("stewards", "sizes"), [(1, {64}), (3, {21, 22}), (6, {10, 11}), (70, {0, 1})])
def test_shares_are_fair_and_cover_all_slices(stewards, sizes):
    m = Divided()
    m.settle(*map(str, range(stewards)))
    assert {one.slices.bit_count() for one in m.shares.values()} == sizes
    assert sum(one.slices for one in m.shares.values()) == ALL_SLICES
    assert not any(m.renew(name, is_working=True).must_stop for name in [*m.shares])


def test_slices_move_when_their_steward_has_stopped_or_has_expired():
    m = Divided()
    first = m.renew("a").share
    assert not m.renew("b").share.slices
    assert m.renew("a", is_working=True).must_stop
    assert (m.renew("b").share.slices, m.shares["a"]) == (0, first)
    a, _ = m.settle("a", "b")
    assert m.do(RenewShare("a", 0, first.epoch, is_working=False)).share == NO_SHARE
    assert m.ask(ListStewardShares()).shares == m.shares
    m.now_ms += STEWARD_LEASE_MS
    assert m.renew("b").share.slices == ALL_SLICES
    assert {m.code(ReserveRateLimitTime("r", 1, epoch)) for epoch in (first.epoch, a)} == {"StaleSteward"}


def test_a_steward_of_an_earlier_release_has_all_slices_only_below_level_4():
    m = Divided(3)

    def listed():
        return len(m.ask(ListBacklog(m.link.link_id)).waiting), len(m.ask(ListQueuedRewrites("b")).versions)

    epoch = m.do(AcquireLease("old", 0)).epoch
    assert (listed(), m.code(RecordLinkError(1, "", epoch + 1))) == ((30, 30), "StaleSteward")
    m.do(RaiseLevel(4))
    assert (listed(), m.code(RecordLinkError(1, "", epoch))) == ((0, 0), "NoSlices")
    assert m.do(AcquireLease("old", epoch)).epoch == epoch
    assert not m.renew("new").share.slices
    assert m.code(AcquireLease("old", epoch)) == "StewardshipHeld"
    m.now_ms += STEWARD_LEASE_MS
    assert (m.renew("new").lease_epoch, m.shares["new"].slices) == (epoch + 1, ALL_SLICES)


def test_a_restart_during_the_raise_frees_no_slice_before_the_lease_expires():
    m = Divided(3)
    m.do(AcquireLease("a", 0))
    m.do(RaiseLevel(4))
    assert not any(m.renew(name).share.slices for name in "abab")
    m.now_ms += STEWARD_LEASE_MS
    m.settle("a", "b")
    assert [m.shares[name].slices.bit_count() for name in "ab"] == [32, 32]


def test_each_key_is_listed_for_one_steward_also_across_short_pages():
    m, queued, waiting = Divided(), [], []
    for epoch in m.settle("a", "b", "c"):
        cursor, start = b"", ""
        while cursor is not None:
            page = m.ask(ListQueuedRewrites("b", cursor, epoch=epoch), rows_max=2)
            queued, cursor = queued + [one.key for one in page.versions], page.cursor
        while (page := m.ask(ListBacklog(m.link.link_id, start, epoch=epoch), rows_max=2)).waiting or page.skipped:
            waiting += [one.key for one in page.waiting]
            start = (page.skipped or waiting[-1]) + "\x01"
    assert sorted(queued) == KEYS != queued == waiting


def test_an_obstacle_stays_until_each_steward_that_met_it_is_clear():
    m = Divided()
    a, b = m.settle("a", "b")
    steps = (a, "x", "x (on a)"), (b, "", "x (on a)"), (b, "x", "x"), (a, "y", "x (on b)"), (b, "", "y (on a)")
    for epoch, text, shown in (*steps, (a, "", "")):
        m.do(RecordLinkError(m.link.link_id, text, epoch))
        m.do(RecordRewriteError("b", "", 0, "Code", text, epoch))
        assert m.link.error == m.ask(ListRewrites()).buckets["b"].obstacle == shown
        assert m.link.obstacles.reason_for_work_share(m.shares["a" if epoch == a else "b"]) == text
        assert m.link.obstacles.reason_for_work_share(Share(0)) == (shown if shown in ("", "x") else None)


@pytest.mark.parametrize("still_fails", [False, True])
def test_a_check_of_a_target_ends_with_the_last_success_or_the_first_failure(still_fails):
    m = Divided()
    a, b = m.settle("a", "b")
    m.do(RecordLinkChecked(m.link.link_id, m.do(RequestLinkCheck("b")).revision, epoch=b))
    asked = m.do(RequestLinkCheck("b")).revision
    m.do(RecordLinkChecked(m.link.link_id, asked, epoch=a, still_fails=still_fails))
    assert m.link.asked == (0 if still_fails else asked)
    m.do(RecordLinkChecked(m.link.link_id, asked, epoch=b))
    assert (m.link.asked, m.link.answered) == (0, 0)


def test_reservations_of_one_rate_follow_each_other():
    m = Metadata()
    assert [round(m.do(ReserveRateLimitTime(rate, 1000)).wait_ms, -2) for rate in "aaba"] == [0, 1000, 0, 2000]
    m.now_ms += 5000
    assert m.do(ReserveRateLimitTime("a", 1000)).wait_ms == 0
    assert {m.code(ReserveRateLimitTime(*bad)) for bad in (("a", 0), ("a", 1 << 63), ("a" * 256, 1))} == {"BadCommand"}


def test_the_check_finds_overlapping_shares_and_a_restore_drops_all():
    m = Divided()
    m.settle("a", "b")
    assert find_wrong_counters(m.rows).slices == []
    held = HeldShare("a", Share(1, 3), m.now_ms), HeldShare("b", Share(2, 6), m.now_ms)
    m.rows.put(SHARES_KEY, encode_row(StewardShares(held)))
    assert find_wrong_counters(m.rows).slices == [
        "the stewards a and b have overlapping work assignments, or the same fencing epoch"
    ]
    reset_rows_for_restore(m.rows)
    assert m.ask(ListStewardShares()).shares == {}
