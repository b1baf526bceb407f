"""Makes the salvaged rows of a bucket's snapshots and history consistent. No snapshot or past time shows an older
version instead of a lost version."""

import heapq
from itertools import groupby

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker
from metaraft.recovery.salvage.buckets import bucket_rows_prefix
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.findings import FindingReporter, LossFinding
from metaraft.recovery.salvage.gaps import prefix_range
from metaraft.recovery.salvage.objects import new_delete_marker
from metaraft.rows.bucket_snapshots import versions as past
from metaraft.rows.bucket_snapshots.snapshots import snapshot_label_key, snapshot_range_with_version, snapshots_of
from metaraft.rows.bucket_snapshots.timeline import HistoryEra, read_bucket_timeline
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES
from metaraft.rows.lookups import decode_version
from metaraft.rows.schema import Kind, kind_prefix, version_key
from metaraft.state.bucket_snapshots.history import extend_revision_range_to_trim, put_history_timeline
from metaraft.state.counters import Counters

_KINDS = (Kind.VERSION, Kind.PAST)


def repair_snapshots(rows: SalvageDatabase, counters: Counters, bucket: Bucket, report: FindingReporter) -> Bucket:
    """Make the snapshots and history of a bucket consistent, and return the updated bucket for the caller to store. The
    rows of the kinds LABEL, ENDED and KEPT must have been cleared first."""
    snapshots = snapshots_of(rows, bucket)
    revisions = [one.revision for one in snapshots]
    if bucket.versioning != "off" and (snapshots or bucket.history_ms):
        _hide_outdated_snapshot_versions(rows, counters, bucket)
    for one in snapshots:
        rows.store(snapshot_label_key(bucket, one.label), one.revision)
    has_rows = _rebuild_snapshot_indexes(rows, counters, bucket, revisions)
    timeline = replace(read_bucket_timeline(rows, bucket), snapshots=len(snapshots), pins=())
    revision, date_ms, ticks = (
        counters.next_revision(bucket.space),
        counters.state.date_ms,
        bucket_rows_prefix(bucket, Kind.TICK),
    )
    if not bucket.history_ms:
        rows.delete_prefixes(ticks)
        timeline = replace(timeline, eras=(), floor=0, latest_ms=0)
    elif not timeline.eras or rows.gaps.intersection(prefix_range(ticks)):
        rows.delete_prefixes(ticks)
        timeline = replace(timeline, eras=(HistoryEra(revision, date_ms),), floor=revision, latest_ms=date_ms)
        report(LossFinding("the history of past states", bucket.name))
    put_history_timeline(
        counters, bucket, extend_revision_range_to_trim(timeline, 0, has_rows * (timeline.floor or revision))
    )
    return replace(bucket, snapshot=max(revisions, default=0))


def _hide_outdated_snapshot_versions(rows: SalvageDatabase, counters: Counters, bucket: Bucket) -> None:
    """Wherever an object version may be lost, insert a delete marker directly after the preceding version, so that no
    snapshot shows that older version in place of the lost one."""
    merged = heapq.merge(
        *(rows.scan_prefixes(bucket_rows_prefix(bucket, kind)) for kind in _KINDS), key=lambda row: row[0][1:]
    )
    for name, group in groupby(merged, lambda row: row[0][1:-REVISION_BYTES]):
        start, versions = name, kind_prefix(Kind.PAST) + name
        for key, value in group:
            if any(rows.gaps.intersection((kind_prefix(kind) + start, kind_prefix(kind) + key[1:])) for kind in _KINDS):
                older = decode_version(value)
                marker_key = version_key(versions, older.revision + 1)
                if (
                    not isinstance(older.body, DeleteMarker)
                    and past.find_live_or_preserved_row(rows, marker_key) is None
                ):
                    hiding = new_delete_marker(bucket, older.revision + 1, older.created_ms)
                    rows.store(marker_key, replace(hiding, ended=counters.next_revision(bucket.space)))
            start = key[1:] + b"\0"
        heads = kind_prefix(Kind.PREVIOUS) + past.head_revisions_row_key(versions)[1:]
        if rows.gaps.intersection(prefix_range(heads)) and rows.first(*prefix_range(versions)):
            rows.delete_prefixes(heads)
            rows.store(
                past.previous_attributes_key(heads, counters.next_revision(bucket.space)), past.HeadRevisions(0, 0)
            )


def _rebuild_snapshot_indexes(rows: SalvageDatabase, counters: Counters, bucket: Bucket, snapshots: list[int]) -> bool:
    """Rebuild the index rows and usage counters of the object versions that a bucket keeps for its snapshots and
    history. Returns whether the bucket has any such rows."""
    for key, _ in rows.scan_prefixes(bucket_rows_prefix(bucket, Kind.PREVIOUS)):
        rows.put(past.end_revision_index_key(bucket, key, int.from_bytes(key[-REVISION_BYTES:])), key)
    for key, value in rows.scan_prefixes(bucket_rows_prefix(bucket, Kind.PAST)):
        version = decode_version(value)
        rows.put(past.end_revision_index_prefix(bucket, version.ended), key)
        if not isinstance(version.body, DeleteMarker):
            for span in {(), snapshot_range_with_version(snapshots, version.revision, version.ended) or ()}:
                counters.add_to_usage_row(past.preserved_usage_key(bucket, *span), version.size, 1)
    return rows.first(*prefix_range(bucket_rows_prefix(bucket, Kind.ENDED))) is not None
