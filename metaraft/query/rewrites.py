"""Lists the versions that are queued for a rewrite, and estimates what a change of a bucket's settings would rewrite.
Only reads rows."""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.model import Bucket, is_valid_scheme
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.queries.rewrites import (
    EstimateRewrite,
    GetQueuedVersion,
    ListedRewrite,
    ListQueuedRewrites,
    ListRewrites,
    QueuedRewritesFound,
    RewriteEstimate,
    RewritesFound,
)
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.rewrites import RewriteProgress, estimated_disk_bytes, target_storage_format
from metaraft.protocol.slices import SKIPPED_ROWS_MAX
from metaraft.query.key_ranges import scan_prefix_after_cursor
from metaraft.rows.bucket_snapshots.versions import find_live_or_preserved_row
from metaraft.rows.lookups import decode_bucket, decode_version
from metaraft.rows.rewrites import decode_queued, find_rewrite_progress, find_version, iter_parts_metadata
from metaraft.rows.schema import (
    VERSION_HEAD_BYTES,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    kind_prefix,
    object_key_of,
    prefix_range_end,
    space_key,
)
from metaraft.rows.slices import work_share_for_query

QUEUED_PER_PAGE_MAX = 100
"""The maximum number of queued versions that one query reads."""

ESTIMATE_ROWS_MAX = 2000
"""The maximum number of versions and parts that one rewrite estimate reads, not counting the parts of its last version.
Reading them takes about 10 ms."""


def list_rewrites(rows: Reader, space: int, _query: ListRewrites, _rows_max: int) -> RewritesFound:
    """Return the rewrite progress of each bucket that has queued versions. Costs one seek for each such bucket."""
    position = space_key(space, Kind.REWRITE)
    stop = prefix_range_end(position)
    buckets: dict[str, RewriteProgress] = {}
    while (row := rows.first(position, stop)) is not None:
        stored = rows.get(kind_prefix(Kind.BUCKET) + row[0][1:VERSION_HEAD_BYTES])
        assert stored is not None, "a queued version must belong to an existing bucket"
        bucket = decode_bucket(stored)
        progress = find_rewrite_progress(rows, bucket)
        assert progress is not None, "a bucket with queued versions must have a rewrite progress row"
        buckets[bucket.name] = progress
        position = prefix_range_end(row[0][:VERSION_HEAD_BYTES])
    return RewritesFound(buckets)


def list_queued_rewrites(rows: Reader, bucket: Bucket, query: ListQueuedRewrites, rows_max: int) -> QueuedRewritesFound:
    """Return one page of a bucket's versions that are queued for a rewrite, sorted by key."""
    limit = min(max(query.limit, 1), QUEUED_PER_PAGE_MAX, rows_max)
    if not (share := work_share_for_query(rows, query.epoch)).slices:
        return QueuedRewritesFound((), None)
    found, skips = [], min(SKIPPED_ROWS_MAX, rows_max)
    for key, value in scan_prefix_after_cursor(
        rows, bucket_key(bucket.space, bucket.bucket_id, Kind.REWRITE), query.cursor
    ):
        if share.covers_object_key(bucket.bucket_id, key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]):
            row, limit = find_live_or_preserved_row(rows, key), limit - 1
            assert row is not None, "a version in the rewrite queue must still have a row"
            version, queued = decode_version(row[1]), decode_queued(value)
            if queued.goal == target_storage_format(bucket, version):
                found.append(ListedRewrite(object_key_of(key), version.revision, queued))
        else:
            skips -= 1
        if not (limit and skips):
            return QueuedRewritesFound(tuple(found), key[VERSION_HEAD_BYTES:])
    return QueuedRewritesFound(tuple(found), None)


def get_version_queued_for_rewrite(
    rows: Reader, bucket: Bucket, query: GetQueuedVersion, _rows_max: int
) -> ObjectFound | Failed:
    """Return a version that is queued for a rewrite, without its parts and chunk locations."""
    row = find_version(rows, bucket, query.key, query.revision)
    if row is None:
        return refused("NotQueued", f"the object version with revision {query.revision} has been removed")
    return ObjectFound(bucket, decode_version(row[1]))


def estimate_rewrite(rows: Reader, bucket: Bucket, query: EstimateRewrite, rows_max: int) -> RewriteEstimate | Failed:
    """Estimate the bytes that a new scheme or encryption would rewrite, for one page of a bucket's versions."""
    if not is_valid_scheme(query.scheme):
        return refused("InvalidScheme", f"{query.scheme} is not a valid redundancy scheme")
    planned = msgspec.structs.replace(
        bucket, scheme=query.scheme, encrypts_existing=bucket.encrypts_existing or query.encrypt
    )
    survey, left = RewriteEstimate(), min(rows_max, ESTIMATE_ROWS_MAX)
    for key, value in _version_rows_after_cursor(rows, bucket, query.cursor):
        version = decode_version(value)
        goal, parts = (
            target_storage_format(planned, version),
            list(iter_parts_metadata(rows, bucket.space, version.body)),
        )
        survey.content_bytes += version.size
        if goal.needs_new_chunks or any(map(goal.needs_rewrite, parts)):
            survey.rewritten += 1
            survey.rewritten_bytes += version.size
            survey.largest_bytes = max(
                survey.largest_bytes, estimated_disk_bytes(goal.scheme, version.size) if parts else 0
            )
        for part in parts:
            size = part.size - part.saved_bytes
            before = estimated_disk_bytes(part.scheme, size)
            after = estimated_disk_bytes(goal.scheme_for_size(part.size), part.size if goal.decompress else size)
            survey.stored_bytes += before
            survey.planned_bytes += after
            is_new = goal.needs_new_chunks or goal.needs_rewrite(part)
            survey.written_bytes += after if is_new else max(0, after - before)
        left -= 1 + len(parts)
        if left <= 0:
            survey.cursor = key[:1] + key[VERSION_HEAD_BYTES:]
            break
    return survey


def _version_rows_after_cursor(rows: Reader, bucket: Bucket, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a bucket's live versions, and then of the versions that only snapshots retain. `cursor` is the
    key of the last row read, without its space and bucket id."""
    for kind in (Kind.VERSION, Kind.PAST):
        if cursor[:1] <= kind_prefix(kind):
            after = cursor[1:] if cursor[:1] == kind_prefix(kind) else b""
            yield from scan_prefix_after_cursor(rows, bucket_key(bucket.space, bucket.bucket_id, kind), after)
