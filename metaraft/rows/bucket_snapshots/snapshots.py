"""Keys and lookups of snapshots. Pure reads."""

from bisect import bisect_left

import msgspec

from metaraft.protocol.bucket_snapshots import LABEL, Snapshot
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, first_former, revision_of
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, successor

_decode_snapshot = msgspec.msgpack.Decoder(Snapshot).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode


def snapshot_key(bucket: Bucket, revision: int) -> bytes:
    """Key of a SNAPSHOT row."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.SNAPSHOT) + revision.to_bytes(REVISION_BYTES)


def label_key(bucket: Bucket, label: str) -> bytes:
    """Key of a LABEL row."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.LABEL) + label.encode()


def snapshot_at(rows: Reader, bucket: Bucket, revision: int) -> Snapshot | Failed:
    """The snapshot with this revision. Refused: NoSuchSnapshot."""
    row = rows.get(snapshot_key(bucket, revision)) if 0 < revision <= REVISION_MAX else None
    if row is None:
        return refused("NoSuchSnapshot", f"the bucket {bucket.name!r} has no snapshot of revision {revision}")
    return _decode_snapshot(row)


def labeled(rows: Reader, bucket: Bucket, label: str) -> Snapshot | Failed:
    """The snapshot with this label. Refused: NoSuchSnapshot."""
    row = rows.get(label_key(bucket, label)) if LABEL.fullmatch(label) else None
    if row is None:
        return refused("NoSuchSnapshot", f"the bucket {bucket.name!r} has no snapshot {label[:100]!r}")
    return snapshot_at(rows, bucket, _decode_revision(row))


def snapshots_of(rows: Reader, bucket: Bucket) -> list[Snapshot]:
    """All snapshots of a bucket, the oldest first."""
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.SNAPSHOT)
    return [_decode_snapshot(value) for _, value in rows.scan(start, successor(start))]


def first_snapshot(rows: Reader, bucket: Bucket, revision: int) -> int:
    """The revision of the oldest snapshot since a revision, which must be below that of the newest snapshot."""
    row = rows.first(snapshot_key(bucket, revision), snapshot_key(bucket, bucket.snapshot + 1))
    assert row is not None, "a bucket names its newest snapshot"
    return int.from_bytes(row[0][-REVISION_BYTES:])


def span_of(snapshots: list[int], revision: int, ended: int) -> tuple[int, int] | None:
    """Of the ascending revisions of snapshots, the newest and the oldest from `revision` until before `ended`."""
    first, stop = bisect_left(snapshots, revision), bisect_left(snapshots, ended)
    return (snapshots[stop - 1], snapshots[first]) if first < stop else None


def is_shown(rows: Reader, snapshots: list[int], row_key: bytes, ended: int) -> bool:
    """Whether a snapshot shows the PAST row or FORMER row that the revision `ended` wrote."""
    version_row = row_key if row_key[0] == Kind.PAST else row_key[:-REVISION_BYTES]
    span = span_of(snapshots, revision_of(version_row), ended)
    if span is None or row_key[0] == Kind.PAST:
        return span is not None
    first = first_former(rows, version_row, span[0])
    return first is not None and first[0] == row_key
