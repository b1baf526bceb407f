"""Preserves the data that a change would destroy, if a snapshot or the history of the bucket still needs it. Does no
I/O.

The tags, ACL and lock of a version change without a new version. The first such change after a snapshot, and each one
within the history period, saves the old values in a `PREVIOUS` row, which has no chunk references.

An ordinary overwrite or delete does not save a key's `HeadRevisions`, which are its current and its null version.
`metaraft.state.versions` has the two cases that do. The first such row after a revision has the heads as of that
revision. Without one they have not changed.
"""

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.rows.bucket_snapshots.snapshots import oldest_snapshot_since_revision
from metaraft.rows.bucket_snapshots.versions import (
    HeadRevisions,
    PreviousAttributes,
    end_revision_index_key,
    end_revision_index_prefix,
    first_attribute_change_after_revision,
    head_revisions_row_key,
    preserved_usage_key,
    preserved_version_key,
    previous_attributes_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Kind, bucket_key, prefix_range_end
from metaraft.state.bucket_snapshots.history import record_change_time
from metaraft.state.conversion import start_version_conversion
from metaraft.state.counters import Counters


def preserve_version_for_snapshots(
    counters: Counters, bucket: Bucket, version_row: bytes, version: Version, ended: int
) -> None:
    """Preserve a version for snapshots and the history, by writing its PAST row.

    `ended` is the revision of the mutation that has deleted the version's VERSION row.
    """
    rows, row_key = counters.rows, preserved_version_key(version_row)
    rows.insert(row_key, encode_row(replace(version, ended=ended)))
    rows.insert(end_revision_index_prefix(bucket, ended), row_key)
    is_in_snapshot = version.revision < bucket.snapshot
    span = (bucket.snapshot, oldest_snapshot_since_revision(rows, bucket, version.revision)) if is_in_snapshot else None
    update_preserved_usage(counters, bucket, version, span, 1)
    conversions = bucket_key(bucket.space, bucket.bucket_id, Kind.CONVERSION)
    # A running conversion of the bucket to new storage settings may not have reached this version yet, so convert the
    # preserved row separately.
    if rows.first(conversions, prefix_range_end(conversions)) is not None:
        start_version_conversion(counters, bucket, row_key, version.revision)


def preserve_tags_acl_and_lock(
    counters: Counters, bucket: Bucket, version_row: bytes, old: Version, changed: int
) -> None:
    """Preserve the tags, ACL and lock that a version had before the revision `changed`, if a snapshot or the history
    needs them."""
    if bucket.history_ms:
        record_change_time(counters, bucket, changed)
    elif (
        old.revision > bucket.snapshot
        or first_attribute_change_after_revision(counters.rows, version_row, bucket.snapshot) is not None
    ):
        return
    row_key = previous_attributes_key(version_row, changed)
    counters.rows.insert(row_key, encode_row(PreviousAttributes(old.tags, old.acl, old.lock)))
    counters.rows.insert(end_revision_index_prefix(bucket, changed), row_key)


def preserve_current_and_null_revisions(
    counters: Counters, bucket: Bucket, versions: bytes, heads: HeadRevisions, changed: int
) -> None:
    """Preserve which versions of a key were its current and its null version (its `HeadRevisions`) before the revision
    `changed`, if a snapshot or the history needs that."""
    rows, version_row = counters.rows, head_revisions_row_key(versions)
    if bucket.history_ms or first_attribute_change_after_revision(rows, version_row, bucket.snapshot) is None:
        row_key = previous_attributes_key(version_row, changed)
        rows.insert(row_key, encode_row(heads))
        rows.insert(end_revision_index_key(bucket, row_key, changed), row_key)


def update_preserved_usage(
    counters: Counters, bucket: Bucket, version: Version, span: tuple[int, int] | None, sign: int
) -> None:
    """Update the quotas and the usage totals for a preserved version that is added (`sign` 1) or deleted (-1).

    `span` has the revisions of the newest and the oldest snapshot that contain the version.
    """
    if isinstance(version.body, DeleteMarker):
        return
    size = sign * version.size
    counters.charge_quotas(bucket, size, sign)
    counters.add_to_usage_row(preserved_usage_key(bucket), size, sign)
    if span is not None:
        counters.add_to_usage_row(preserved_usage_key(bucket, *span), size, sign)
