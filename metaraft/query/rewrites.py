"""Reads of the versions that wait for a rewrite, and of what a change of their bucket would rewrite. Pure reads."""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.model import Bucket, is_storable
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.queries.rewrites import (
    GetQueued,
    ListedQueued,
    ListQueued,
    ListRewrites,
    QueuedFound,
    RewritesFound,
    Survey,
    SurveyBucket,
)
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.rewrites import RewriteProgress, file_bytes, goal_of
from metaraft.protocol.slices import SKIPPED_MAX
from metaraft.query.key_ranges import scan_after
from metaraft.rows.bucket_snapshots.versions import stored_version
from metaraft.rows.lookups import decode_bucket, decode_version
from metaraft.rows.rewrites import decode_queued, find_progress, find_version, heads_of
from metaraft.rows.schema import (
    VERSION_HEAD_BYTES,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    object_key_of,
    prefix,
    space_key,
    successor,
)
from metaraft.rows.slices import share_to_list

QUEUED_MAX = 100
"""Queued versions that one query reads."""

SURVEYED_MAX = 2000
"""Versions and parts that one query reads, apart from the parts of its last version (about 10 ms)."""


def list_rewrites(rows: Reader, space: int, _query: ListRewrites, _rows_max: int) -> RewritesFound:
    """Costs one seek for each bucket in the result."""
    position = space_key(space, Kind.REWRITE)
    stop = successor(position)
    buckets: dict[str, RewriteProgress] = {}
    while (row := rows.first(position, stop)) is not None:
        stored = rows.get(prefix(Kind.BUCKET) + row[0][1:VERSION_HEAD_BYTES])
        assert stored is not None, "a bucket with versions is not deleted"
        bucket = decode_bucket(stored)
        progress = find_progress(rows, bucket)
        assert progress is not None, "a bucket with queued versions has their sums"
        buckets[bucket.name] = progress
        position = successor(row[0][:VERSION_HEAD_BYTES])
    return RewritesFound(buckets)


def list_queued(rows: Reader, bucket: Bucket, query: ListQueued, rows_max: int) -> QueuedFound:
    """A page of queued versions, in the order of their keys."""
    limit = min(max(query.limit, 1), QUEUED_MAX, rows_max)
    if not (share := share_to_list(rows, query.epoch)).slices:
        return QueuedFound((), None)
    found, skips = [], min(SKIPPED_MAX, rows_max)
    for key, value in scan_after(rows, bucket_key(bucket.space, bucket.bucket_id, Kind.REWRITE), query.cursor):
        if share.has_key(bucket.bucket_id, key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]):
            row, limit = stored_version(rows, key), limit - 1
            assert row is not None, "a version leaves the queue when it is removed for good"
            version, queued = decode_version(row[1]), decode_queued(value)
            if queued.goal == goal_of(bucket, version):
                found.append(ListedQueued(object_key_of(key), version.revision, queued))
        else:
            skips -= 1
        if not (limit and skips):
            return QueuedFound(tuple(found), key[VERSION_HEAD_BYTES:])
    return QueuedFound(tuple(found), None)


def get_queued(rows: Reader, bucket: Bucket, query: GetQueued, _rows_max: int) -> ObjectFound | Failed:
    """A queued version, without parts and holders."""
    row = find_version(rows, bucket, query.key, query.revision)
    if row is None:
        return refused("NotQueued", f"the version of revision {query.revision} has been removed")
    return ObjectFound(bucket, decode_version(row[1]))


def survey_bucket(rows: Reader, bucket: Bucket, query: SurveyBucket, rows_max: int) -> Survey | Failed:
    """The sums over a page of versions."""
    if not is_storable(query.scheme):
        return refused("InvalidScheme", f"there are no chunks of {query.scheme}")
    planned = msgspec.structs.replace(
        bucket, scheme=query.scheme, encrypts_existing=bucket.encrypts_existing or query.encrypt
    )
    survey, left = Survey(), min(rows_max, SURVEYED_MAX)
    for key, value in _versions_after(rows, bucket, query.cursor):
        version = decode_version(value)
        goal, parts = goal_of(planned, version), list(heads_of(rows, bucket.space, version.body))
        survey.content_bytes += version.size
        if goal.needs_new_chunks or any(map(goal.needs_rewrite, parts)):
            survey.rewritten += 1
            survey.rewritten_bytes += version.size
            survey.largest_bytes = max(survey.largest_bytes, file_bytes(goal.scheme, version.size) if parts else 0)
        for part in parts:
            size = part.size - part.saved_bytes
            before = file_bytes(part.scheme, size)
            after = file_bytes(goal.scheme_of(part.size), part.size if goal.decompress else size)
            survey.stored_bytes += before
            survey.planned_bytes += after
            is_new = goal.needs_new_chunks or goal.needs_rewrite(part)
            survey.written_bytes += after if is_new else max(0, after - before)
        left -= 1 + len(parts)
        if left <= 0:
            survey.cursor = key[:1] + key[VERSION_HEAD_BYTES:]
            break
    return survey


def _versions_after(rows: Reader, bucket: Bucket, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The rows of versions, and then of ended ones. A cursor is the key of such a row without space and bucket."""
    for kind in (Kind.VERSION, Kind.PAST):
        if cursor[:1] <= prefix(kind):
            after = cursor[1:] if cursor[:1] == prefix(kind) else b""
            yield from scan_after(rows, bucket_key(bucket.space, bucket.bucket_id, kind), after)
