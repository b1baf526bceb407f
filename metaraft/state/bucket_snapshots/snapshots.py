"""Takes and removes bucket snapshots, on request or on a schedule. Does no I/O.

The cost grows with the number of snapshots in the bucket, but not with the size of the bucket.

The snapshots that contain a version are always consecutive, so a KEPT row totals the usage for each pair of an oldest
and a newest snapshot. What only one snapshot holds is the row that has it as both. Removing a snapshot moves its other
rows to its neighbours, so the figures stay exact without a scan.
"""

from collections.abc import Iterable

from msgspec.structs import astuple, replace

from metaraft.protocol.bucket_snapshots import (
    HISTORY_MS_MAX,
    LABEL_PATTERN,
    SCHEDULED_LABEL_PREFIX,
    SCHEDULES_MAX,
    SNAPSHOTS_MAX,
    Schedule,
    Snapshot,
)
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, RemoveSnapshot, SetSchedules
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.results import Failed, Result, SnapshotAdded, refused
from metaraft.rows.bucket_snapshots.snapshots import (
    find_snapshot_by_label,
    snapshot_key,
    snapshot_label_key,
    snapshots_of,
)
from metaraft.rows.bucket_snapshots.timeline import ScheduleState, datetime_from_ms, read_bucket_timeline
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, decode_usage, preserved_usage_key
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Kind, bucket_key, prefix_range_end
from metaraft.state.bucket_snapshots.history import extend_revision_range_to_trim, put_history_timeline
from metaraft.state.counters import Counters

SNAPSHOT_REMOVALS_MAX = 8
"""The maximum number of snapshots that one command removes for a schedule. The limit bounds the time to apply the
command."""

_PERIOD_UNITS = (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))


def add_snapshot(counters: Counters, bucket: Bucket, command: AddSnapshot) -> SnapshotAdded | Failed:
    """Validate the label and take a snapshot of a bucket. This changes the bucket's row, so `bucket` is stale
    afterwards."""
    rows, label = counters.rows, command.label
    if not LABEL_PATTERN.fullmatch(label):
        rule = "1 to 63 letters, digits, dots, hyphens and underscores, and starts with a letter or a digit"
        return refused("InvalidLabel", f"a label has {rule}; {label[:100]!r} does not")
    if label.startswith(SCHEDULED_LABEL_PREFIX):
        return refused("InvalidLabel", f"only the labels of scheduled snapshots start with {SCHEDULED_LABEL_PREFIX!r}")
    if rows.get(snapshot_label_key(bucket, label)) is not None:
        return refused("SnapshotExists", f"the bucket {bucket.name!r} has a snapshot {label!r} already")
    return take_snapshot(counters, bucket, label)


def take_snapshot(counters: Counters, bucket: Bucket, label: str) -> SnapshotAdded | Failed:
    """Take a snapshot of a bucket. The label must be valid and unused.

    Returns the error TooManySnapshots if the bucket has reached its limit.
    """
    schedules = [one.schedule for one in read_bucket_timeline(counters.rows, bucket).schedules]
    return _check_snapshot_limit(counters, bucket, schedules, 1) or SnapshotAdded(
        _write_snapshot(counters, bucket, label, 0)
    )


def remove_snapshot(counters: Counters, bucket: Bucket, command: RemoveSnapshot) -> Result:
    """Remove a snapshot of a bucket. This changes the bucket's row, so `bucket` is stale afterwards."""
    snapshot = find_snapshot_by_label(counters.rows, bucket, command.label)
    if isinstance(snapshot, Failed):
        return snapshot
    if _is_snapshot_pinned_by_job(counters, bucket, snapshot):
        return refused("JobConflict", f"a running job reads the snapshot {snapshot.label!r}; wait for it or cancel it")
    return Done(_delete_snapshot(counters, bucket, snapshot))


def _is_snapshot_pinned_by_job(counters: Counters, bucket: Bucket, snapshot: Snapshot) -> bool:
    return any(pin.revision == snapshot.revision for pin in read_bucket_timeline(counters.rows, bucket).pins)


def _check_snapshot_limit(counters: Counters, bucket: Bucket, schedules: list[Schedule], more: int) -> Failed | None:
    """Return the error TooManySnapshots if `more` additional snapshots would exceed the bucket's limit, or None.

    The snapshots that the bucket's snapshot schedules may keep count towards the limit even before they are taken.
    """
    periods = {one.every_ms for one in schedules}
    others = sum(one.every_ms not in periods for one in snapshots_of(counters.rows, bucket))
    if others + sum(one.keep for one in schedules) + more <= SNAPSHOTS_MAX:
        return None
    message = f"a bucket has at most {SNAPSHOTS_MAX} snapshots, with those that its schedules keep; remove some first"
    return refused("TooManySnapshots", message)


def _write_snapshot(counters: Counters, bucket: Bucket, label: str, every_ms: int) -> Snapshot:
    rows, revision = counters.rows, counters.next_revision(bucket.space)
    counters.flush()  # writes the pending usage changes, so that the usage row is up to date
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE))
    usage = Usage() if row is None else decode_usage(row)
    snapshot = Snapshot(label, revision, counters.state.date_ms, usage, every_ms)
    rows.insert(snapshot_key(bucket, revision), encode_row(snapshot))
    rows.insert(snapshot_label_key(bucket, label), encode_row(revision))
    timeline = read_bucket_timeline(rows, bucket)
    put_history_timeline(counters, bucket, replace(timeline, snapshots=timeline.snapshots + 1))
    counters.put_bucket(replace(bucket, snapshot=revision))
    return snapshot


def _delete_snapshot(counters: Counters, bucket: Bucket, snapshot: Snapshot) -> int:
    """Remove a bucket snapshot, and return the metadata revision of the removal."""
    rows, revision = counters.rows, counters.next_revision(bucket.space)
    rows.delete(snapshot_key(bucket, snapshot.revision))
    rows.delete(snapshot_label_key(bucket, snapshot.label))
    others = [one.revision for one in snapshots_of(rows, bucket)]
    older = max((one for one in others if one < snapshot.revision), default=0)
    newer = [one for one in others if one > snapshot.revision]
    _reassign_snapshot_usage(counters, bucket, snapshot.revision, older, newer)
    timeline, through = read_bucket_timeline(rows, bucket), newer[0] if newer else revision
    timeline = extend_revision_range_to_trim(
        timeline, snapshot.revision, min(through, timeline.floor) if timeline.eras else through
    )
    put_history_timeline(counters, bucket, replace(timeline, snapshots=len(others)))
    counters.put_bucket(replace(bucket, snapshot=max(others, default=0)))
    return revision


def _reassign_snapshot_usage(counters: Counters, bucket: Bucket, removed: int, older: int, newer: list[int]) -> None:
    """Reassign the usage totals of the versions that a removed snapshot preserved (KEPT rows) to the next older and
    next newer snapshots."""
    counters.flush()  # writes the pending totals, so that the KEPT rows are up to date
    rows, start = counters.rows, preserved_usage_key(bucket, removed)
    for key, value in list(rows.scan(start, prefix_range_end(start))):
        rows.delete(key)
        if (oldest := int.from_bytes(key[-REVISION_BYTES:])) != removed:
            counters.add_to_usage_row(preserved_usage_key(bucket, older, oldest), *astuple(decode_usage(value)))
    for newest in newer:
        if (row := rows.get(preserved_usage_key(bucket, newest, removed))) is not None:
            rows.delete(preserved_usage_key(bucket, newest, removed))
            counters.add_to_usage_row(preserved_usage_key(bucket, newest, newer[0]), *astuple(decode_usage(row)))


# ---- schedules


def set_snapshot_schedules(counters: Counters, bucket: Bucket, command: SetSchedules) -> Result:
    """Replace the snapshot schedules of a bucket. A schedule whose period is unchanged keeps its existing snapshots."""
    schedules = sorted(command.schedules, key=lambda one: one.every_ms)
    timeline = read_bucket_timeline(counters.rows, bucket)
    if schedules == [one.schedule for one in timeline.schedules]:
        return Done(counters.revision(bucket.space))
    failed = _validate_snapshot_schedules(schedules) or (
        _check_snapshot_limit(counters, bucket, schedules, 0) if schedules else None
    )
    if failed is not None:
        return failed
    known, added_ms = {one.schedule.every_ms: one for one in timeline.schedules}, counters.state.date_ms
    scheduled = tuple(
        replace(known[one.every_ms], schedule=one) if one.every_ms in known else ScheduleState(one, None, added_ms)
        for one in schedules
    )
    put_history_timeline(counters, bucket, replace(timeline, schedules=scheduled))
    return Done(counters.next_revision(bucket.space))


def _validate_snapshot_schedules(schedules: list[Schedule]) -> Failed | None:
    if len({one.every_ms for one in schedules}) != len(schedules) or len(schedules) > SCHEDULES_MAX:
        return refused("InvalidArgument", f"a bucket has at most {SCHEDULES_MAX} schedules, each with another period")
    if any(not 0 < one.every_ms <= HISTORY_MS_MAX or one.every_ms % 1000 or one.keep < 1 for one in schedules):
        rule = f"a period of whole seconds, from 1 second to {HISTORY_MS_MAX // 86_400_000} days"
        return refused("InvalidArgument", f"a schedule has {rule}, and keeps at least 1 snapshot")
    return None


def take_due_scheduled_snapshots(counters: Counters, bucket: Bucket) -> Bucket:
    """Take a snapshot for each schedule that is due, and remove the snapshots beyond the number that the schedule
    keeps.

    A schedule takes only one snapshot, however many periods it has missed. Returns the updated bucket.
    """
    rows, date_ms = counters.rows, counters.state.date_ms
    schedules = read_bucket_timeline(rows, bucket).schedules
    due = [one.schedule for one in schedules if one.is_due(date_ms)]
    for schedule in due:
        _write_snapshot(counters, bucket, _scheduled_snapshot_label(counters, bucket, schedule), schedule.every_ms)
        bucket = reload_bucket(counters, bucket)
        for snapshot in _surplus_snapshots(snapshots_of(rows, bucket), schedule)[:SNAPSHOT_REMOVALS_MAX]:
            if not _is_snapshot_pinned_by_job(counters, bucket, snapshot):
                _delete_snapshot(counters, bucket, snapshot)
                bucket = reload_bucket(counters, bucket)
    if due:
        schedules = tuple(replace(one, taken_ms=date_ms) if one.schedule in due else one for one in schedules)
        put_history_timeline(counters, bucket, replace(read_bucket_timeline(rows, bucket), schedules=schedules))
    return bucket


def _surplus_snapshots(snapshots: Iterable[Snapshot], schedule: Schedule) -> list[Snapshot]:
    return [one for one in snapshots if one.every_ms == schedule.every_ms][: -schedule.keep]


def _scheduled_snapshot_label(counters: Counters, bucket: Bucket, schedule: Schedule) -> str:
    """Return the label for a scheduled snapshot, such as `auto-1h-20270131-140000`.

    If that label is already in use, the revision is appended.
    """
    seconds = schedule.every_ms // 1000
    period = next(f"{seconds // length}{unit}" for unit, length in _PERIOD_UNITS if seconds % length == 0)
    label = f"{SCHEDULED_LABEL_PREFIX}{period}-{datetime_from_ms(counters.state.date_ms):%Y%m%d-%H%M%S}"
    is_free = counters.rows.get(snapshot_label_key(bucket, label)) is None
    return label if is_free else f"{label}-{counters.revision(bucket.space) + 1}"


def reload_bucket(counters: Counters, bucket: Bucket) -> Bucket:
    """Read a bucket's row again after a command has changed it, and return the updated bucket."""
    found = counters.bucket(bucket.name)
    assert found is not None, "the command has not deleted it"
    return found
