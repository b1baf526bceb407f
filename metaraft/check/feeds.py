"""Checks that the rows of change feeds are consistent. Only reads rows."""

from collections.abc import Iterator

from metaraft.check.bucket_snapshots import bucket_ids_with_rows
from metaraft.protocol.feed import Feed
from metaraft.rows.feeds import decode_change, feed_changes_after_cursor, feeds_from_bucket_id, subscriptions_of
from metaraft.rows.lookups import decode_bucket, rows_with_prefix
from metaraft.rows.schema import Kind, Reader, space_key


def find_feed_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each violation of the rules in `metaraft.state.feed` by the rows of change feeds."""
    feeds = {feed.bucket_id: feed for feed in feeds_from_bucket_id(rows, space)}
    start = space_key(space, Kind.BUCKET)
    buckets = {(row := decode_bucket(value)).bucket_id: row.feed for _, value in rows_with_prefix(rows, start)}
    for bucket_id in sorted(feeds.keys() | {bucket_id for bucket_id, on in buckets.items() if on}):
        expected = "deleted" if bucket_id not in buckets else "on" if buckets[bucket_id] else "off"
        state = feeds[bucket_id].state if bucket_id in feeds else "missing"
        if state != expected and (state, expected) != ("off", "deleted"):
            yield f"the change feed of the bucket with id {bucket_id} is {state}, but should be {expected}"
    for kind in (Kind.CHANGE, Kind.SUBSCRIPTION):
        for bucket_id in bucket_ids_with_rows(rows, space, kind):
            if bucket_id not in feeds:
                yield f"the metadata has {kind.name} rows for the bucket with id {bucket_id}, which has no change feed"
    for feed in feeds.values():
        yield from (
            f"the change feed of the bucket with id {feed.bucket_id} {fault}"
            for fault in find_errors_in_feed(rows, space, feed)
        )


def find_errors_in_feed(rows: Reader, space: int, feed: Feed) -> Iterator[str]:
    """Yield a short description of each inconsistency in the changes and subscriptions of one change feed."""
    subscriptions = subscriptions_of(rows, space, feed.bucket_id)
    if feed.state != "deleted" and (feed.state == "on") != (feed.switched or feed.edges or bool(subscriptions)):
        yield f"is {feed.state}, which does not match its settings and its {len(subscriptions)} subscriptions"
    for one in subscriptions:
        if one.progress.cursor < feed.floor:
            yield f"is missing changes that its subscription {one.name} has not received yet"
    expected = None
    for key, value in feed_changes_after_cursor(rows, space, feed.bucket_id, 0):
        change = decode_change(value)
        if expected not in (None, (change.number, change.offset)):
            yield f"is missing a change before revision {change.revision}"
            return
        expected = change.number + 1, change.offset + len(key) + len(value)
    if expected not in (None, (feed.changes, feed.bytes)):
        yield "is missing its newest change"
