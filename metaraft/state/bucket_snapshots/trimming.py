"""Frees preserved object versions. Does no I/O.

Versions are freed when no snapshot or history needs them any more, when a user erases their key, and when their bucket
is deleted.

Removing a snapshot adds the revisions up to the next snapshot to the bucket's sweep, because a version that ended later
is also in that next snapshot. The history adds the revisions that drop out of its period.

The command `EraseKey` removes one key from all snapshots and from the history, by deleting its PAST rows and `PREVIOUS`
rows. It never touches a live version. The command is refused if the key has a live version that a snapshot contains, or
a live version that is older than one of the key's overwritten or deleted versions.

`EraseKey` deletes the oldest rows first. So even during an erasure, no past state shows a version as current that was
not current at that time.

ENDED rows index the preserved rows by the revision that wrote them. So the cost of trimming depends on how much has
changed, and not on the size of the bucket.
"""

from bisect import bisect_left
from itertools import islice

import msgspec
from msgspec.structs import replace

from metaraft.protocol.commands.bucket_snapshots import EraseKey, MaintainSnapshots
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.results import Failed, KeyErased, Result, TrimDone, refused
from metaraft.rows.bucket_snapshots.snapshots import is_needed_by_snapshot, snapshot_range_with_version, snapshots_of
from metaraft.rows.bucket_snapshots.timeline import Timeline, decode_tick, oldest_time_index_entry, read_bucket_timeline
from metaraft.rows.bucket_snapshots.versions import (
    REVISION_BYTES,
    end_revision_index_key,
    end_revision_index_prefix,
    head_revisions_row_key,
    preserved_version_key,
    previous_attributes_key,
    revision_from_row_key,
)
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_HEAD_BYTES,
    Kind,
    TrashRow,
    bucket_key,
    object_key_of,
    prefix_range_end,
    version_key,
    versions_range_end,
)
from metaraft.state.bucket_snapshots.history import expire_history, put_history_timeline
from metaraft.state.bucket_snapshots.preserving import update_preserved_usage
from metaraft.state.bucket_snapshots.snapshots import take_due_scheduled_snapshots
from metaraft.state.counters import Counters
from metaraft.state.trash import write_trash_row
from metaraft.state.versions import VersionRow, locate_object, release_deleted_version

BATCH_ROWS = 250
"""The number of preserved rows that one command examines, and of expired time index (TICK) rows that it deletes. As for
lifecycle commands, the limit bounds the time to apply the command."""

_decode_version = msgspec.msgpack.Decoder(Version).decode


def maintain_snapshots(counters: Counters, bucket: Bucket, _command: MaintainSnapshots) -> Result:
    """Take the scheduled snapshots that are due, expire old history, and free one batch of preserved rows."""
    rows = counters.rows
    counters.next_revision(bucket.space)
    bucket = take_due_scheduled_snapshots(counters, bucket)
    timeline = _delete_unneeded_rows_batch(
        counters, bucket, expire_history(counters, bucket, read_bucket_timeline(rows, bucket))
    )
    put_history_timeline(counters, bucket, timeline)
    return TrimDone(more=timeline.sweep is not None)


def _delete_unneeded_rows_batch(counters: Counters, bucket: Bucket, timeline: Timeline) -> Timeline:
    """Delete one batch of expired TICK rows (which map times to revisions), and one batch of preserved rows that no
    snapshot or history needs.

    Returns the updated timeline. Its `sweep`, the range of revisions that is still to be examined, stays set while rows
    of either kind are left.
    """
    if timeline.sweep is None:
        return timeline
    rows, (after, through) = counters.rows, timeline.sweep
    floor = timeline.floor if timeline.eras else REVISION_MAX
    for key, value in _first_rows_of_kind(counters, bucket, Kind.TICK, BATCH_ROWS):
        if decode_tick(value) < floor:
            rows.delete(key)
    batch = list(
        islice(
            rows.scan(end_revision_index_prefix(bucket, after + 1), end_revision_index_prefix(bucket, through + 1)),
            BATCH_ROWS,
        )
    )
    snapshots = _snapshot_revisions(counters, bucket) if batch else []
    # The trimming cursor is a metadata revision, so a batch must not end between two rows of the same revision.
    if batch:
        batch += rows.scan(batch[-1][0] + b"\x00", prefix_range_end(batch[-1][0]))
    for key, row_key in batch:
        after = int.from_bytes(key[VERSION_HEAD_BYTES : VERSION_HEAD_BYTES + REVISION_BYTES])
        assert after <= floor, "a sweep ends before the window"
        if not is_needed_by_snapshot(rows, snapshots, row_key, after):
            _delete_preserved_row(counters, bucket, row_key, snapshots)
    tick = oldest_time_index_entry(rows, bucket)
    is_done = len(batch) < BATCH_ROWS and (tick is None or tick[1] >= floor)
    return replace(timeline, sweep=None if is_done else (after, through))


def _delete_preserved_row(counters: Counters, bucket: Bucket, row_key: bytes, snapshots: list[int]) -> None:
    """Delete a preserved version (PAST row) or preserved attributes (`PREVIOUS` row).

    `snapshots` has the revisions of all snapshots of the bucket.
    """
    rows = counters.rows
    value = rows.get(row_key)
    assert value is not None, "an ENDED row names a row that exists"
    rows.delete(row_key)
    if row_key[0] == Kind.PREVIOUS:
        rows.delete(end_revision_index_key(bucket, row_key, int.from_bytes(row_key[-REVISION_BYTES:])))
        return
    version = _decode_version(value)
    rows.delete(end_revision_index_prefix(bucket, version.ended))
    update_preserved_usage(
        counters, bucket, version, snapshot_range_with_version(snapshots, version.revision, version.ended), -1
    )
    released = release_deleted_version(counters, bucket, VersionRow(row_key, version))
    trash = TrashRow(bucket.bucket_id, object_key_of(row_key), version.revision, released.parts, released.rows)
    write_trash_row(counters, bucket.space, counters.next_revision(bucket.space), trash)


def erase_key_from_snapshots(counters: Counters, bucket: Bucket, command: EraseKey) -> Result:
    """Erase an object key from all snapshots and from the history, one batch at a time.

    Each batch deletes the oldest preserved versions (PAST rows), after their preserved attributes (`PREVIOUS` rows).
    The key's `HeadRevisions` are deleted last, because readers rely on them while any PAST row is left.

    No live version is touched, so object lock needs no check. The oldest versions are deleted first and no older
    version remains. So no past state shows a version as current that was not current at that time.
    """
    location = locate_object(bucket, command.key)
    if isinstance(location, Failed):
        return location
    rows, ended = counters.rows, preserved_version_key(location.versions)
    if command.revision:
        return _erase_version(counters, bucket, ended, command.revision)
    newest = rows.first(ended, versions_range_end(ended))
    through = max(bucket.snapshot, 0 if newest is None else revision_from_row_key(newest[0]))
    if rows.first(version_key(location.versions, through), versions_range_end(location.versions)) is not None:
        message = f"the bucket still has a version of {command.key!r} that its past shows; delete that version first"
        return refused("KeyInUse", message)

    def version_rows_up_to(revision: int) -> list[bytes]:
        found = rows.scan(version_key(ended, revision), versions_range_end(ended))
        return [key for key, _ in islice(found, BATCH_ROWS + 1)]

    def read_batch_keys(start: bytes, stop: bytes) -> list[bytes]:
        return [key for key, _ in islice(rows.scan(start, stop), BATCH_ROWS)]

    # Versions can only be scanned from newest to oldest, so the batch of the oldest versions is found by binary search.
    last = (
        bisect_left(range(through + 1), True, key=lambda revision: len(version_rows_up_to(revision)) > BATCH_ROWS) - 1
    )
    start, first_head = (
        previous_attributes_key(row_key, 0) for row_key in (version_key(ended, last), head_revisions_row_key(ended))
    )
    attribute_rows = read_batch_keys(start, first_head)
    versions = version_rows_up_to(last) if len(attribute_rows) < BATCH_ROWS else []
    more = last < through or len(attribute_rows) == BATCH_ROWS
    heads = [] if more else read_batch_keys(first_head, versions_range_end(first_head[: len(ended)]))
    snapshots = _snapshot_revisions(counters, bucket)
    for row_key in attribute_rows + versions + heads:
        _delete_preserved_row(counters, bucket, row_key, snapshots)
    counters.next_revision(bucket.space)
    return KeyErased(len(versions), more=more or len(heads) == BATCH_ROWS)


def _erase_version(counters: Counters, bucket: Bucket, ended: bytes, revision: int) -> KeyErased:
    if not 0 < revision <= REVISION_MAX or counters.rows.get(version_key(ended, revision)) is None:
        return KeyErased(0, more=False)
    _delete_preserved_row(counters, bucket, version_key(ended, revision), _snapshot_revisions(counters, bucket))
    return KeyErased(1, more=False)


def check_no_preserved_data(counters: Counters, bucket: Bucket) -> Failed | None:
    """Return an error if snapshots or the history prevent the deletion of an empty bucket, or None.

    The error is BucketNotEmpty if the user must remove them first, and PastNotFreed while their rows are still being
    freed.
    """
    if bucket.snapshot:
        return refused("BucketNotEmpty", f"the bucket {bucket.name!r} has snapshots; remove them first")
    ended, ticks = (
        len(_first_rows_of_kind(counters, bucket, kind, BATCH_ROWS + 1)) for kind in (Kind.ENDED, Kind.TICK)
    )
    if bucket.history_ms and (ended or ticks > BATCH_ROWS):
        return refused("BucketNotEmpty", f"the bucket {bucket.name!r} keeps a history; turn that off first")
    if max(ended, ticks) > BATCH_ROWS:
        return Failed("unavailable", "PastNotFreed", f"the past of {bucket.name!r} is still being freed; try again")
    return None


def delete_preserved_rows(counters: Counters, bucket: Bucket) -> None:
    """Delete the remaining snapshot and history rows of a bucket that is being deleted.

    `check_no_preserved_data` must have returned None for the bucket.
    """
    for _, row_key in _first_rows_of_kind(counters, bucket, Kind.ENDED, BATCH_ROWS):
        _delete_preserved_row(counters, bucket, row_key, [])
    for key, _ in _first_rows_of_kind(counters, bucket, Kind.TICK, BATCH_ROWS):
        counters.rows.delete(key)
    put_history_timeline(counters, bucket, Timeline())


def _first_rows_of_kind(counters: Counters, bucket: Bucket, kind: Kind, limit: int) -> list[tuple[bytes, bytes]]:
    start = bucket_key(bucket.space, bucket.bucket_id, kind)
    return list(islice(counters.rows.scan(start, prefix_range_end(start)), limit))


def _snapshot_revisions(counters: Counters, bucket: Bucket) -> list[int]:
    return [one.revision for one in snapshots_of(counters.rows, bucket)]
