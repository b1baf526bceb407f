"""Reads the timeline of a bucket, which maps a point in time to a revision and determines when snapshot work is due.

While the history is on, the first change of the bucket in each millisecond writes a TICK row with the preceding
revision. So the state at a given time is the state at the revision in the first TICK row after that time, and reads of
a point in time only compare revisions.

TICK rows use the same timestamps as objects. All operations of a transaction have the same time. A time is refused if
the result could be wrong: if it is before the history was last enabled, has dropped out of the history period, is not
before the last log entry, or is next to a change that a wrong clock has dated.

If the clock goes back by up to 15 minutes, changes keep the latest timestamp until it has caught up. If it goes back by
more, the history starts a new **era**, to which the times that occur twice refer.
"""

from datetime import UTC, datetime, timedelta

import msgspec

from metaraft.protocol.bucket_snapshots import Point, Schedule
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.snapshots import find_snapshot_by_label, find_snapshot_by_revision
from metaraft.rows.schema import STATE_KEY, Kind, Reader, Space, State, bucket_key, prefix_range_end, space_key

_TIME_BYTES = 8
_EPOCH = datetime.fromtimestamp(0, UTC)
_DATE_MS_MAX = 253_402_300_799_999  # the end of the year 9999, the latest time that `datetime` supports


class HistoryEra(msgspec.Struct, frozen=True, array_like=True):
    """A period of a bucket's history during which the clock was not set back. It began at `since_ms`, after
    `revision`."""

    revision: int
    since_ms: int


class ScheduleState(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot schedule with its state: when it last took a snapshot, if ever, and when it was added."""

    schedule: Schedule
    taken_ms: int | None = None
    added_ms: int = 0

    @property
    def next_ms(self) -> int:
        """The time at which the schedule's next snapshot is due."""
        every_ms = self.schedule.every_ms
        return self.added_ms if self.taken_ms is None else (self.taken_ms // every_ms + 1) * every_ms

    def is_due(self, date_ms: int) -> bool:
        """Return whether the schedule should take a snapshot at `date_ms`.

        That is the case if a new period has begun, or if the last snapshot was dated by a clock that was far ahead.
        """
        if self.taken_ms is None or self.taken_ms > date_ms + TOLERANCE_MS:
            return True
        return date_ms >= self.next_ms


class Timeline(msgspec.Struct, frozen=True, array_like=True):
    """The state of a bucket's history, snapshot schedules and trimming of preserved rows.

    * `eras` lists the periods in which the clock was not set back. It is empty while the history is off.
    * The history preserves the versions that were overwritten or deleted after the revision `floor`.
    * `latest_ms` is the latest time recorded in the last era.
    * `sweep` is the range of revisions (after, through] that trimming still has to examine for rows that are no longer
      needed.
    * `pins` has the snapshots and times that running jobs read. These snapshots cannot be removed, and these times do
      not expire from the history.
    """

    snapshots: int = 0
    schedules: tuple[ScheduleState, ...] = ()
    eras: tuple[HistoryEra, ...] = ()
    floor: int = 0
    latest_ms: int = 0
    sweep: tuple[int, int] | None = None
    pins: tuple[Point, ...] = ()

    def is_clock_set_back(self, date_ms: int) -> bool:
        """Return whether the clock has been set back so far that the history must start a new period (`HistoryEra`) in
        which times are in order again."""
        return bool(self.eras) and self.latest_ms > date_ms + TOLERANCE_MS


decode_timeline = msgspec.msgpack.Decoder(Timeline).decode
decode_tick = msgspec.msgpack.Decoder(int).decode
_decode_state = msgspec.msgpack.Decoder(State).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode


def timeline_key(bucket: Bucket) -> bytes:
    """Return the key of the row with a bucket's `Timeline`."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TIMELINE)


def read_bucket_timeline(rows: Reader, bucket: Bucket) -> Timeline:
    """Return the timeline of a bucket, or an empty timeline if the bucket has no such row."""
    row = rows.get(timeline_key(bucket))
    return Timeline() if row is None else decode_timeline(row)


def time_index_key(bucket: Bucket, era: HistoryEra, time_ms: int) -> bytes:
    """Return the key of a TICK row, which maps a time to a revision. These keys sort in the order of the revisions in
    their rows."""
    return _era_time_index_prefix(bucket, era) + time_ms.to_bytes(_TIME_BYTES)


def _era_time_index_prefix(bucket: Bucket, era: HistoryEra) -> bytes:
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TICK) + era.revision.to_bytes(8)


def read_state_and_revision(rows: Reader, space: int) -> tuple[State, int]:
    """Return the stored cluster state and the newest revision of a space (metadata partition).

    This is for queries. Commands must use their `Counters`, because the rows may lack unflushed changes.
    """
    state, row = rows.get(STATE_KEY), rows.get(space_key(space))
    assert state is not None, "a store with buckets has a state"
    assert row is not None, "a bucket is in a space"
    return _decode_state(state), _decode_space(row).revision


def revision_at_snapshot_or_time(
    rows: Reader, bucket: Bucket, point: Point, current: tuple[State, int] | None = None
) -> int | Failed:
    """Return the revision of a bucket that a snapshot or a point in time refers to.

    A command passes the cluster state and the newest revision from its counters as `current`.

    Returns the error NoSuchSnapshot if the snapshot does not exist, and OutsideHistory if the history does not cover
    the time. Returns the retryable error TimeNotReached until the log has an entry with a later date.
    """
    if not point.label and not point.revision:
        return _resolve_history_time(
            rows, bucket, point.time_ms, *(current or read_state_and_revision(rows, bucket.space))
        )
    found = (
        find_snapshot_by_label(rows, bucket, point.label)
        if point.label
        else find_snapshot_by_revision(rows, bucket, point.revision)
    )
    return found if isinstance(found, Failed) else found.revision


def _resolve_history_time(rows: Reader, bucket: Bucket, time_ms: int, state: State, revision: int) -> int | Failed:
    timeline = read_bucket_timeline(rows, bucket)
    oldest_ms = oldest_history_time(bucket, timeline, state)
    if oldest_ms is None:
        return refused("OutsideHistory", f"the bucket {bucket.name!r} keeps no history, so it has no state at a time")
    if time_ms < oldest_ms:
        return refused(
            "OutsideHistory", f"the history of the bucket {bucket.name!r} begins at {format_iso_time(oldest_ms)}"
        )
    if time_ms >= state.date_ms:
        message = f"that time has not passed yet; the cluster's time is {format_iso_time(state.date_ms)}"
        return Failed("unavailable", "TimeNotReached", message)
    found, is_certain = find_revision_at_time(rows, bucket, timeline, time_ms, revision)
    if not is_certain:
        return refused("OutsideHistory", "the cluster's clock was wrong around that time; choose another time")
    return found


def oldest_history_time(bucket: Bucket, timeline: Timeline, state: State) -> int | None:
    """Return the earliest time that can be read from a bucket's history, or None if the history is off."""
    if not timeline.eras:
        return None
    pinned = (point.time_ms for point in timeline.pins if not point.revision)
    return max(timeline.eras[0].since_ms, min([state.date_before(bucket.history_ms), *pinned]))


def find_revision_at_time(
    rows: Reader, bucket: Bucket, timeline: Timeline, time_ms: int, revision: int
) -> tuple[int, bool]:
    """Return the revision of a bucket at a time in its history, and whether that result is certain.

    The result is uncertain if the next change of the bucket was dated by a clock that was later set back. `revision` is
    the newest revision.
    """
    eras = timeline.eras
    era_index = sum(era.since_ms <= time_ms for era in eras) - 1
    tick = rows.first(
        time_index_key(bucket, eras[era_index], time_ms + 1),
        prefix_range_end(_era_time_index_prefix(bucket, eras[era_index])),
    )
    if era_index == len(eras) - 1:
        return revision if tick is None else decode_tick(tick[1]), True
    following = eras[era_index + 1]
    if tick is None:
        return following.revision, False
    return decode_tick(tick[1]), int.from_bytes(tick[0][-_TIME_BYTES:]) <= following.since_ms


def oldest_time_index_entry(rows: Reader, bucket: Bucket) -> tuple[bytes, int] | None:
    """Return the key and the revision of a bucket's oldest TICK row (which maps a time to a revision), or None."""
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.TICK)
    row = rows.first(start, prefix_range_end(start))
    return None if row is None else (row[0], decode_tick(row[1]))


def is_snapshot_maintenance_due(rows: Reader, bucket: Bucket, timeline: Timeline, state: State, revision: int) -> bool:
    """Return whether the command `MaintainSnapshots` has work to do in a bucket. `revision` is the newest revision."""
    if timeline.sweep is not None or timeline.is_clock_set_back(state.date_ms):
        return True
    if any(one.is_due(state.date_ms) for one in timeline.schedules):
        return True
    if (tick := oldest_time_index_entry(rows, bucket)) is None:
        return False
    oldest_ms = oldest_history_time(bucket, timeline, state)
    return oldest_ms is None or tick[1] < find_revision_at_time(rows, bucket, timeline, oldest_ms, revision)[0]


def datetime_from_ms(time_ms: int) -> datetime:
    """Convert a time in milliseconds to a UTC datetime, capped at the end of the year 9999."""
    return _EPOCH + timedelta(milliseconds=min(time_ms, _DATE_MS_MAX))


def format_iso_time(time_ms: int) -> str:
    """Format a time in milliseconds as ISO 8601."""
    return datetime_from_ms(time_ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")
