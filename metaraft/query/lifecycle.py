"""Answers the lifecycle queries: the rules of a bucket, the scans that are due, and the keys at which to divide a scan.
Only reads rows."""

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.lifecycle import (
    GetLifecycle,
    KeysSampled,
    LifecycleFound,
    LifecycleScan,
    LifecycleScansFound,
    ListLifecycleScans,
    SampleKeys,
)
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.lookups import decode_bucket, decode_scan, lifecycle_scan, lifecycle_totals, read_cluster_state
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_HEAD_BYTES,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    invalid_object_key_reason,
    prefix_range_end,
    space_key,
)
from metaraft.rows.verified_rows import VerifyingReader

SAMPLED_KEYS = 128
"""The number of keys to sample for dividing a lifecycle scan. It is eight per key range, because the database pages
between two keys may be half empty."""

_SPACE_BYTES = len(space_key(0))


def get_lifecycle(rows: Reader, bucket: Bucket, _query: GetLifecycle, _rows_max: int) -> LifecycleFound:
    """Return the lifecycle rules of a bucket and the state of its scan for objects to expire or transition."""
    rules = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.LIFECYCLE_RULES))
    return LifecycleFound(bucket, rules, None if rules is None else lifecycle_scan(rows, bucket))


def list_lifecycle_scans(
    rows: Reader, space: int, query: ListLifecycleScans, rows_max: int
) -> LifecycleScansFound | Failed:
    """Return one page of the lifecycle scans that are due. Reads one row for each bucket with rules."""
    if query.day_ms < 1 or not 0 <= query.cursor <= REVISION_MAX:
        return refused(
            "BadQuery", "invalid lifecycle scan query: day_ms must be at least 1, and the cursor must be a bucket id"
        )
    state = read_cluster_state(rows)
    now_ms = state.expiry_ms
    due: list[tuple[Bucket, LifecycleScan]] = []
    buckets, cursor, bytes_left = 0, None, PAGE_BYTES_MAX
    start = bucket_key(space, query.cursor, Kind.LIFECYCLE_SCAN)
    for row_key, value in rows.scan(start, prefix_range_end(space_key(space, Kind.LIFECYCLE_SCAN))):
        bucket_id = int.from_bytes(row_key[_SPACE_BYTES:], "big")
        if buckets == min(rows_max, LIST_LIMIT_MAX) or bytes_left <= 0:
            cursor = bucket_id
            break
        buckets += 1
        scan = decode_scan(value)
        if scan.is_due(now_ms, query.day_ms):
            row = rows.get(bucket_key(space, bucket_id))
            assert row is not None, "a lifecycle scan row must belong to an existing bucket"
            due.append((decode_bucket(row), scan))
            bytes_left -= len(value)
    return LifecycleScansFound(tuple(due), buckets, lifecycle_totals(rows, space), now_ms, cursor, state.clock)


def sample_evenly_spaced_keys(rows: Reader, bucket: Bucket, query: SampleKeys, _rows_max: int) -> KeysSampled:
    """Return keys that are evenly spaced among a bucket's versions.

    The keys come from the branch pages of the database's B-tree. In-memory rows have no pages, so they are all read.
    """
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    start, stop = base + query.first.encode(), prefix_range_end(base + query.last_prefix.encode())
    if isinstance(rows, VerifyingReader):
        found = rows.split_keys(start, stop, SAMPLED_KEYS)
    else:
        found = [row_key for row_key, _ in rows.scan(start, stop)]
    spaced = found[:: max(1, len(found) // SAMPLED_KEYS)]
    # Keys in branch pages have no checksum and may be corrupt, so decode them leniently and drop the invalid ones.
    keys = {row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES].decode(errors="replace") for row_key in spaced}
    return KeysSampled(tuple(sorted(key for key in keys if invalid_object_key_reason(key, key.encode()) is None)))
