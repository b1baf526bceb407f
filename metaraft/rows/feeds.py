"""The row keys and lookups of change feeds, and the cache through which commands write them. Does no I/O."""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.feed import Change, ChangedFeeds, Feed, Subscription, SubscriptionId
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    Rows,
    bucket_key,
    prefix_range_end,
    space_key,
)

CHANGED_FEEDS_MAX = 32
"""The maximum number of feeds that `ChangedFeeds` lists. If more have changed, a waiting process reads all feeds that
it follows."""

decode_change = msgspec.msgpack.Decoder(Change).decode
decode_feed = msgspec.msgpack.Decoder(Feed).decode
_decode_changed_feeds = msgspec.msgpack.Decoder(ChangedFeeds).decode
_decode_subscription = msgspec.msgpack.Decoder(Subscription).decode


def change_key(space: int, bucket_id: int, revision: int) -> bytes:
    return bucket_key(space, bucket_id, Kind.CHANGE) + revision.to_bytes(8)


def subscription_key(space: int, name: SubscriptionId) -> bytes:
    return bucket_key(space, name.bucket_id, Kind.SUBSCRIPTION) + name.name.encode()


def feed_changes_after_cursor(rows: Reader, space: int, bucket_id: int, cursor: int) -> Iterator[tuple[bytes, bytes]]:
    """Return an iterator over the rows of a feed's changes after a cursor."""
    return rows.scan(*_change_key_range_after_cursor(space, bucket_id, cursor))


def first_feed_change_after_cursor(rows: Reader, space: int, bucket_id: int, cursor: int) -> Change | None:
    """Return the first change of a feed after a cursor, or None. Costs one seek."""
    row = rows.first(*_change_key_range_after_cursor(space, bucket_id, cursor))
    return None if row is None else decode_change(row[1])


def _change_key_range_after_cursor(space: int, bucket_id: int, cursor: int) -> tuple[bytes, bytes]:
    return change_key(space, bucket_id, cursor) + b"\x00", prefix_range_end(bucket_key(space, bucket_id, Kind.CHANGE))


def feed_of(rows: Reader, space: int, bucket_id: int) -> Feed | None:
    """Return the change feed of a bucket, or None. This is for queries; commands must use their `FeedCache`."""
    row = rows.get(bucket_key(space, bucket_id, Kind.FEED)) if 0 <= bucket_id <= REVISION_MAX else None
    return None if row is None else decode_feed(row)


def feeds_from_bucket_id(rows: Reader, space: int, bucket_id: int = 0) -> Iterator[Feed]:
    """Return an iterator over the change feeds of the buckets whose id is at least `bucket_id`."""
    found = rows.scan(bucket_key(space, bucket_id, Kind.FEED), prefix_range_end(space_key(space, Kind.FEED)))
    return (decode_feed(value) for _, value in found)


def changed_feeds_of(rows: Reader, space: int) -> ChangedFeeds:
    """Return the record of the recently changed feeds in a space (metadata partition). This is for queries; commands
    must use their `FeedCache`."""
    row = rows.get(space_key(space, Kind.FEED))
    return ChangedFeeds() if row is None else _decode_changed_feeds(row)


def subscriptions_of(rows: Reader, space: int, bucket_id: int) -> list[Subscription]:
    start = bucket_key(space, bucket_id, Kind.SUBSCRIPTION)
    return [_decode_subscription(value) for _, value in rows.scan(start, prefix_range_end(start))]


def subscriptions_of_target(rows: Reader, space: int, target: str) -> list[Subscription]:
    """Return the subscriptions of a target in all buckets. Reads the rows of all subscriptions."""
    start, name = space_key(space, Kind.SUBSCRIPTION), target.encode()
    found = rows.scan(start, prefix_range_end(start))
    return [_decode_subscription(value) for key, value in found if key[VERSION_HEAD_BYTES:] == name]


def find_subscription(rows: Reader, space: int, name: SubscriptionId) -> Subscription | None:
    is_valid = 0 <= name.bucket_id <= REVISION_MAX and len(name.name) <= 255  # longer names would not fit in a row key
    row = rows.get(subscription_key(space, name)) if is_valid else None
    return None if row is None else _decode_subscription(row)


def put_subscription(rows: Rows, space: int, subscription: Subscription) -> None:
    rows.put(subscription_key(space, subscription.id), encode_row(subscription))


class FeedCache:
    """A write-back cache of the feeds and `ChangedFeeds` that a transaction has used. Commands change the cached
    objects in place, and `flush` writes them."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._used: dict[bytes, Feed | ChangedFeeds] = {}

    def get(self, space: int, bucket_id: int) -> Feed | None:
        if not 0 <= bucket_id <= REVISION_MAX:
            return None
        key = bucket_key(space, bucket_id, Kind.FEED)
        if isinstance(used := self._used.get(key), Feed):
            return used
        if (feed := feed_of(self._rows, space, bucket_id)) is not None:
            self._used[key] = feed
        return feed

    def add(self, space: int, feed: Feed) -> Feed:
        key = bucket_key(space, feed.bucket_id, Kind.FEED)
        self._rows.insert(key, encode_row(feed))
        self._used[key] = feed
        return feed

    def drop(self, space: int, feed: Feed) -> None:
        key = bucket_key(space, feed.bucket_id, Kind.FEED)
        self._rows.delete(key)
        del self._used[key]
        changed_feeds = self.changed_feeds(space)
        changed_feeds.dropped = max(changed_feeds.dropped, feed.purged)

    def changed_feeds(self, space: int) -> ChangedFeeds:
        key = space_key(space, Kind.FEED)
        changed_feeds = self._used.get(key)
        if not isinstance(changed_feeds, ChangedFeeds):
            changed_feeds = self._used[key] = changed_feeds_of(self._rows, space)
        return changed_feeds

    def mark_feed_changed(self, space: int, bucket_id: int, revision: int) -> None:
        """Record that a feed has changed at a revision, so that the processes that watch it are notified."""
        changed_feeds = self.changed_feeds(space)
        changed_feeds.latest.pop(bucket_id, None)
        changed_feeds.latest[bucket_id] = revision
        if len(changed_feeds.latest) > CHANGED_FEEDS_MAX:
            changed_feeds.floor = changed_feeds.latest.pop(next(iter(changed_feeds.latest)))

    def flush(self) -> None:
        for key, value in self._used.items():
            self._rows.put(key, encode_row(value))
        self._used.clear()
