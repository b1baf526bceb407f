"""Answers the queries on change feeds: the changes after a cursor, the state of feeds and subscriptions, and watches
(long polls for changed feeds). Only reads rows."""

from bisect import bisect_left

from msgspec.structs import replace

from cluster.limits import LIST_LIMIT_MAX, MIB
from metaraft.protocol.feed import Change, Feed, SubscriptionId
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.feeds import (
    OLDEST_CURSOR,
    Backlog,
    ChangedFeedsFound,
    ChangesFound,
    FeedFound,
    FeedsFound,
    FeedState,
    GetFeed,
    ListFeeds,
    ReadChanges,
    SubscriptionState,
    WatchFeeds,
)
from metaraft.protocol.results import Failed, refused
from metaraft.rows.feeds import (
    changed_feeds_of,
    decode_change,
    feed_changes_after_cursor,
    feed_of,
    feeds_from_bucket_id,
    find_subscription,
    first_feed_change_after_cursor,
    subscriptions_of,
)
from metaraft.rows.lookups import decode_space, read_cluster_state
from metaraft.rows.schema import REVISION_MAX, Reader, State, space_key

_PAGE_ENTRIES = 250
_PAGE_CONFIG_BYTES = MIB // 4
"""The number of bytes of subscription configurations after which a page of feeds ends. A page also ends after
`_PAGE_ENTRIES` feeds and subscriptions."""


def get_feed(rows: Reader, bucket: Bucket, _query: GetFeed, _rows_max: int) -> FeedFound:
    """Return the state of a bucket's change feed and its subscriptions."""
    feed = feed_of(rows, bucket.space, bucket.bucket_id) if bucket.feed else None
    if feed is None:
        return FeedFound(bucket, None)
    return FeedFound(bucket, _feed_state(rows, bucket.space, feed, read_cluster_state(rows), configs=True))


def list_feeds(rows: Reader, space: int, query: ListFeeds, _rows_max: int) -> FeedsFound | Failed:
    """Return one page of the change feeds of all buckets."""
    if not 0 <= query.cursor <= REVISION_MAX:
        return refused("BadQuery", "the cursor is invalid; it must be a bucket id")
    page: list[FeedState] = []
    cluster, entries, config_bytes = read_cluster_state(rows), 0, 0
    for feed in feeds_from_bucket_id(rows, space, query.cursor):
        if entries >= _PAGE_ENTRIES or config_bytes >= _PAGE_CONFIG_BYTES:
            return FeedsFound(tuple(page), newest_revision(rows, space), feed.bucket_id)
        state = _feed_state(rows, space, feed, cluster, configs=query.configs)
        entries += 1 + len(state.subscriptions)
        config_bytes += sum(len(one.subscription.subscriber.config) for one in state.subscriptions)
        page.append(state)
    return FeedsFound(tuple(page), newest_revision(rows, space), None)


def read_feed_changes(rows: Reader, space: int, query: ReadChanges, rows_max: int) -> ChangesFound | Failed:
    """Return one page of the changes in a feed. With a prefix, the page may be empty even though more changes
    follow."""
    if query.subscription is not None:
        name, generation = query.subscription
        subscription = find_subscription(rows, space, SubscriptionId(query.bucket_id, name))
        if subscription is None or subscription.generation != generation:
            return refused("SubscriptionChanged", "the subscription has been changed since delivery started")
    feed, revision = feed_of(rows, space, query.bucket_id), newest_revision(rows, space)
    if feed is None or feed.state == "off":
        return refused("FeedOff", "the change feed of the bucket is off")
    after = _start_cursor_of_query(rows, space, feed, query, revision)
    if not feed.floor <= after <= revision:
        return refused("CursorExpired", f"the change feed of the bucket {feed.bucket!r} does not reach back that far")
    limit, cursor = min(max(query.limit, 1), LIST_LIMIT_MAX), after
    changes: list[Change] = []
    for rows_read, (_, value) in enumerate(feed_changes_after_cursor(rows, space, feed.bucket_id, after)):
        if len(changes) == limit or rows_read == rows_max:
            return ChangesFound(tuple(changes), after, cursor, more=True)
        change = decode_change(value)
        cursor = change.revision
        if change.key.startswith(query.prefix):
            changes.append(change)
    return ChangesFound(tuple(changes), after, revision, more=False)


def find_changed_feeds(rows: Reader, space: int, query: WatchFeeds, _rows_max: int) -> ChangedFeedsFound:
    """Return the feeds that have changed after the query's revision, which may be none. This function does not wait;
    the member decides whether to delay an empty result."""
    changed_feeds = changed_feeds_of(rows, space)
    changed = tuple(bucket_id for bucket_id, revision in changed_feeds.latest.items() if revision > query.after)
    return ChangedFeedsFound(
        newest_revision(rows, space),
        changed if query.after >= changed_feeds.floor else None,
        changed_feeds.subscriptions,
    )


def _start_cursor_of_query(rows: Reader, space: int, feed: Feed, query: ReadChanges, revision: int) -> int:
    """Return the cursor at which a `ReadChanges` query starts. It is below the feed's `floor` if the feed does not
    reach back to the requested time."""
    since_ms = query.since_ms
    if query.after is not None:
        return feed.floor if query.after == OLDEST_CURSOR else query.after
    if since_ms is None:
        return revision
    if since_ms < feed.floor_ms:
        return feed.floor - 1

    def is_reached(cursor: int) -> bool:
        change = first_feed_change_after_cursor(rows, space, feed.bucket_id, cursor)
        return change is None or change.time_ms >= since_ms

    return feed.floor + bisect_left(range(feed.floor, revision), True, key=is_reached)


def _feed_state(rows: Reader, space: int, feed: Feed, cluster: State, *, configs: bool) -> FeedState:
    def backlog(cursor: int) -> Backlog:
        first = first_feed_change_after_cursor(rows, space, feed.bucket_id, cursor)
        if first is None:
            return Backlog()
        return Backlog(feed.changes - first.number, feed.bytes - first.offset, first, cluster.age_ms(first.time_ms))

    subscriptions = subscriptions_of(rows, space, feed.bucket_id)
    if not configs:
        subscriptions = [replace(one, subscriber=replace(one.subscriber, config=b"")) for one in subscriptions]
    states = tuple(SubscriptionState(one, backlog(one.progress.cursor)) for one in subscriptions)
    return FeedState(feed, backlog(0), states)


def newest_revision(rows: Reader, space: int) -> int:
    row = rows.get(space_key(space))
    return 0 if row is None else decode_space(row).revision
