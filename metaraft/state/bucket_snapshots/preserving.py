"""Preserves the data that a change would destroy, if a snapshot or the history of the bucket still needs it. Does no
I/O."""

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.rows.bucket_snapshots.snapshots import first_snapshot
from metaraft.rows.bucket_snapshots.versions import (
    Former,
    Heads,
    ended_key,
    first_former,
    former_key,
    heads_row,
    listing_key,
    preserved_key,
    preserved_usage_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Kind, bucket_key, successor
from metaraft.state.bucket_snapshots.history import note_time
from metaraft.state.conversion import convert_version
from metaraft.state.counters import Counters


def keep_version(counters: Counters, bucket: Bucket, version_row: bytes, version: Version, ended: int) -> None:
    """Preserve a version for snapshots and the history, by writing its PAST row.

    `ended` is the revision of the mutation that has deleted the version's VERSION row.
    """
    rows, row_key = counters.rows, preserved_key(version_row)
    rows.insert(row_key, encode_row(replace(version, ended=ended)))
    rows.insert(ended_key(bucket, ended), row_key)
    is_shown = version.revision < bucket.snapshot
    span = (bucket.snapshot, first_snapshot(rows, bucket, version.revision)) if is_shown else None
    count_preserved(counters, bucket, version, span, 1)
    conversions = bucket_key(bucket.space, bucket.bucket_id, Kind.CONVERSION)
    # A running conversion may not have reached this version yet.
    if rows.first(conversions, successor(conversions)) is not None:
        convert_version(counters, bucket, row_key, version.revision)


def keep_former(counters: Counters, bucket: Bucket, version_row: bytes, old: Version, changed: int) -> None:
    """Preserve the tags, ACL and lock that a version had before the revision `changed`, if a snapshot or the history
    needs them."""
    if bucket.history_ms:
        note_time(counters, bucket, changed)
    elif old.revision > bucket.snapshot or first_former(counters.rows, version_row, bucket.snapshot) is not None:
        return
    row_key = former_key(version_row, changed)
    counters.rows.insert(row_key, encode_row(Former(old.tags, old.acl, old.lock)))
    counters.rows.insert(ended_key(bucket, changed), row_key)


def keep_heads(counters: Counters, bucket: Bucket, versions: bytes, heads: Heads, changed: int) -> None:
    """Preserve which versions of a key were its current and its null version (its `Heads`) before the revision
    `changed`, if a snapshot or the history needs that."""
    rows, version_row = counters.rows, heads_row(versions)
    if bucket.history_ms or first_former(rows, version_row, bucket.snapshot) is None:
        row_key = former_key(version_row, changed)
        rows.insert(row_key, encode_row(heads))
        rows.insert(listing_key(bucket, row_key, changed), row_key)


def count_preserved(
    counters: Counters, bucket: Bucket, version: Version, span: tuple[int, int] | None, sign: int
) -> None:
    """Update the quotas and the usage totals for a preserved version that is added (`sign` 1) or deleted (-1).

    `span` has the revisions of the newest and the oldest snapshot that contain the version.
    """
    if isinstance(version.body, DeleteMarker):
        return
    size = sign * version.size
    counters.charge(bucket, size, sign)
    counters.add_preserved(preserved_usage_key(bucket), size, sign)
    if span is not None:
        counters.add_preserved(preserved_usage_key(bucket, *span), size, sign)
