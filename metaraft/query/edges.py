"""Answers the queries on edge caches and on the responses that they must evict. Only reads rows."""

from collections.abc import Iterable
from itertools import islice

from metaraft.protocol.feed import Feed
from metaraft.protocol.queries.edges import CacheTag, EdgesFound, EvictionsFound, ListEdges, ReadEvictions, cache_tag
from metaraft.query.feeds import newest_revision
from metaraft.rows.edges import all_edges, find_edge
from metaraft.rows.feeds import (
    changed_feeds_of,
    decode_change,
    feed_changes_after_cursor,
    feed_of,
    feeds_from_bucket_id,
)
from metaraft.rows.lookups import access_revision, read_cluster_state
from metaraft.rows.schema import Reader

EVICTED_KEYS_MAX = 2000
"""The maximum number of changed keys that one eviction query reads. Buckets with more changes are evicted entirely."""


def list_edges(rows: Reader, _space: int, query: ListEdges, _rows_max: int) -> EdgesFound:
    edges = all_edges(rows) if query.name is None else tuple(filter(None, [find_edge(rows, query.name)]))
    return EdgesFound(edges, access_revision(rows), read_cluster_state(rows).date_ms)


def read_cache_evictions(rows: Reader, space: int, query: ReadEvictions, _rows_max: int) -> EvictionsFound:
    """Return the cache tags of the keys that have changed, and of the buckets that were purged, since the query's
    revision."""
    after, revision, changed_feeds = query.after, newest_revision(rows, space), changed_feeds_of(rows, space)
    if not 0 < after <= revision or after < changed_feeds.dropped:
        return EvictionsFound(revision, None)
    feeds: Iterable[Feed] = feeds_from_bucket_id(rows, space)
    if after >= changed_feeds.floor:
        feeds = filter(
            None, (feed_of(rows, space, bucket_id) for bucket_id, at in changed_feeds.latest.items() if at > after)
        )
    tags: list[CacheTag] = []
    for feed in feeds:
        tags += _changed_cache_tags(rows, space, feed, after, max(0, EVICTED_KEYS_MAX - len(tags)))
    return EvictionsFound(revision, tuple(tags))


def _changed_cache_tags(rows: Reader, space: int, feed: Feed, after: int, limit: int) -> list[CacheTag]:
    if feed.purged > after or (feed.edges and feed.floor > after):
        return [cache_tag(feed.bucket)]
    if not feed.edges:
        return []
    changes = list(islice(feed_changes_after_cursor(rows, space, feed.bucket_id, after), limit + 1))
    if len(changes) > limit:
        return [cache_tag(feed.bucket)]
    return [cache_tag(feed.bucket, decode_change(value).key) for _, value in changes]
