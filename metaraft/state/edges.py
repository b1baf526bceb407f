"""Applies the commands that register edge servers, and that set what caches may store of a bucket."""

import re

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.edges import (
    CACHE_CONTROL_BYTES_MAX,
    EDGE_NAME_BYTES_MAX,
    EDGES_MAX,
    AddEdge,
    Edge,
    RemoveEdge,
    ReportEdge,
    SetCaching,
)
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.edges import all_edges, edge_key, find_edge
from metaraft.rows.encoding import encode_row
from metaraft.state.feed.changes import get_enabled_feed
from metaraft.state.feed.counters import Counters
from metaraft.state.feed.subscriptions import ensure_feed_enabled, update_feed_state

_EDGE_NAME_PATTERN = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{EDGE_NAME_BYTES_MAX - 1}}}")


def add_edge(counters: Counters, space: int, command: AddEdge) -> Result:
    """Register an edge server."""
    name = command.name
    if not _EDGE_NAME_PATTERN.fullmatch(name):
        allowed = f"1 to {EDGE_NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores"
        return refused("InvalidArgument", f"an edge's name has {allowed}, unlike {name[:100]!r}")
    if find_edge(counters.rows, name) is not None:
        return refused("EdgeExists", f"there is an edge {name!r} already; remove it first to give it a new token")
    if len(all_edges(counters.rows)) >= EDGES_MAX:
        return refused("TooManyEdges", f"a cluster has at most {EDGES_MAX} edges")
    counters.rows.insert(edge_key(name), encode_row(Edge(name, command.digest, counters.state.date_ms)))
    return Done(counters.next_revision(space))


def remove_edge(counters: Counters, space: int, command: RemoveEdge) -> Result:
    """Remove an edge server. This increments the access revision, because API processes cache edges together with the
    access rules."""
    if find_edge(counters.rows, command.name) is None:
        return _no_such_edge(command.name)
    counters.rows.delete(edge_key(command.name))
    counters.bump_access_revision()
    return Done(counters.next_revision(space))


def record_edge_report(counters: Counters, space: int, command: ReportEdge) -> Result:
    """Store the status report of an edge server."""
    edge = find_edge(counters.rows, command.name)
    if edge is None:
        return _no_such_edge(command.name)
    reported = replace(edge, seen_ms=counters.state.date_ms, report=command.report)
    counters.rows.put(edge_key(edge.name), encode_row(reported))
    return Done(counters.revision(space))


def set_bucket_caching(counters: Counters, bucket: Bucket, command: SetCaching) -> Result:
    """Change a bucket's default Cache-Control, and whether edges may cache its responses.

    The bucket's change feed is enabled while edges may cache responses.
    """
    cache_control = bucket.cache_control if command.cache_control is None else command.cache_control
    allowed = bucket.edge_responses if command.edge_responses is None else command.edge_responses
    if (size := len(cache_control.encode())) > CACHE_CONTROL_BYTES_MAX:
        message = f"a default Cache-Control has at most {CACHE_CONTROL_BYTES_MAX} bytes, not {size}"
        return refused("InvalidArgument", message)
    purge_edge_caches(counters, bucket)
    changed = replace(bucket, cache_control=cache_control, edge_responses=allowed)
    counters.put_bucket(changed)
    if allowed != bucket.edge_responses:
        feed = ensure_feed_enabled(counters, changed)
        feed.edges = allowed
        update_feed_state(counters, bucket.space, feed)
    return Done(counters.next_revision(bucket.space))


def purge_edge_caches(counters: Counters, bucket: Bucket) -> None:
    """Make the edges evict all cached responses of a bucket, if the bucket allows edges to cache responses."""
    if bucket.edge_responses:
        revision = get_enabled_feed(counters, bucket).purged = counters.next_revision(bucket.space)
        counters.feeds.mark_feed_changed(bucket.space, bucket.bucket_id, revision)


def _no_such_edge(name: str) -> Failed:
    return refused("NoSuchEdge", f"there is no edge {name[:100]!r}")
