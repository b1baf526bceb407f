"""Change feeds in the state machine: what is recorded, cursors, subscriptions, trimming and the cap."""

import pytest
from msgspec.structs import replace

from metaraft.backup.restore import reset_rows_for_restore
from metaraft.check.feeds import find_feed_errors
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.feeds import (
    TRIMMED_CHANGES_MAX,
    RemoveSubscription,
    ReplayChanges,
    ReportProgress,
    SetSubscriptions,
    SkipChanges,
    SwitchFeed,
    TrimFeed,
)
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, DeleteObjects, Deletion, SetAcl, SetTags
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.feed import ChangeOrigin, FeedGap, Subscriber, SubscriptionId, SubscriptionProgress
from metaraft.protocol.model import DEFAULT_SPACE, Replicated, VersionSelector
from metaraft.protocol.queries.feeds import OLDEST_CURSOR, GetFeed, ListFeeds, ReadChanges, WatchFeeds
from metaraft.protocol.targets import Target
from metaraft.rows.feeds import CHANGED_FEEDS_MAX, change_key
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import Metadata, envelope, put

HOOK = SubscriptionId(1, "hook")
WEEK_MS = 7 * 86_400_000
ALL = 1 << 60


@pytest.fixture
def meta():
    found = Metadata()
    found.do(CreateBucket("b", "owner", Replicated(3)))
    found.do(SetTarget(Target("hook", "webhook", "http://hook")))
    yield found
    assert [*find_feed_errors(found.rows, DEFAULT_SPACE)] == []


def subscribe(meta, **options):
    assert isinstance(meta.do(SetSubscriptions("b", (Subscriber("hook", **options),))), Done)


def state(meta):
    return meta.ask(ListFeeds()).feeds[0].subscriptions[0]


def report(meta, cursor, **options):
    return meta.do(ReportProgress(HOOK, state(meta).subscription.generation, SubscriptionProgress(cursor, **options)))


def keys(meta, after=OLDEST_CURSOR, **options):
    return [change.key for change in meta.ask(ReadChanges(1, after, **options)).changes]


def fill(meta, names):
    return [meta.do(put(name)).revision for name in names]


def feed_rows(meta):
    return [key for key, _ in meta.rows.scan(bytes([Kind.CHANGE]), bytes([Kind.SUBSCRIPTION + 1]))]


def test_a_bucket_without_a_feed_writes_no_row_of_one(meta):
    fill(meta, "ab")
    meta.do(SwitchFeed("b", on=False))
    assert feed_rows(meta) == []
    assert meta.ask(ReadChanges(1)).code == "FeedOff"


def test_each_change_is_recorded_once_with_its_kind_and_origin(meta):
    meta.do(SwitchFeed("b", on=True))
    origin = ChangeOrigin("ann", "192.0.2.1", "request")
    first = meta.do(put("a"), origin=origin, key=b"k" * 16)
    meta.do(put("a"), key=b"k" * 16)  # a retry
    meta.do(put("a"), origin=replace(origin, post=True))
    meta.do(CopyObject("b", "a", "b", "c"))
    meta.do(CopyObject("b", "missing", "b", "c"))
    meta.do(DeleteObjects("b", (Deletion("c"), Deletion("missing"))))
    meta.do(SetVersioning("b", "enabled"))
    for command in (SetTags("b", "a", {"k": "v"}), SetTags("b", "a", {}), SetAcl("b", "a", ())):
        meta.do(command)
    marker = meta.do(DeleteObject("b", "a"))
    meta.do(DeleteObject("b", "a", which=VersionSelector(marker.revision)))
    changes = meta.ask(ReadChanges(1, OLDEST_CURSOR)).changes
    kinds = ["put", "post", "copy", "delete", "tags_put", "tags_deleted", "acl", "marker", "delete"]
    assert [change.kind for change in changes] == kinds
    assert (changes[0].origin, changes[0].version, changes[0].etag) == (origin, first.revision, first.etag)
    assert (changes[-1].version, changes[-1].is_marker, changes[-1].null) == (marker.revision, True, False)
    assert [change.versioned for change in changes] == [False] * 4 + [True] * 5


def test_the_rows_do_not_depend_on_where_transactions_end():
    commands = [CreateBucket("b", "o", Replicated(3)), SwitchFeed("b", on=True), put("a"), SwitchFeed("b", on=False)]
    commands += [TrimFeed(1, 0, 0), SwitchFeed("b", on=True), put("c"), put("d"), TrimFeed(1, WEEK_MS, 150)]
    one, each = Metadata(), Metadata()
    one.enter([envelope(command, one.next_key(), one.now_ms) for command in commands])
    for command in commands:
        each.do(command)
        each.restart()
    assert [(key, one.rows.get(key)) for key in feed_rows(one)] == [
        (key, each.rows.get(key)) for key in feed_rows(each)
    ]


def test_pages_follow_each_other_also_when_a_prefix_leaves_them_empty(meta):
    meta.do(SwitchFeed("b", on=True))
    fill(meta, ["x1", "y", "y", "y", "y", "x2", "x3"])
    pages, after, more = [], OLDEST_CURSOR, True
    while more:
        page = meta.ask(ReadChanges(1, after, prefix="x"), rows_max=2)
        pages.append([change.key for change in page.changes])
        after, more = page.cursor, page.more
    assert pages == [["x1"], [], ["x2"], ["x3"]]
    assert keys(meta, limit=2) == ["x1", "y"]
    assert keys(meta, None) == []


def test_a_time_finds_the_first_change_that_is_not_older(meta):
    meta.do(SwitchFeed("b", on=True))
    began = meta.now_ms
    for name in "abcde":
        meta.now_ms += 1000
        fill(meta, name * 2)
    for offset, expected in ((0, "abcde"), (2000, "bcde"), (2001, "cde"), (5001, "")):
        assert keys(meta, None, since_ms=began + offset) == sorted(expected * 2)
    assert meta.ask(ReadChanges(1, since_ms=began - 1)).code == "CursorExpired"


def test_no_cursor_spans_a_time_in_which_the_feed_was_off(meta):
    meta.do(SwitchFeed("b", on=True))
    [cursor] = fill(meta, "a")
    meta.do(SwitchFeed("b", on=False))
    fill(meta, "b")
    meta.do(SwitchFeed("b", on=True))
    fill(meta, "c")
    assert meta.ask(ReadChanges(1, cursor)).code == meta.ask(ReadChanges(1, ALL)).code == "CursorExpired"
    assert keys(meta) == ["c"]
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert meta.ask(GetFeed("b")).state.stored.changes == 1


def test_a_feed_is_on_while_it_is_switched_on_or_has_a_subscription(meta):
    subscribe(meta)
    meta.do(SwitchFeed("b", on=False))
    assert meta.ask(GetFeed("b")).bucket.feed
    fill(meta, "a")
    meta.do(RemoveSubscription(HOOK))
    assert meta.ask(GetFeed("b")).state is None
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert meta.ask(ListFeeds()).feeds == ()


def test_the_lag_is_exact_and_a_new_configuration_keeps_the_cursor(meta):
    subscribe(meta)
    revisions = fill(meta, "abcde")
    meta.now_ms += 4000
    report(meta, revisions[0], ahead=2)
    assert (state(meta).lag, state(meta).lag_s, state(meta).backlog.oldest.key) == (2, 4.0, "b")
    old = state(meta).subscription.generation
    subscribe(meta, config=b"new")
    assert state(meta).lag == 4
    assert meta.do(ReportProgress(HOOK, old, SubscriptionProgress(revisions[-1]))).code == "SubscriptionChanged"
    assert report(meta, ALL).code == "BadCommand"


def test_an_operator_skips_and_replays(meta):
    subscribe(meta)
    revisions = fill(meta, "abc")
    meta.do(SkipChanges(HOOK, revisions[0]))
    report(meta, revisions[0] - 1)  # the follower did not know yet
    assert (state(meta).lag, state(meta).subscription.missed) == (2, 1)
    meta.do(ReplayChanges(HOOK, revisions[2]))
    assert state(meta).lag == 2
    meta.do(ReplayChanges(HOOK, revisions[0] - 1))
    assert state(meta).lag == 3
    assert meta.do(ReplayChanges(HOOK, 0)).code == "CursorExpired"
    assert meta.do(SkipChanges(replace(HOOK, name="x" * 9999), 1)).code == "NoSuchSubscription"


def test_invalid_subscriptions_are_refused(meta):
    for subscribers, code in (
        ((Subscriber("nobody"),), "NoSuchTarget"),
        ((Subscriber("hook"), Subscriber("hook", b"x")), "BadSubscription"),
        ((Subscriber("hook", bytes(600_000)),), "BadSubscription"),
    ):
        assert meta.do(SetSubscriptions("b", subscribers)).code == code
    assert feed_rows(meta) == []


def test_retention_ends_only_what_all_subscriptions_have(meta):
    subscribe(meta)
    revisions = fill(meta, "abc")
    report(meta, revisions[1])
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert keys(meta) == ["a", "b", "c"]
    meta.now_ms += WEEK_MS + 1
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert (keys(meta, revisions[1]), state(meta).subscription.gap) == (["c"], None)
    assert meta.ask(ReadChanges(1, revisions[0])).code == "CursorExpired"


def test_the_cap_leaves_a_gap_until_the_follower_has_handled_it(meta):
    subscribe(meta)
    revisions = fill(meta, "abcd")
    report(meta, revisions[0])
    for change in meta.ask(ReadChanges(1, revisions[1])).changes:
        meta.do(TrimFeed(1, WEEK_MS, change.offset))
    found = state(meta).subscription
    assert (found.gap, found.missed, state(meta).lag) == (FeedGap("trimmed", meta.now_ms, meta.now_ms, 2), 2, 1)
    report(meta, revisions[2])
    assert state(meta).subscription.gap is not None
    meta.do(ReportProgress(HOOK, found.generation, found.progress, past_gap=True))
    assert state(meta).subscription.gap is None


def test_a_subscription_that_blocks_stops_changes_at_the_cap_until_it_has_caught_up(meta):
    subscribe(meta, blocks=True)
    revisions = fill(meta, "ab")
    meta.do(TrimFeed(1, WEEK_MS, ALL))
    changing = [put("c"), CopyObject("b", "a", "b", "c"), DeleteObject("b", "a"), SetTags("b", "a", {})]
    for command in (*changing, DeleteObjects("b", (Deletion("a"),))):
        result = meta.do(command)
        assert (result.kind, result.code) == ("unavailable", "FeedFull")
    assert (keys(meta), state(meta).subscription.gap) == (["a", "b"], None)
    report(meta, revisions[-1])
    assert fill(meta, "c")


def test_the_feed_of_a_deleted_bucket_is_delivered_and_then_removed(meta):
    subscribe(meta)
    fill(meta, "a")
    last = meta.do(DeleteObject("b", "a")).revision
    meta.do(DeleteBucket("b"))
    meta.do(CreateBucket("b", "other", Replicated(3)))
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert (keys(meta), meta.ask(GetFeed("b")).state) == (["a", "a"], None)
    report(meta, last)
    meta.do(TrimFeed(1, WEEK_MS, 0))
    assert len(feed_rows(meta)) == 1  # the news


def test_one_command_trims_a_bounded_number_of_changes(meta):
    meta.do(SwitchFeed("b", on=True))
    meta.enter([envelope(put("k"), meta.next_key(), meta.now_ms) for _ in range(TRIMMED_CHANGES_MAX + 1)])
    assert meta.do(TrimFeed(1, WEEK_MS, ALL)).more
    assert keys(meta) == ["k"]


def test_the_news_name_the_changed_feeds_or_say_that_any_may_have_changed(meta):
    subscribe(meta)
    quiet = meta.ask(WatchFeeds(0)).revision
    assert meta.ask(WatchFeeds(quiet)).is_empty(quiet)
    fill(meta, "a")
    assert meta.ask(WatchFeeds(quiet)).bucket_ids == (1,)
    for number in range(CHANGED_FEEDS_MAX):
        meta.do(CreateBucket(f"b{number}", "o", Replicated(3)))
        meta.do(SwitchFeed(f"b{number}", on=True))
    assert meta.ask(WatchFeeds(quiet)).bucket_ids is None


def test_a_restored_subscription_has_its_backlog_and_a_gap(meta):
    subscribe(meta)
    fill(meta, "ab")
    reset_rows_for_restore(meta.rows)
    assert (state(meta).lag, state(meta).subscription.gap) == (2, FeedGap("restored", meta.now_ms, meta.now_ms))


@pytest.mark.parametrize(("lost", "fault"), [(1, "is missing a change before"), (2, "is missing its newest change")])
def test_the_check_of_a_snapshot_finds_a_lost_change(lost, fault):
    meta = Metadata()
    meta.do(CreateBucket("b", "o", Replicated(3)))
    meta.do(SwitchFeed("b", on=True))
    meta.rows.delete(change_key(DEFAULT_SPACE, 1, fill(meta, "abc")[lost]))
    [found] = find_feed_errors(meta.rows, DEFAULT_SPACE)
    assert fault in found
