"""Checks that the rows of change feeds agree. Pure reads."""

from collections.abc import Iterator

from metaraft.check.bucket_snapshots import buckets_with
from metaraft.protocol.feed import Feed
from metaraft.rows.feeds import changes_after, decode_change, feeds_from, subscriptions_of
from metaraft.rows.lookups import decode_bucket, rows_below
from metaraft.rows.schema import Kind, Reader, space_key


def wrong_feed_rows(rows: Reader, space: int) -> Iterator[str]:
    """What is wrong with the rows of feeds, by the rules in `metaraft.state.feed`."""
    feeds = {feed.bucket_id: feed for feed in feeds_from(rows, space)}
    start = space_key(space, Kind.BUCKET)
    buckets = {(row := decode_bucket(value)).bucket_id: row.feed for _, value in rows_below(rows, start)}
    for bucket_id in sorted(feeds.keys() | {bucket_id for bucket_id, on in buckets.items() if on}):
        expected = "deleted" if bucket_id not in buckets else "on" if buckets[bucket_id] else "off"
        state = feeds[bucket_id].state if bucket_id in feeds else "missing"
        if state != expected and (state, expected) != ("off", "deleted"):
            yield f"the feed of bucket {bucket_id} is {state}, not {expected}"
    for kind in (Kind.CHANGE, Kind.SUBSCRIPTION):
        for bucket_id in buckets_with(rows, space, kind):
            if bucket_id not in feeds:
                yield f"the {kind.name} rows of bucket {bucket_id} are left over"
    for feed in feeds.values():
        yield from (f"the feed of bucket {feed.bucket_id} {fault}" for fault in feed_faults(rows, space, feed))


def feed_faults(rows: Reader, space: int, feed: Feed) -> Iterator[str]:
    """What is wrong with the changes and subscriptions of one feed."""
    subscriptions = subscriptions_of(rows, space, feed.bucket_id)
    if feed.state != "deleted" and (feed.state == "on") != (feed.switched or feed.edges or bool(subscriptions)):
        yield f"is {feed.state} with {len(subscriptions)} subscriptions"
    for one in subscriptions:
        if one.progress.cursor < feed.floor:
            yield f"lacks changes that its subscription {one.name} needs"
    expected = None
    for key, value in changes_after(rows, space, feed.bucket_id, 0):
        change = decode_change(value)
        if expected not in (None, (change.number, change.offset)):
            yield f"lacks a change before revision {change.revision}"
            return
        expected = change.number + 1, change.offset + len(key) + len(value)
    if expected not in (None, (feed.changes, feed.bytes)):
        yield "lacks its newest change"
