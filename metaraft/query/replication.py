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
from metaraft.protocol.replication import BacklogEntry, Link
from metaraft.protocol.slices import SKIPPED_ROWS_MAX
from metaraft.rows import replication as stored
from metaraft.rows.lookups import feature_level, find_bucket, read_cluster_state
from metaraft.rows.pause import is_paused
from metaraft.rows.schema import Reader, prefix_range_end, versions_prefix
from metaraft.rows.slices import work_share_for_query


def get_replication(rows: Reader, bucket: Bucket, _query: GetReplication, _rows_max: int) -> LinksFound:
    """Return the replication rules and links of a bucket."""
    links, ancestors = (
        _links_with_oldest_waiting_time(rows, bucket.space, stored.replication_links_of(rows, bucket)),
        stored.ancestor_clusters(rows, bucket.space),
    )
    rules, disabled = stored.find_replication_rules(rows, bucket), _disabled_links(rows, (link for link, _ in links))
    return LinksFound(links, bucket, rules, ancestors, feature_level(rows), is_paused(rows), disabled)


def list_verification_differences(rows: Reader, space: int, query: ListDifferences, _rows_max: int) -> DifferencesFound:
    """Return the differences that the last verification of a replication link has stored."""
    link = stored.find_replication_link(rows, space, query.link)
    return DifferencesFound(() if link is None else stored.read_verification_differences(rows, space, link.link_id))


def list_links(rows: Reader, space: int, _query: ListLinks, _rows_max: int) -> LinksFound:
    """Return all replication links."""
    links = stored.all_replication_links(rows, space)
    return LinksFound(_links_with_oldest_waiting_time(rows, space, links), disabled=_disabled_links(rows, links))


def _disabled_links(rows: Reader, links: Iterable[Link]) -> tuple[int, ...]:
    """Return the ids of the links that no enabled rule uses. New versions do not enter their backlogs."""

    def is_enabled(link: Link) -> bool:
        bucket = find_bucket(rows, link.bucket)
        rules = stored.find_replication_rules(rows, bucket) if isinstance(bucket, Bucket) else None
        return rules is not None and any(route.target == link.target for route in rules.routes)

    return tuple(link.link_id for link in links if not is_enabled(link))


def _links_with_oldest_waiting_time(
    rows: Reader, space: int, links: Iterable[Link]
) -> tuple[tuple[Link, int | None], ...]:
    def waiting_since_ms(link: Link) -> int | None:
        if (since_ms := stored.oldest_backlog_entry_ms(rows, space, link.link_id)) is None:
            return None
        state = read_cluster_state(rows)  # a clock that was ahead may have dated the entry in the future
        return since_ms if since_ms <= state.date_ms else state.date_ms - state.age_ms(since_ms)

    return tuple((link, waiting_since_ms(link)) for link in links)


def list_replication_backlog(rows: Reader, space: int, query: ListBacklog, rows_max: int) -> BacklogFound:
    """Return one page of the versions that wait to be replicated to one target. Each key costs one seek, or two if the
    query lists only high-priority keys (`express`)."""
    link, share = stored.find_replication_link(rows, space, query.link), work_share_for_query(rows, query.epoch)
    if link is None or link.removed or not share.slices:
        return BacklogFound(())
    base = stored.backlog_prefix(space, link.link_id, b"e" if query.express else b"k")
    start = base + query.start.encode()[: KEY_BYTES_MAX + 1]
    found: list[BacklogEntry] = []
    skips = min(SKIPPED_ROWS_MAX, rows_max)
    while len(found) < min(query.limit, rows_max, LIST_LIMIT_MAX) and (
        row := rows.first(start, prefix_range_end(base))
    ):
        key = row[0][len(base) :].partition(b"\x00")[0]
        if not query.express and stored.is_awaiting_existing_versions_scan(
            link, versions_prefix(space, link.bucket_id, key)
        ):
            break
        if not share.covers_object_key(link.bucket_id, key):
            if not (skips := skips - 1):
                return BacklogFound(tuple(found), key.decode())
        elif query.express:
            waiting = stored.next_backlog_entry(rows, space, link.link_id, key.decode())
            assert waiting is not None, "a key in the priority replication queue must have a version in the backlog"
            found.append(waiting)
        else:
            found.append(stored.decode_waiting(row[1]))
        start = base + key + b"\x01"
    return BacklogFound(tuple(found))
