"""The timeline of a bucket: maps a point in time to a revision, and says what work is due. Pure reads.

While the history is on, the first change of the bucket in each millisecond writes a TICK row. So the state at a time is
the state at the revision in the first tick after that time, and readers of a point compare revisions only.
"""

from datetime import UTC, datetime, timedelta

import msgspec

from metaraft.protocol.bucket_snapshots import Point, Schedule
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.snapshots import labeled, snapshot_at
from metaraft.rows.schema import STATE_KEY, Kind, Reader, Space, State, bucket_key, space_key, successor

_TIME_BYTES = 8
_EPOCH = datetime.fromtimestamp(0, UTC)
_DATE_MS_MAX = 253_402_300_799_999  # the end of the year 9999


class Era(msgspec.Struct, frozen=True, array_like=True):
    """A part of the history in which the date did not go back. It began at `since_ms`, after `revision`."""

    revision: int
    since_ms: int


class Scheduled(msgspec.Struct, frozen=True, array_like=True):
    """A schedule, the date of its latest snapshot if it has taken one, and the date at which it was added."""

    schedule: Schedule
    taken_ms: int | None = None
    added_ms: int = 0

    @property
    def next_ms(self) -> int:
        """The date from which its next snapshot is due."""
        every_ms = self.schedule.every_ms
        return self.added_ms if self.taken_ms is None else (self.taken_ms // every_ms + 1) * every_ms

    def is_due(self, date_ms: int) -> bool:
        """Whether a later period has begun, or the latest snapshot was taken by a clock that was far ahead."""
        if self.taken_ms is None or self.taken_ms > date_ms + TOLERANCE_MS:
            return True
        return date_ms >= self.next_ms


class Timeline(msgspec.Struct, frozen=True, array_like=True):
    """The state of a bucket's history, schedules and trimming.

    * `eras` is empty while the history is off. The history covers the rows that ended after the revision `floor`.
    * `latest_ms` is the latest date in the last era.
    * `sweep` has the rows that may have been uncovered: those that ended after one revision and up to the other.
    * `pins` has the points that running jobs read. Their snapshots stay, and the history does not move past their
      times.
    """

    snapshots: int = 0
    schedules: tuple[Scheduled, ...] = ()
    eras: tuple[Era, ...] = ()
    floor: int = 0
    latest_ms: int = 0
    sweep: tuple[int, int] | None = None
    pins: tuple[Point, ...] = ()

    def is_set_back(self, date_ms: int) -> bool:
        """Whether the date has gone back so far that the history needs a new era."""
        return bool(self.eras) and self.latest_ms > date_ms + TOLERANCE_MS


decode_timeline = msgspec.msgpack.Decoder(Timeline).decode
decode_tick = msgspec.msgpack.Decoder(int).decode
_decode_state = msgspec.msgpack.Decoder(State).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode


def timeline_key(bucket: Bucket) -> bytes:
    """Key of a TIMELINE row."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TIMELINE)


def timeline_of(rows: Reader, bucket: Bucket) -> Timeline:
    """The timeline of a bucket, which is empty if it has no row."""
    row = rows.get(timeline_key(bucket))
    return Timeline() if row is None else decode_timeline(row)


def tick_key(bucket: Bucket, era: Era, time_ms: int) -> bytes:
    """Key of a TICK row. The order of these keys is the order of the revisions in their rows."""
    return _ticks_key(bucket, era) + time_ms.to_bytes(_TIME_BYTES)


def _ticks_key(bucket: Bucket, era: Era) -> bytes:
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TICK) + era.revision.to_bytes(8)


def stored_present(rows: Reader, space: int) -> tuple[State, int]:
    """The state and the revision of a space, for queries. Commands must use their counters."""
    state, row = rows.get(STATE_KEY), rows.get(space_key(space))
    assert state is not None, "a store with buckets has a state"
    assert row is not None, "a bucket is in a space"
    return _decode_state(state), _decode_space(row).revision


def revision_at(rows: Reader, bucket: Bucket, point: Point, present: tuple[State, int] | None = None) -> int | Failed:
    """The revision whose state a point shows. A command passes the `present` state and revision from its counters.

    Refused: NoSuchSnapshot, OutsideHistory. Unavailable: TimeNotReached, until the log has an entry with a later date.
    """
    if not point.label and not point.revision:
        return _revision_at_time(rows, bucket, point.time_ms, *(present or stored_present(rows, bucket.space)))
    found = labeled(rows, bucket, point.label) if point.label else snapshot_at(rows, bucket, point.revision)
    return found if isinstance(found, Failed) else found.revision


def _revision_at_time(rows: Reader, bucket: Bucket, time_ms: int, state: State, revision: int) -> int | Failed:
    timeline = timeline_of(rows, bucket)
    oldest_ms = oldest_time(bucket, timeline, state)
    if oldest_ms is None:
        return refused("OutsideHistory", f"the bucket {bucket.name!r} keeps no history, so it has no state at a time")
    if time_ms < oldest_ms:
        return refused("OutsideHistory", f"the history of the bucket {bucket.name!r} begins at {date_text(oldest_ms)}")
    if time_ms >= state.date_ms:
        message = f"that time has not passed yet; the cluster's time is {date_text(state.date_ms)}"
        return Failed("unavailable", "TimeNotReached", message)
    found, is_certain = located(rows, bucket, timeline, time_ms, revision)
    if not is_certain:
        return refused("OutsideHistory", "the cluster's clock was wrong around that time; choose another time")
    return found


def oldest_time(bucket: Bucket, timeline: Timeline, state: State) -> int | None:
    """The earliest time that the history shows, or None if it is off."""
    if not timeline.eras:
        return None
    pinned = (point.time_ms for point in timeline.pins if not point.revision)
    return max(timeline.eras[0].since_ms, min([state.passed_ms - bucket.history_ms, *pinned]))


def located(rows: Reader, bucket: Bucket, timeline: Timeline, time_ms: int, revision: int) -> tuple[int, bool]:
    """The revision at a time in the history, and whether that is certain. It is not if the next change of the bucket
    got its date from a clock that was set back later. `revision` is the present one."""
    eras = timeline.eras
    place = sum(era.since_ms <= time_ms for era in eras) - 1
    tick = rows.first(tick_key(bucket, eras[place], time_ms + 1), successor(_ticks_key(bucket, eras[place])))
    if place == len(eras) - 1:
        return revision if tick is None else decode_tick(tick[1]), True
    following = eras[place + 1]
    if tick is None:
        return following.revision, False
    return decode_tick(tick[1]), int.from_bytes(tick[0][-_TIME_BYTES:]) <= following.since_ms


def first_tick(rows: Reader, bucket: Bucket) -> tuple[bytes, int] | None:
    """The key and the revision of a bucket's oldest TICK row."""
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.TICK)
    row = rows.first(start, successor(start))
    return None if row is None else (row[0], decode_tick(row[1]))


def is_due(rows: Reader, bucket: Bucket, timeline: Timeline, state: State, revision: int) -> bool:
    """Whether `TendSnapshots` has work in a bucket. `revision` is the present one."""
    if timeline.sweep is not None or timeline.is_set_back(state.date_ms):
        return True
    if any(one.is_due(state.date_ms) for one in timeline.schedules):
        return True
    if (tick := first_tick(rows, bucket)) is None:
        return False
    oldest_ms = oldest_time(bucket, timeline, state)
    return oldest_ms is None or tick[1] < located(rows, bucket, timeline, oldest_ms, revision)[0]


def date_of(time_ms: int) -> datetime:
    """A time as a date in UTC, at most in the year 9999."""
    return _EPOCH + timedelta(milliseconds=min(time_ms, _DATE_MS_MAX))


def date_text(time_ms: int) -> str:
    """A time in ISO 8601."""
    return date_of(time_ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")
