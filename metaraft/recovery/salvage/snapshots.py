"""Makes the salvaged rows of a bucket's snapshots and history consistent. No snapshot or past time shows an older
version instead of a lost version."""

import heapq
from itertools import groupby

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker
from metaraft.recovery.salvage.buckets import rows_of
from metaraft.recovery.salvage.draft import Draft
from metaraft.recovery.salvage.findings import Lost, Report
from metaraft.recovery.salvage.gaps import below
from metaraft.recovery.salvage.objects import marker
from metaraft.rows.bucket_snapshots import versions as past
from metaraft.rows.bucket_snapshots.snapshots import label_key, snapshots_of, span_of
from metaraft.rows.bucket_snapshots.timeline import Era, timeline_of
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES
from metaraft.rows.lookups import decode_version
from metaraft.rows.schema import Kind, prefix, version_key
from metaraft.state.bucket_snapshots.history import put_timeline, with_sweep
from metaraft.state.counters import Counters

_KINDS = (Kind.VERSION, Kind.PAST)


def repair_snapshots(rows: Draft, counters: Counters, bucket: Bucket, report: Report) -> Bucket:
    """Make the snapshots and history of a bucket consistent, and return the updated bucket for the caller to store. The
    rows of the kinds LABEL, ENDED and KEPT must have been cleared first."""
    snapshots = snapshots_of(rows, bucket)
    revisions = [one.revision for one in snapshots]
    if bucket.versioning != "off" and (snapshots or bucket.history_ms):
        _hide_outdated(rows, counters, bucket)
    for one in snapshots:
        rows.store(label_key(bucket, one.label), one.revision)
    has_rows = _index(rows, counters, bucket, revisions)
    timeline = replace(timeline_of(rows, bucket), snapshots=len(snapshots), pins=())
    revision, date_ms, ticks = counters.revise(bucket.space), counters.state.date_ms, rows_of(bucket, Kind.TICK)
    if not bucket.history_ms:
        rows.clear(ticks)
        timeline = replace(timeline, eras=(), floor=0, latest_ms=0)
    elif not timeline.eras or rows.gaps.within(below(ticks)):
        rows.clear(ticks)
        timeline = replace(timeline, eras=(Era(revision, date_ms),), floor=revision, latest_ms=date_ms)
        report(Lost("the history of past states", bucket.name))
    put_timeline(counters, bucket, with_sweep(timeline, 0, has_rows * (timeline.floor or revision)))
    return replace(bucket, snapshot=max(revisions, default=0))


def _hide_outdated(rows: Draft, counters: Counters, bucket: Bucket) -> None:
    """Wherever a version may be lost, insert a delete marker directly after the preceding version, so that no snapshot
    shows that older version instead."""
    merged = heapq.merge(*(rows.each(rows_of(bucket, kind)) for kind in _KINDS), key=lambda row: row[0][1:])
    for name, group in groupby(merged, lambda row: row[0][1:-REVISION_BYTES]):
        start, versions = name, prefix(Kind.PAST) + name
        for key, value in group:
            if any(rows.gaps.within((prefix(kind) + start, prefix(kind) + key[1:])) for kind in _KINDS):
                older = decode_version(value)
                place = version_key(versions, older.revision + 1)
                if not isinstance(older.body, DeleteMarker) and past.stored_version(rows, place) is None:
                    hiding = marker(bucket, older.revision + 1, older.created_ms)
                    rows.store(place, replace(hiding, ended=counters.revise(bucket.space)))
            start = key[1:] + b"\0"
        heads = prefix(Kind.FORMER) + past.heads_row(versions)[1:]
        if rows.gaps.within(below(heads)) and rows.first(*below(versions)):
            rows.clear(heads)
            rows.store(past.former_key(heads, counters.revise(bucket.space)), past.Heads(0, 0))


def _index(rows: Draft, counters: Counters, bucket: Bucket, snapshots: list[int]) -> bool:
    """Rebuild the index rows and usage counters of a bucket's preserved versions. Returns whether the bucket has any
    preserved rows."""
    for key, _ in rows.each(rows_of(bucket, Kind.FORMER)):
        rows.put(past.listing_key(bucket, key, int.from_bytes(key[-REVISION_BYTES:])), key)
    for key, value in rows.each(rows_of(bucket, Kind.PAST)):
        version = decode_version(value)
        rows.put(past.ended_key(bucket, version.ended), key)
        if not isinstance(version.body, DeleteMarker):
            for span in {(), span_of(snapshots, version.revision, version.ended) or ()}:
                counters.add_preserved(past.preserved_usage_key(bucket, *span), version.size, 1)
    return rows.first(*below(rows_of(bucket, Kind.ENDED))) is not None
