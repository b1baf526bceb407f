"""Lists what buckets keep of their past. Pure reads."""

from itertools import islice

from metaraft.protocol.model import Bucket
from metaraft.protocol.past.queries import BucketPast, GetPast, ListedSnapshot, ListPasts, PastFound, PastsFound
from metaraft.rows.lookups import decode_bucket
from metaraft.rows.past.snapshots import snapshots_of
from metaraft.rows.past.timeline import Timeline, decode_timeline, is_due, oldest_time, stored_present, timeline_of
from metaraft.rows.past.versions import kept_key, kept_usage
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, prefix, space_key, successor

_ROWS_PER_SUMMARY = 8


def get_past(rows: Reader, bucket: Bucket, _query: GetPast, _rows_max: int) -> PastFound:
    """The summary and all snapshots of a bucket. `SNAPSHOTS_MAX` limits the rows that this reads."""
    listed = tuple(
        ListedSnapshot(one, kept_usage(rows, kept_key(bucket, one.revision, one.revision)))
        for one in snapshots_of(rows, bucket)
    )
    return PastFound(_summary(rows, bucket, timeline_of(rows, bucket)), listed)


def list_pasts(rows: Reader, space: int, query: ListPasts, rows_max: int) -> PastsFound:
    """One page of summaries."""
    start = bucket_key(space, min(max(query.after, 0), REVISION_MAX), Kind.TIMELINE) + b"\x00"
    limit = max(rows_max // _ROWS_PER_SUMMARY, 1)
    page = list(islice(rows.scan(start, successor(space_key(space, Kind.TIMELINE))), limit + 1))
    pasts = []
    for key, value in page[:limit]:
        row = rows.get(prefix(Kind.BUCKET) + key[1:])
        assert row is not None, "a timeline is deleted with its bucket"
        pasts.append(_summary(rows, decode_bucket(row), decode_timeline(value)))
    return PastsFound(tuple(pasts), pasts[-1].bucket.bucket_id if len(page) > limit else None)


def _summary(rows: Reader, bucket: Bucket, timeline: Timeline) -> BucketPast:
    state, revision = stored_present(rows, bucket.space)
    return BucketPast(
        bucket=bucket,
        snapshots=timeline.snapshots,
        kept=kept_usage(rows, kept_key(bucket)),
        schedules=tuple(one.schedule for one in timeline.schedules),
        oldest_ms=oldest_time(bucket, timeline, state),
        next_ms=min((one.next_ms for one in timeline.schedules), default=None),
        trimming=timeline.sweep is not None,
        due=is_due(rows, bucket, timeline, state, revision),
    )
