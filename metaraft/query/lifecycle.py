"""Reads of lifecycle: the rules of one bucket, and the scans that are due in all buckets. Pure reads."""

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.lifecycle import GetLifecycle, LifecycleFound, LifecycleScan, ListScans, ScansFound
from metaraft.protocol.results import Failed, refused
from metaraft.rows.lookups import decode_bucket, decode_scan, lifecycle_scan, lifecycle_totals, state_of
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, space_key, successor

_SPACE_BYTES = len(space_key(0))


def get_lifecycle(rows: Reader, bucket: Bucket, _query: GetLifecycle, _rows_max: int) -> LifecycleFound:
    """The rules of a bucket."""
    rules = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.LIFECYCLE_RULES))
    return LifecycleFound(bucket, rules, None if rules is None else lifecycle_scan(rows, bucket))


def list_scans(rows: Reader, space: int, query: ListScans, rows_max: int) -> ScansFound | Failed:
    """A page of the scans that are due. It reads one row for each bucket with rules."""
    if query.day_ms < 1 or not 0 <= query.cursor <= REVISION_MAX:
        return refused("BadQuery", "a day has at least 1 ms, and the cursor is the id of a bucket")
    now_ms = state_of(rows).expiry_ms
    due: list[tuple[Bucket, LifecycleScan]] = []
    buckets, cursor = 0, None
    start = bucket_key(space, query.cursor, Kind.LIFECYCLE_SCAN)
    for row_key, value in rows.scan(start, successor(space_key(space, Kind.LIFECYCLE_SCAN))):
        bucket_id = int.from_bytes(row_key[_SPACE_BYTES:], "big")
        if buckets == min(rows_max, LIST_LIMIT_MAX):
            cursor = bucket_id
            break
        buckets += 1
        scan = decode_scan(value)
        if scan.is_due(now_ms, query.day_ms):
            row = rows.get(bucket_key(space, bucket_id))
            assert row is not None, "the rules are deleted with their bucket"
            due.append((decode_bucket(row), scan))
    return ScansFound(tuple(due), buckets, lifecycle_totals(rows, space), now_ms, cursor)
