"""Maintains the history of a bucket: enables and disables it, records the time of each change, and expires its oldest
part. Does no I/O."""

from msgspec.structs import replace

from metaraft.protocol.bucket_snapshots import HISTORY_MS_MAX
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.bucket_snapshots import SetHistory
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Result, refused
from metaraft.rows.bucket_snapshots.timeline import (
    HistoryEra,
    Timeline,
    find_revision_at_time,
    oldest_history_time,
    read_bucket_timeline,
    time_index_key,
    timeline_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.state.counters import Counters

ERAS_MAX = 16
"""The maximum number of eras in a bucket's history. An era is a period in which the clock was not set back, so a new
era starts each time it is. Beyond this limit, the oldest part of the history is dropped."""


def set_history_period(counters: Counters, bucket: Bucket, command: SetHistory) -> Result:
    """Set the length of a bucket's history period, or disable the history.

    A newly enabled history starts now. Extending the period does not bring back times that have already expired.
    """
    if not 0 <= command.history_ms <= HISTORY_MS_MAX:
        return refused("InvalidArgument", f"a history lasts at most {HISTORY_MS_MAX // 86_400_000} days")
    if command.history_ms == bucket.history_ms:
        return Done(counters.revision(bucket.space))
    if not command.history_ms and any(not pin.revision for pin in read_bucket_timeline(counters.rows, bucket).pins):
        return refused("JobConflict", "a running job reads the history; wait for it or cancel it")
    revision, date_ms = counters.next_revision(bucket.space), counters.state.date_ms
    timeline = expire_history(counters, bucket, read_bucket_timeline(counters.rows, bucket))
    if not command.history_ms:
        timeline = replace(_advance_history_start(timeline, revision), eras=(), floor=0, latest_ms=0)
    elif not bucket.history_ms:
        timeline = replace(timeline, eras=(HistoryEra(revision, date_ms),), floor=revision, latest_ms=date_ms)
    put_history_timeline(counters, bucket, timeline)
    counters.put_bucket(replace(bucket, history_ms=command.history_ms))
    return Done(revision)


def record_change_time(counters: Counters, bucket: Bucket, revision: int) -> None:
    """Record when the change with this `revision` was made, so that the bucket's history can map times to revisions.
    The bucket must have its history enabled.

    If the clock has gone back slightly, the change gets the latest time recorded so far.
    """
    timeline = _start_era_if_clock_set_back(
        read_bucket_timeline(counters.rows, bucket), counters.state.date_ms, revision - 1
    )
    time_ms = max(timeline.latest_ms, counters.state.date_ms)
    key = time_index_key(bucket, timeline.eras[-1], time_ms)
    if counters.rows.get(key) is None:
        counters.rows.insert(key, encode_row(revision - 1))
        put_history_timeline(counters, bucket, replace(timeline, latest_ms=time_ms))


def expire_history(counters: Counters, bucket: Bucket, timeline: Timeline) -> Timeline:
    """Return the bucket's `Timeline` (the state of its history) without the part of the history that has expired.

    The current command must already have incremented the revision.
    """
    revision = counters.revision(bucket.space)
    timeline = _start_era_if_clock_set_back(timeline, counters.state.date_ms, revision)
    oldest_ms = oldest_history_time(bucket, timeline, counters.state)
    if oldest_ms is None:
        return timeline
    floor, _ = find_revision_at_time(counters.rows, bucket, timeline, oldest_ms, revision)
    first = [era for era in timeline.eras if era.since_ms <= oldest_ms][-1]
    eras = (HistoryEra(first.revision, oldest_ms), *(era for era in timeline.eras if era.since_ms > oldest_ms))
    return replace(_advance_history_start(timeline, floor), eras=eras, latest_ms=max(timeline.latest_ms, oldest_ms))


def _start_era_if_clock_set_back(timeline: Timeline, date_ms: int, revision: int) -> Timeline:
    """Return the timeline, with a new era (a period in which the clock only moves forward) starting after `revision` if
    the clock has been set back.

    A time that occurs in two eras then refers to the new era.
    """
    if not timeline.is_clock_set_back(date_ms):
        return timeline
    eras = (*(era for era in timeline.eras if era.since_ms < date_ms), HistoryEra(revision, date_ms))[-ERAS_MAX:]
    return replace(_advance_history_start(timeline, eras[0].revision), eras=eras, latest_ms=date_ms)


def _advance_history_start(timeline: Timeline, floor: int) -> Timeline:
    return replace(extend_revision_range_to_trim(timeline, timeline.floor, floor), floor=max(timeline.floor, floor))


def extend_revision_range_to_trim(timeline: Timeline, after: int, through: int) -> Timeline:
    """Return the timeline with the revisions (after, through] added to `sweep`, the range that the cleanup of preserved
    rows still has to examine. The cleanup then checks the versions that were overwritten or deleted in these revisions.
    """
    if after >= through:
        return timeline
    begun = timeline.sweep or (after, through)
    return replace(timeline, sweep=(min(begun[0], after), max(begun[1], through)))


def put_history_timeline(counters: Counters, bucket: Bucket, timeline: Timeline) -> None:
    """Write a bucket's `Timeline`, which is the state of its history and snapshot schedules. An empty timeline has no
    row."""
    if timeline != Timeline():
        counters.rows.put(timeline_key(bucket), encode_row(timeline))
    elif counters.rows.get(timeline_key(bucket)) is not None:
        counters.rows.delete(timeline_key(bucket))
