"""Edges in the state machine, and what they are told to evict."""

import pytest

from metaraft.check.feeds import find_feed_errors
from metaraft.protocol.commands.buckets import (
    CreateBucket,
    DeleteBucket,
    SetBucketEncryption,
    SetBucketSetting,
    SetVersioning,
)
from metaraft.protocol.commands.edges import EDGES_MAX, AddEdge, EdgeReport, RemoveEdge, ReportEdge, SetCaching
from metaraft.protocol.commands.feeds import SwitchFeed, TrimFeed
from metaraft.protocol.commands.lifecycle import SetLifecycle
from metaraft.protocol.commands.objects import DeleteObject, SetAcl, SetTags
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import DEFAULT_SPACE, Replicated
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.edges import ListEdges, ReadEvictions, cache_tag
from metaraft.query import edges
from metaraft.rows.feeds import CHANGED_FEEDS_MAX
from tests.metaraft.metadata import put, with_bucket

BUCKET, KEY = cache_tag("b"), cache_tag("b", "k")


@pytest.fixture
def meta():
    found = with_bucket()
    found.do(SetCaching("b", edge_responses=True))
    yield found
    assert [*find_feed_errors(found.rows, DEFAULT_SPACE)] == []


def evicted_by(meta, *commands):
    before = meta.ask(ReadEvictions(0)).revision
    for command in commands:
        assert type(meta.do(command)).__name__ != "Failed", command
    return meta.ask(ReadEvictions(before)).tags


def test_edges_are_registered_once_and_up_to_a_limit(meta):
    meta.do(AddEdge("a", b"1"))
    assert meta.code(AddEdge("a", b"2")) == "EdgeExists"
    assert {meta.code(AddEdge(name, b"")) for name in ("", "a:b", "a\n", "x" * 65)} == {"InvalidArgument"}
    assert evicted_by(meta, ReportEdge("a", EdgeReport(hits=3))) == ()
    (edge,) = meta.ask(ListEdges("a")).edges
    assert (edge.digest, edge.report.hits) == (b"1", 3)
    meta.do(RemoveEdge("a"))
    assert meta.code(RemoveEdge("a")) == meta.code(ReportEdge("a", EdgeReport())) == "NoSuchEdge"
    assert meta.ask(ListEdges("x" * 5000)).edges == ()
    for number in range(EDGES_MAX):
        meta.do(AddEdge(str(number), b""))
    assert meta.code(AddEdge("a", b"")) == "TooManyEdges"


def test_a_change_of_an_object_evicts_its_key_and_a_setting_the_bucket(meta):
    for command in (put("k"), SetTags("b", "k", {"a": "b"}), SetAcl("b", "k", ()), DeleteObject("b", "k")):
        assert evicted_by(meta, command) == (KEY,)
    for command in (*(SetBucketSetting("b", name, b"x") for name in ("policy", "website", "cors")), SetCaching("b")):
        assert evicted_by(meta, command) == (BUCKET,)
    assert evicted_by(meta, SwitchFeed("b", on=False), put("k")) == (KEY,)
    assert evicted_by(meta, SetCaching("b", edge_responses=False)) == (BUCKET,)
    assert not meta.ask(GetBucket("b")).bucket.feed
    assert evicted_by(meta, SwitchFeed("b", on=True), put("k"), SetBucketSetting("b", "cors", None)) == ()


def test_what_changes_responses_without_an_event_evicts_the_bucket(meta):
    meta.do(SetBucketEncryption("b", BucketEncryption("s3")))
    for command in (EncryptExisting("b"), SetVersioning("b", "enabled"), SetLifecycle("b", b"rules")):
        assert evicted_by(meta, command) == (BUCKET,)


def test_what_the_feed_cannot_name_evicts_more(meta, monkeypatch):
    others = [f"other-{number}" for number in range(CHANGED_FEEDS_MAX + 1)]
    created = [CreateBucket(name, "owner", Replicated(3)) for name in others]
    assert evicted_by(meta, put("k"), *created, *(SwitchFeed(name, on=True) for name in others)) == (KEY,)
    assert evicted_by(meta, put("k"), TrimFeed(1, 0, 1 << 60)) == (BUCKET,)
    monkeypatch.setattr(edges, "EVICTED_KEYS_MAX", 1)
    assert evicted_by(meta, put("k"), DeleteObject("b", "k")) == (BUCKET,)
    before = meta.ask(ReadEvictions(0)).revision
    assert evicted_by(meta, DeleteBucket("b")) == (BUCKET,)
    meta.do(TrimFeed(1, 0, 1 << 60))
    assert {meta.ask(ReadEvictions(after)).tags for after in (-1, 0, before, 1 << 60)} == {None}
