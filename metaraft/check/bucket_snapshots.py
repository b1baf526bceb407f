"""Checks that the rows of each bucket's snapshots and history are consistent, for `trilith check`. Only reads rows."""

from collections import Counter
from collections.abc import Iterator

from metaraft.protocol.bucket_snapshots import Snapshot
from metaraft.protocol.model import Bucket, DeleteMarker, Usage, Version
from metaraft.rows.bucket_snapshots.snapshots import (
    find_snapshot_by_label,
    is_needed_by_snapshot,
    snapshot_range_with_version,
    snapshots_of,
)
from metaraft.rows.bucket_snapshots.timeline import Timeline, read_bucket_timeline
from metaraft.rows.bucket_snapshots.versions import (
    REVISION_BYTES,
    decode_usage,
    end_revision_index_key,
    preserved_usage_key,
)
from metaraft.rows.lookups import decode_bucket, decode_version, rows_with_prefix
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, Reader, bucket_key, kind_prefix, prefix_range_end, space_key

_SNAPSHOT_ROW_KINDS = (
    Kind.PAST,
    Kind.PREVIOUS,
    Kind.ENDED,
    Kind.SNAPSHOT,
    Kind.LABEL,
    Kind.KEPT,
    Kind.TICK,
    Kind.TIMELINE,
)


def find_snapshot_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each inconsistency in the snapshots and the history of any bucket."""
    with_rows = {bucket_id for kind in _SNAPSHOT_ROW_KINDS for bucket_id in bucket_ids_with_rows(rows, space, kind)}
    for _, value in rows_with_prefix(rows, space_key(space, Kind.BUCKET)):
        bucket = decode_bucket(value)
        if bucket.snapshot or bucket.history_ms or bucket.bucket_id in with_rows:
            with_rows.discard(bucket.bucket_id)
            yield from (
                f"the metadata of the snapshots or history of bucket {bucket.name!r} is inconsistent: {fault}"
                for fault in _find_bucket_errors(rows, bucket)
            )
    yield from (
        f"the metadata still has snapshot records of the deleted bucket with id {bucket_id}"
        for bucket_id in sorted(with_rows)
    )


def bucket_ids_with_rows(rows: Reader, space: int, kind: Kind) -> Iterator[int]:
    """Yield the ids of the buckets that have rows of this kind. Costs one seek per bucket."""
    position = start = space_key(space, kind)
    while (row := rows.first(position, prefix_range_end(start))) is not None:
        yield int.from_bytes(row[0][len(start) : VERSION_HEAD_BYTES])
        position = prefix_range_end(row[0][:VERSION_HEAD_BYTES])


def _find_bucket_errors(rows: Reader, bucket: Bucket) -> Iterator[str]:
    snapshots, timeline = snapshots_of(rows, bucket), read_bucket_timeline(rows, bucket)
    revisions = [one.revision for one in snapshots]
    if (bucket.snapshot, timeline.snapshots) != (max(revisions, default=0), len(snapshots)):
        yield (
            f"the bucket has {len(snapshots)} snapshots, but its recorded snapshot count or newest snapshot is "
            "different"
        )
    if not _label_index_matches_snapshots(rows, bucket, snapshots):
        yield "the index of snapshot labels does not match the snapshots"
    if bool(bucket.history_ms) != bool(timeline.eras):
        yield "the bucket's settings and its history records disagree on whether history is enabled"
    faults: Counter[str] = Counter()
    sizes: Counter[bytes] = Counter()
    objects: Counter[bytes] = Counter()
    indexed = 0
    for row_key, ended, version in _iter_preserved_rows(rows, bucket):
        is_indexed = rows.get(end_revision_index_key(bucket, row_key, ended)) == row_key
        indexed += is_indexed
        faults["preserved records that are missing from the cleanup index"] += not is_indexed
        faults["preserved records that no snapshot needs and that will never be freed"] += not (
            _is_revision_pending_cleanup(timeline, ended) or is_needed_by_snapshot(rows, revisions, row_key, ended)
        )
        faults["versions that are recorded as both deleted and live"] += (
            rows.get(kind_prefix(Kind.VERSION) + row_key[1:]) is not None
        )
        if version is not None and not isinstance(version.body, DeleteMarker):
            for key in {
                preserved_usage_key(bucket),
                preserved_usage_key(bucket, *snapshot_range_with_version(revisions, version.revision, ended) or ()),
            }:
                sizes[key] += version.size
                objects[key] += 1
    faults["cleanup index entries that point to a missing record"] = (
        sum(1 for _ in _scan_bucket_rows(rows, bucket, Kind.ENDED)) - indexed
    )
    yield from (f"{what}: {count}" for what, count in faults.items() if count)
    stored = {key: decode_usage(value) for key, value in _scan_bucket_rows(rows, bucket, Kind.KEPT)}
    if stored != {key: Usage(sizes[key], objects[key]) for key in objects}:
        yield "the recorded space usage of the snapshots does not match their preserved versions"


def _label_index_matches_snapshots(rows: Reader, bucket: Bucket, snapshots: list[Snapshot]) -> bool:
    count = sum(1 for _ in _scan_bucket_rows(rows, bucket, Kind.LABEL))
    return count == len(snapshots) and all(find_snapshot_by_label(rows, bucket, one.label) == one for one in snapshots)


def _is_revision_pending_cleanup(timeline: Timeline, ended: int) -> bool:
    """Return whether cleanup has yet to examine the rows (old values kept for bucket snapshots) that were preserved at
    the revision `ended`."""
    after, through = timeline.sweep or (0, 0)
    return after < ended <= through or (bool(timeline.eras) and ended > timeline.floor)


def _iter_preserved_rows(rows: Reader, bucket: Bucket) -> Iterator[tuple[bytes, int, Version | None]]:
    """Yield (row key, revision that wrote the row, version) for each preserved row of a bucket: an old row that is kept
    for its snapshots or history.

    The version is None for a row that preserves only attributes (`PREVIOUS`).
    """
    for row_key, value in _scan_bucket_rows(rows, bucket, Kind.PAST):
        version = decode_version(value)
        yield row_key, version.ended, version
    for row_key, _ in _scan_bucket_rows(rows, bucket, Kind.PREVIOUS):
        yield row_key, int.from_bytes(row_key[-REVISION_BYTES:]), None


def _scan_bucket_rows(rows: Reader, bucket: Bucket, kind: Kind) -> Iterator[tuple[bytes, bytes]]:
    return rows_with_prefix(rows, bucket_key(bucket.space, bucket.bucket_id, kind))
