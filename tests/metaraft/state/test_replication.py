"""The backlog of a link: what enters it, what leaves it, and that its counters are exact."""

from random import Random

import pytest
from msgspec.structs import replace

from metaraft.check.features import find_replication_backlog_errors
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.lifecycle import ApplyExpiries, Expiry, SetLifecycle
from metaraft.protocol.commands.objects import DeleteObject, SetTags
from metaraft.protocol.commands.replication import (
    AdvanceLink,
    RecordDelivery,
    RecordVerificationStep,
    ReplicaRepair,
    RequeueKey,
    SetReplication,
    VerifyLinks,
)
from metaraft.protocol.commands.targets import RemoveTarget, SetTarget
from metaraft.protocol.model import DEFAULT_SPACE, VersionSelector
from metaraft.protocol.queries.objects import GetObject, ListVersions
from metaraft.protocol.queries.replication import ListBacklog, ListLinks
from metaraft.protocol.replication import Delivery, ReplicationRoute, ReplicationRuleSet, VersionOrigin
from metaraft.protocol.targets import Target
from metaraft.rows.replication import backlog_date_key, backlog_entry_key
from metaraft.rows.schema import Kind, kind_prefix, prefix_range_end
from metaraft.state import replication
from tests.metaraft.metadata import COPIES, Metadata, put


class Replicated(Metadata):
    """The versioned bucket `b`, and the target `t`."""

    def __init__(self):
        super().__init__()
        self.do(CreateBucket("b", "", COPIES))
        self.do(SetVersioning("b", "enabled"))
        self.do(SetTarget(Target("t", "s3", "http://t")))

    def route(self, *routes):
        self.do(SetReplication("b", ReplicationRuleSet(b"x", ("t",), routes)))

    @property
    def link(self):
        return self.ask(ListLinks()).links[-1][0]

    def heads(self, *, express=False):
        return self.ask(ListBacklog(self.link.link_id, express=express, epoch=0)).waiting

    def note(self, waiting, state="completed", error=""):
        delivery = Delivery(self.link.link_id, state, "id" if state == "completed" else "")
        self.do(RecordDelivery(waiting.key, waiting.revision, waiting.turn, delivery, error))

    def drain(self):
        """The keys and revisions in the order in which they are sent."""
        while self.link.scan is not None:
            self.do(AdvanceLink(self.link.link_id))
        sent = []
        while heads := self.heads():
            sent.append((heads[0].key, heads[0].revision))
            self.note(heads[0])
        return sent

    def count(self, kind):
        return len(list(self.rows.scan(kind_prefix(kind), prefix_range_end(kind_prefix(kind)))))


@pytest.fixture(autouse=True)
def _short_steps(monkeypatch):
    monkeypatch.setattr(replication, "LINK_SCAN_ROWS_MAX", 2)


def test_the_first_matching_route_decides_at_the_time_of_the_write():
    meta = Replicated()
    meta.route(
        ReplicationRoute("t", "a/keep/"),
        ReplicationRoute("t", "a/", markers=True),
        ReplicationRoute("t", tags={"x": "1"}),
    )
    for key in ("a/keep/1", "a/2", "c"):
        meta.do(put(key))
        meta.do(DeleteObject("b", key))
    meta.do(replace(put("d"), tags={"x": "1", "y": "2"}))
    meta.do(put("e"))
    meta.do(SetTags("b", "e", {"x": "1"}))
    meta.do(replace(put("a/replica"), origin=VersionOrigin("far", 1, 1)))
    assert [key for key, _ in meta.drain()] == ["a/2", "a/2", "a/keep/1", "d"]


def test_a_late_report_does_not_end_the_wait_of_a_version_that_is_to_be_sent_again():
    meta = Replicated()
    meta.route(ReplicationRoute("t"))
    meta.do(put("a"))
    [first] = meta.heads()
    meta.do(RecordDelivery("a", first.revision, first.turn, Delivery(meta.link.link_id), is_missing=True))
    meta.note(first)
    assert meta.drain() == [("a", first.revision)]


def test_existing_versions_go_before_new_ones_and_never_after_one_that_was_sent():
    meta = Replicated()
    old = [meta.do(put(key)).revision for key in "aaabbb"]
    meta.route(ReplicationRoute("t"))
    meta.do(put("a"))
    meta.drain()
    meta.route(ReplicationRoute("t", existing=True))
    new = meta.do(put("b")).revision
    for _ in range(2):
        assert meta.heads() == ()
        meta.do(AdvanceLink(meta.link.link_id))
    assert meta.drain() == [("b", revision) for revision in (*old[3:], new)]


def test_a_change_during_a_transfer_keeps_the_version_waiting():
    meta = Replicated()
    meta.route(ReplicationRoute("t"))
    meta.do(put("k"))
    (before,) = meta.heads()
    meta.do(SetTags("b", "k", {"a": "b"}))
    meta.note(before)
    assert meta.ask(GetObject("b", "k")).version.replicas.deliveries == (Delivery(meta.link.link_id, "pending", "id"),)
    assert meta.drain() == [("k", before.revision)]
    assert meta.link.sent == 1
    meta.do(RequeueKey(meta.link.link_id, "k"))
    assert meta.drain() == [("k", before.revision)]


def test_lifecycle_waits_for_replication_and_its_marker_stays_here():
    meta = Replicated()
    revision = meta.do(put("k")).revision
    meta.route(ReplicationRoute("t", markers=True, existing=True))
    expire = ApplyExpiries("b", meta.do(SetLifecycle("b", b"rules")).revision, (Expiry("current", "k", 0, revision),))
    assert meta.do(expire).skipped == 1  # the search has not found it yet
    meta.do(AdvanceLink(meta.link.link_id))
    meta.note(*meta.heads(), "failed", "refused")
    assert meta.do(expire).skipped == 1
    meta.drain()
    assert meta.do(expire).expired == 1
    assert meta.drain() == []


@pytest.mark.parametrize("removes_rule", [False, True])
def test_a_later_search_sends_the_markers_of_clients_but_not_those_of_lifecycle(removes_rule):
    meta = Replicated()
    meta.route(ReplicationRoute("t", "a/", existing=True))
    revisions = {key: meta.do(put(key)).revision for key in ("a/alone", "a/deleted", "a/expired", "b/unsent")}
    meta.drain()
    meta.do(DeleteObject("b", "a/deleted"))
    expiries = tuple(Expiry("current", key, 0, revision) for key, revision in revisions.items())
    assert meta.do(ApplyExpiries("b", meta.do(SetLifecycle("b", b"rules")).revision, expiries)).expired == 3
    meta.do(DeleteObject("b", "a/alone", which=VersionSelector(revisions["a/alone"])))
    if removes_rule:
        meta.do(SetReplication("b", None))
    meta.route(*(ReplicationRoute("t", start, markers=True, existing=True) for start in ("a/", "b/")))
    assert [key for key, revision in meta.drain() if revision != revisions[key]] == ["a/deleted", "b/unsent"]


def test_a_write_goes_ahead_of_the_search_with_all_older_versions_of_its_key():
    meta = Replicated()
    old = [meta.do(put(key)).revision for key in "aaabbc"]
    meta.route(ReplicationRoute("t", existing=True))
    meta.do(AdvanceLink(meta.link.link_id))  # ends among the versions of `a`
    new = [meta.do(put(key)).revision for key in "ab"]
    for revision in (*old[3:5], new[1]):
        [head] = meta.heads(express=True)
        assert head.revision == revision
        meta.note(head)
    assert [revision for _, revision in meta.drain()] == [*old[:3], new[0], old[5]]


def test_the_versions_that_follow_a_repaired_one_get_later_origins():
    meta = Replicated()
    meta.route(ReplicationRoute("t"))
    first = meta.do(put("k")).revision
    meta.drain()
    later = [meta.do(put("k")).revision for _ in range(2)]
    meta.do(VerifyLinks("b", repairs=True))
    meta.do(
        RecordVerificationStep(
            meta.link.link_id, meta.link.verification.turn, None, repairs=(ReplicaRepair("k", first),)
        )
    )
    assert meta.drain() == [("k", revision) for revision in (first, *later)]
    versions = [meta.ask(GetObject("b", "k", which=VersionSelector(revision))).version for revision in (first, *later)]
    one, two, three = (version.delivery_on_link(meta.link.link_id).origin.revision for version in versions)
    assert later[-1] < one < two < three


def test_a_write_after_a_replica_is_newer_even_if_this_clock_is_late():
    meta = Replicated()
    ahead = VersionOrigin("far", 5, meta.now_ms + 60_000)
    meta.do(replace(put("k"), origin=ahead))
    assert meta.code(replace(put("k"), origin=ahead)) == "ReplicaSuperseded"
    meta.do(put("k"))
    assert meta.ask(GetObject("b", "k")).version.origin.is_newer_than(ahead)
    assert meta.code(DeleteObject("b", "k", origin=ahead)) == "ReplicaSuperseded"


def test_the_check_finds_rows_that_are_missing_from_a_backlog():
    meta = Replicated()
    meta.route(ReplicationRoute("t"))
    for key in "ab":
        meta.do(put(key))
    first, second = meta.heads()
    meta.rows.delete(backlog_entry_key(DEFAULT_SPACE, meta.link.link_id, "a", first.revision))
    meta.rows.delete(backlog_date_key(DEFAULT_SPACE, meta.link.link_id, second))
    counters, stray = find_replication_backlog_errors(meta.rows, DEFAULT_SPACE)
    assert counters.endswith(
        "has 1 versions, 4 bytes and 0 failures, but its counters show 2 versions, 8 bytes and 0 failures"
    )
    assert stray.endswith("has 1 entries that refer to a missing version or are missing from its date index")


@pytest.mark.sample(every=5)
@pytest.mark.parametrize("seed", range(10))
def test_the_counters_agree_with_the_versions_and_no_row_outlives_the_rules(seed):
    meta, draw = Replicated(), Random(seed)
    meta.route(ReplicationRoute("t", markers=True))
    for _ in range(100):
        meta.now_ms += 1
        key, heads, versions = draw.choice("abc"), meta.heads(), meta.ask(ListVersions("b")).versions
        match draw.randrange(8):
            case 0 | 1:
                meta.do(put(key, bytes(draw.randrange(9))))
            case 2:
                meta.do(draw.choice([DeleteObject("b", key), SetTags("b", key, {"n": str(meta.now_ms)})]))
            case 3 if versions:
                one = draw.choice(versions)
                meta.do(DeleteObject("b", one.key, which=VersionSelector(one.revision)))
            case 4 | 5 if heads:
                meta.note(draw.choice(heads), *draw.choice([(), (), ("failed", "no"), ("pending", "later")]))
            case 6:
                meta.route(ReplicationRoute("t", draw.choice(["", "a"]), markers=True, existing=draw.random() < 0.3))
            case _:
                meta.do(draw.choice([AdvanceLink(meta.link.link_id), RequeueKey(meta.link.link_id, key)]))
        link, waiting = meta.link, []
        for one in meta.ask(ListVersions("b")).versions:
            delivery = meta.ask(
                GetObject("b", one.key, which=VersionSelector(one.revision))
            ).version.replicas.delivery_on_link(link.link_id)
            if delivery is not None and delivery.state != "completed":
                waiting.append((one.size, delivery.state == "failed"))
        assert (link.waiting_bytes, link.failed) == tuple(map(sum, zip((0, 0), *waiting, strict=True)))
        assert not list(find_replication_backlog_errors(meta.rows, DEFAULT_SPACE))
        assert 2 * link.waiting == 2 * len(waiting) == meta.count(Kind.BACKLOG) - len(meta.heads(express=True))
    assert meta.code(RemoveTarget("t")) == "TargetInUse"
    meta.do(SetReplication("b", None))
    for one in meta.ask(ListVersions("b")).versions:
        meta.do(DeleteObject("b", one.key, which=VersionSelector(one.revision)))
    meta.do(DeleteBucket("b"))
    while meta.count(Kind.REPLICATION):
        meta.do(AdvanceLink(meta.link.link_id))
    assert meta.count(Kind.BACKLOG) == 0
