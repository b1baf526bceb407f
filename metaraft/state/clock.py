"""Advances the cluster's clock (`metaraft.protocol.clock`) by the reading in a log entry. Does no I/O.

The rules from feature level 7 on:

* A wall clock that is not synchronized changes no counted time. It only dates what is written.
* A synchronized clock adds a downtime of up to `PAUSE_MS_MAX` to the time for expiry, and takes back as much of a
  count that is ahead. The first synchronized clock of a cluster takes back any amount, because the count began at
  whatever the clock showed at the first start.
* Downtime counts for retention only if an operator has confirmed the time, or has chosen to trust a synchronized clock.
* The lead of a range of dates is never too high, so nothing appears older than it is.

From level 8 on, a wall clock that is behind the count takes back the time for retention, because the count may have
begun under a clock that was ahead. Only a clock that is not synchronized, after one that was, is not believed.
"""

from itertools import pairwise

from msgspec.structs import replace

from cluster.wall_clock import EARLIEST_S
from metaraft.protocol.clock import (
    DATE_RANGES_LEVEL,
    DATE_RANGES_MAX,
    LOWEST_CLOCK_LEVEL,
    PAUSE_MS_MAX,
    TOLERANCE_MS,
    Clock,
    ClockReading,
    DateRange,
)
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.steward import ConfirmClock
from metaraft.protocol.locks import DAY_MS
from metaraft.protocol.results import Result, refused
from metaraft.rows.schema import State
from metaraft.state.counters import Counters

_SAME_LEAD_MS = 60_000
"""Leads that differ by less than this, as after an election, belong to one range of dates."""


def advance_clock(state: State, reading: ClockReading) -> None:
    """Update `state.clock` for a log entry, whose state time is already in `state`."""
    before = state.clock or Clock(reading.wall_ms, min(state.state_time_ms, reading.wall_ms))
    clock = before.advanced_by(reading) if state.clock else before
    if state.level < DATE_RANGES_LEVEL:
        state.clock = clock.with_downtime_counted() if reading.ends_pause and state.level >= 4 else clock
        return
    if clock.ranges and not reading.ends_pause:
        current, ahead_ms = clock.ranges[-1], clock.wall_ms - clock.counted_ms - clock.paused_ms
        has_same_lead = abs(ahead_ms - current.lead_ms) <= (_SAME_LEAD_MS if current.lead_ms else TOLERANCE_MS)
        if has_same_lead and current.is_checked == reading.is_synchronized:
            state.clock = clock
            return
    clock = _end_current_range(clock, before.latest_ms)
    if reading.is_synchronized:
        clock = _correct_by_synchronized_clock(clock, reading, is_empty=not state.buckets)
    if state.level >= LOWEST_CLOCK_LEVEL and (reading.is_synchronized or not clock.was_checked):
        clock = _take_back_retention_time(clock)
    state.clock = _begin_range(clock, is_checked=reading.is_synchronized)


def confirm_clock(counters: Counters, space: int, command: ConfirmClock) -> Result:
    """Count all time up to the leader's wall clock as passed."""
    clock = counters.state.clock
    if clock is None or abs(clock.wall_ms - command.wall_ms) > TOLERANCE_MS:
        return refused("ClockChanged", "the leader's clock does not show the time that was confirmed; check all clocks")
    if clock.ranges:
        ended = _count_lead_as_downtime(_end_current_range(clock, clock.latest_ms), clock.lead_ms)
        counters.state.clock = _begin_range(_set_counts(ended, clock.wall_ms, clock.wall_ms), is_checked=False)
    else:
        counters.state.clock = Clock(clock.wall_ms, clock.wall_ms)
    return Done(counters.revision(space))


def _correct_by_synchronized_clock(clock: Clock, reading: ClockReading, *, is_empty: bool) -> Clock:
    """Move the counted times towards a synchronized wall clock, as far as it is believed."""
    checked = [one for one in clock.ranges if one.is_checked]
    uncounted_ms = max(0, checked[-1].lead_ms) if checked else 0  # earlier downtimes that were too long to count
    is_trusted = reading.is_trusted or (is_empty and not checked)
    if is_trusted or (reading.ends_pause and clock.lead_ms <= PAUSE_MS_MAX):
        clock = _count_lead_as_downtime(clock, min(uncounted_ms, clock.lead_ms))
    expiry_ms = clock.counted_ms + clock.paused_ms
    step_ms = clock.wall_ms - expiry_ms
    if not is_trusted and (checked or (step_ms > 0 and expiry_ms >= 1000 * EARLIEST_S)):
        if step_ms > PAUSE_MS_MAX:
            step_ms = max(0, step_ms - uncounted_ms)
        if abs(step_ms) > PAUSE_MS_MAX or (step_ms > 0 and not reading.ends_pause):
            step_ms = 0
    expiry_ms += step_ms
    clock = _set_counts(clock, expiry_ms if is_trusted else min(clock.counted_ms, expiry_ms), expiry_ms)

    def check(one: DateRange) -> DateRange:
        lead_ms = _zero_if_tolerated(one.lead_ms - step_ms)  # the dates may have been given after the downtime
        return replace(one, lead_ms=lead_ms, is_checked=True, error_ms=_zero_if_tolerated(lead_ms - clock.lead_ms))

    return replace(clock, ranges=tuple(one if one.is_checked else check(one) for one in clock.ranges))


def _take_back_retention_time(clock: Clock) -> Clock:
    """Lower the time for retention to a wall clock that is behind it. The time for expiry and the dates stay."""
    if clock.unconfirmed_wall_offset_ms >= 0 or clock.wall_ms < 1000 * EARLIEST_S:
        return clock
    return _set_counts(clock, clock.wall_ms, clock.counted_ms + clock.paused_ms)


def _count_lead_as_downtime(clock: Clock, lead_ms: int) -> Clock:
    """Advance the time for expiry by `lead_ms`, which has turned out to be downtime."""
    ranges = (
        replace(one, lead_ms=_zero_if_tolerated(max(one.error_ms, one.lead_ms - lead_ms))) for one in clock.ranges
    )
    return replace(clock, paused_ms=clock.paused_ms + lead_ms, ranges=tuple(ranges))


def _set_counts(clock: Clock, counted_ms: int, expiry_ms: int) -> Clock:
    return replace(clock, counted_ms=counted_ms, paused_ms=expiry_ms - counted_ms, set_ms=counted_ms - clock.running_ms)


def _zero_if_tolerated(lead_ms: int) -> int:
    return lead_ms if abs(lead_ms) > TOLERANCE_MS else 0


def _end_current_range(clock: Clock, last_ms: int) -> Clock:
    ended = (replace(one, last_ms=max(one.last_ms, last_ms)) for one in clock.ranges[-1:])
    return replace(clock, ranges=(*clock.ranges[:-1], *ended))


def _begin_range(clock: Clock, *, is_checked: bool) -> Clock:
    """Append the range of the current dates, and merge the ranges whose difference matters least."""
    ranges: list[DateRange] = []
    for one in (*clock.ranges, DateRange(clock.latest_ms, clock.latest_ms, clock.lead_ms, is_checked)):
        if ranges and ranges[-1].is_checked == one.is_checked and _distance_ms(ranges[-1], one) <= _SAME_LEAD_MS:
            ranges[-1] = _merge(ranges[-1], one)
        else:
            ranges.append(one)
    if len(ranges) > DATE_RANGES_MAX:
        now_ms = clock.counted_ms + clock.paused_ms
        # A merge delays expiry by the difference of the leads. That delay is weighed against the age of the data.
        _, at = min(
            (_distance_ms(one, other) * DAY_MS // (abs(now_ms - other.last_ms + other.lead_ms) + DAY_MS), at)
            for at, (one, other) in enumerate(pairwise(ranges[:-1]))
            if one.is_checked == ranges[at + 2].is_checked  # the last checked range has the uncounted downtime
        )
        ranges[at : at + 2] = [_merge(ranges[at], ranges[at + 1])]
    return replace(clock, ranges=tuple(ranges))


def _distance_ms(one: DateRange, other: DateRange) -> int:
    return max(abs(one.lead_ms - other.lead_ms), abs(one.error_ms - other.error_ms))


def _merge(one: DateRange, other: DateRange) -> DateRange:
    first_ms, last_ms = min(one.first_ms, other.first_ms), max(one.last_ms, other.last_ms)
    return DateRange(
        first_ms, last_ms, min(one.lead_ms, other.lead_ms), one.is_checked, min(one.error_ms, other.error_ms)
    )
