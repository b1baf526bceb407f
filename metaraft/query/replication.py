"""Answers the queries on bucket replication: rules, links and backlogs. Only reads rows."""

from collections.abc import Iterable

from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.replication import (
    BacklogFound,
    DifferencesFound,
    GetReplication,
    LinksFound,
    ListBacklog,
    ListDifferences,
    ListLinks,
)
from metaraft.protocol.replication import Link, Waiting
from metaraft.protocol.slices import SKIPPED_MAX
from metaraft.rows import replication as stored
from metaraft.rows.lookups import feature_level
from metaraft.rows.pause import is_paused
from metaraft.rows.schema import Reader, successor, versions_key
from metaraft.rows.slices import share_to_list


def get_replication(rows: Reader, bucket: Bucket, _query: GetReplication, _rows_max: int) -> LinksFound:
    """Return the replication rules and links of a bucket."""
    links, ancestors = _dated(rows, bucket.space, stored.links_of(rows, bucket)), stored.ancestors(rows, bucket.space)
    return LinksFound(links, bucket, stored.find_rules(rows, bucket), ancestors, feature_level(rows), is_paused(rows))


def list_differences(rows: Reader, space: int, query: ListDifferences, _rows_max: int) -> DifferencesFound:
    """Return the differences that the last verification of a replication link has stored."""
    link = stored.find_link(rows, space, query.link)
    return DifferencesFound(() if link is None else stored.differences_of(rows, space, link.link_id))


def list_links(rows: Reader, space: int, _query: ListLinks, _rows_max: int) -> LinksFound:
    """Return all replication links."""
    return LinksFound(_dated(rows, space, stored.all_links(rows, space)))


def _dated(rows: Reader, space: int, links: Iterable[Link]) -> tuple[tuple[Link, int | None], ...]:
    return tuple((link, stored.oldest_ms(rows, space, link.link_id)) for link in links)


def list_backlog(rows: Reader, space: int, query: ListBacklog, rows_max: int) -> BacklogFound:
    """Return one page of a replication link's backlog. Each key costs one seek, or two in an `express` query."""
    link, share = stored.find_link(rows, space, query.link), share_to_list(rows, query.epoch)
    if link is None or link.removed or not share.slices:
        return BacklogFound(())
    base = stored.backlog_key(space, link.link_id, b"e" if query.express else b"k")
    start = base + query.start.encode()[: KEY_BYTES_MAX + 1]
    found: list[Waiting] = []
    skips = min(SKIPPED_MAX, rows_max)
    while len(found) < min(query.limit, rows_max, LIST_LIMIT_MAX) and (row := rows.first(start, successor(base))):
        key = row[0][len(base) :].partition(b"\x00")[0]
        if not query.express and stored.is_unsearched(link, versions_key(space, link.bucket_id, key)):
            break
        if not share.has_key(link.bucket_id, key):
            if not (skips := skips - 1):
                return BacklogFound(tuple(found), key.decode())
        elif query.express:
            waiting = stored.next_waiting(rows, space, link.link_id, key.decode())
            assert waiting is not None, "a key in the express replication queue must have a version in the backlog"
            found.append(waiting)
        else:
            found.append(stored.decode_waiting(row[1]))
        start = base + key + b"\x01"
    return BacklogFound(tuple(found))
