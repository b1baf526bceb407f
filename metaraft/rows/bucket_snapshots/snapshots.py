"""The row keys and lookups of bucket snapshots. Only reads rows."""

from bisect import bisect_left

import msgspec

from metaraft.protocol.bucket_snapshots import LABEL_PATTERN, Snapshot
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.versions import (
    REVISION_BYTES,
    first_attribute_change_after_revision,
    revision_from_row_key,
)
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, prefix_range_end

_decode_snapshot = msgspec.msgpack.Decoder(Snapshot).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode


def snapshot_key(bucket: Bucket, revision: int) -> bytes:
    """Return the row key of the bucket snapshot with this revision."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.SNAPSHOT) + revision.to_bytes(REVISION_BYTES)


def snapshot_label_key(bucket: Bucket, label: str) -> bytes:
    """Return the key of the row that maps a snapshot's label to its revision."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.LABEL) + label.encode()


def find_snapshot_by_revision(rows: Reader, bucket: Bucket, revision: int) -> Snapshot | Failed:
    """Return the snapshot with this revision, or the error NoSuchSnapshot if there is none."""
    row = rows.get(snapshot_key(bucket, revision)) if 0 < revision <= REVISION_MAX else None
    if row is None:
        return refused("NoSuchSnapshot", f"the bucket {bucket.name!r} has no snapshot of revision {revision}")
    return _decode_snapshot(row)


def find_snapshot_by_label(rows: Reader, bucket: Bucket, label: str) -> Snapshot | Failed:
    """Return the snapshot with this label, or the error NoSuchSnapshot if there is none."""
    row = rows.get(snapshot_label_key(bucket, label)) if LABEL_PATTERN.fullmatch(label) else None
    if row is None:
        return refused("NoSuchSnapshot", f"the bucket {bucket.name!r} has no snapshot {label[:100]!r}")
    return find_snapshot_by_revision(rows, bucket, _decode_revision(row))


def snapshots_of(rows: Reader, bucket: Bucket) -> list[Snapshot]:
    """Return all snapshots of a bucket, oldest first."""
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.SNAPSHOT)
    return [_decode_snapshot(value) for _, value in rows.scan(start, prefix_range_end(start))]


def oldest_snapshot_since_revision(rows: Reader, bucket: Bucket, revision: int) -> int:
    """Return the revision of the oldest snapshot taken at or after `revision`.

    `revision` must be older than the bucket's newest snapshot.
    """
    row = rows.first(snapshot_key(bucket, revision), snapshot_key(bucket, bucket.snapshot + 1))
    assert row is not None, "a bucket names its newest snapshot"
    return int.from_bytes(row[0][-REVISION_BYTES:])


def snapshot_range_with_version(snapshots: list[int], revision: int, ended: int) -> tuple[int, int] | None:
    """Return the newest and the oldest snapshot that contain a version which existed from `revision` until `ended`, or
    None if no snapshot does.

    `snapshots` has the revisions of all snapshots in ascending order.
    """
    first, stop = bisect_left(snapshots, revision), bisect_left(snapshots, ended)
    return (snapshots[stop - 1], snapshots[first]) if first < stop else None


def is_needed_by_snapshot(rows: Reader, snapshots: list[int], row_key: bytes, ended: int) -> bool:
    """Return whether any snapshot needs a preserved row (PAST or `PREVIOUS`). `ended` is the revision that wrote the
    row."""
    version_row = row_key if row_key[0] == Kind.PAST else row_key[:-REVISION_BYTES]
    span = snapshot_range_with_version(snapshots, revision_from_row_key(version_row), ended)
    if span is None or row_key[0] == Kind.PAST:
        return span is not None
    first = first_attribute_change_after_revision(rows, version_row, span[0])
    return first is not None and first[0] == row_key
