"""The clock that decides when retention ends and data expires. A wrong wall clock must not advance it. Does no I/O.

State time is unsuitable, because it follows the leader's wall clock even if that clock is wrong. So the metadata also
adds up the time that its leaders have measured with their monotonic clocks. This **counted** time never runs faster
than real time, and stands still while all members are down. The wall clock is trusted as long as it agrees with the
counted time. If the two differ, either the cluster was down or a clock is wrong, and only an operator can decide which
(`ConfirmClock`).

For expiry, but not for retention, a downtime of some days also counts if the leader's clock is synchronized afterwards.
`metaraft.state.clock` has these rules.

Dates follow the wall clock, so they may differ from the counted time. That difference must neither shorten a period,
nor delay a period that began later. So the clock remembers the difference for each `DateRange`, and a retention stores
its end in **running** time, which only monotonic clocks advance.
"""

from typing import ClassVar

import msgspec

from metaraft.protocol.locks import Retention

TOLERANCE_MS = 15 * 60_000
"""How far the wall clock may differ from the time counted by the leaders' monotonic clocks, and still be trusted. The
value covers elections and short restarts of all members, and equals the clock skew that S3 accepts between client and
server."""


PAUSE_MS_MAX = 10 * 86_400_000
"""The longest cluster downtime that counts as elapsed time for expiry without an operator's confirmation. Ten days
cover a working week and the weekends before and after it."""

LOWEST_CLOCK_LEVEL = 8
DATE_RANGES_LEVEL = 7
DATE_RANGES_MAX = 16
"""The most ranges of dates that the clock remembers. Beyond that it merges ranges, which only delays expiry."""


class ClockReading(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The values of a leader's clocks at the moment it proposes a log entry.

    `elapsed_ms` is the monotonic time since the leader's previous reading, or since it last received an entry, so no
    two readings cover the same time. `ends_pause` marks the first reading of a synchronized clock since the leader's
    process started. `is_trusted` is the leader's setting `clock.trust_synchronized`.
    """

    wall_ms: int
    elapsed_ms: int
    ends_pause: bool = False
    is_synchronized: bool = False
    is_trusted: bool = False


class DateRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Dates that were `lead_ms` ahead of the time for expiry when they were given to new data.

    The lead is positive after a downtime that was not counted, or under a clock that was ahead. It is negative if the
    dates turned out to be too early. `is_checked` is set once a synchronized clock has been read. `error_ms` is
    the part of the lead that this clock has shown to be an error; the rest is downtime.
    """

    first_ms: int
    last_ms: int
    lead_ms: int
    is_checked: bool
    error_ms: int = 0


class Clock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leader's wall clock and the time counted by monotonic clocks, as of the last log entry. `paused_ms` is
    cluster downtime, or time that a wall clock has disputed. It counts toward lifecycle expiry but not toward Object
    Lock retention.

    From level 7 on, `set_ms` is the total by which `counted_ms` was set forward, and `ranges` covers all dates given
    since, in the order in which they were given. The last range extends to the current date.
    """

    wall_ms: int
    counted_ms: int
    paused_ms: int = 0
    set_ms: int = 0
    ranges: tuple[DateRange, ...] = ()

    added: ClassVar = {"paused_ms": 4, "set_ms": DATE_RANGES_LEVEL, "ranges": DATE_RANGES_LEVEL}

    def advanced_by(self, reading: ClockReading) -> Clock:
        """Return the clock state after applying a log entry that carries this reading of the leader's clocks."""
        return Clock(reading.wall_ms, self.counted_ms + reading.elapsed_ms, self.paused_ms, self.set_ms, self.ranges)

    def after(self, elapsed_ms: int) -> Clock:
        """Return the clock as it will be when the cluster has run for `elapsed_ms` more."""
        return self.advanced_by(ClockReading(self.wall_ms + elapsed_ms, elapsed_ms))

    def with_downtime_counted(self) -> Clock:
        """Return the clock with the cluster's downtime recorded in `paused_ms`, unless that downtime is too long to
        count without an operator's confirmation. This is the rule for a synchronized clock at levels 4 to 6."""
        if self.expiry_clock.unconfirmed_wall_offset_ms > PAUSE_MS_MAX:
            return self
        return Clock(self.wall_ms, self.counted_ms, max(0, self.unconfirmed_wall_offset_ms))

    @property
    def expiry_clock(self) -> Clock:
        """The clock by which lifecycle rules expire objects and by which abandoned uploads expire. It includes the
        cluster's downtime."""
        return Clock(self.wall_ms, self.counted_ms + self.paused_ms)

    @property
    def unconfirmed_wall_offset_ms(self) -> int:
        """How far the wall clock is ahead of the time counted by the leaders' monotonic clocks, or behind it if
        negative; 0 within the tolerance."""
        ahead_ms = self.wall_ms - self.counted_ms
        return ahead_ms if abs(ahead_ms) > TOLERANCE_MS else 0

    @property
    def trusted_now_ms(self) -> int:
        """The latest time that has certainly passed. Retention dates are compared with this time."""
        return self.counted_ms if self.unconfirmed_wall_offset_ms > 0 else self.wall_ms

    @property
    def untrusted_clock_advice(self) -> str:
        """A message for the operator that explains why the wall clock is not trusted, and how to confirm it."""
        hours = abs(self.unconfirmed_wall_offset_ms) / 3_600_000
        late = f"{hours:.1f} hours" if hours < 48 else f"{hours / 24:,.0f} days"
        cause = (
            "the cluster was down, or its clock is ahead"
            if self.unconfirmed_wall_offset_ms > 0
            else "its clock was set back"
        )
        if self.ranges and self.unconfirmed_wall_offset_ms > 0:
            subject = "retention and expiry are" if self.lead_ms else "expiry is on time, and retention is"
            trust = "; to count all downtime automatically, set clock.trust_synchronized" * self.ranges[-1].is_checked
            return f"{subject} up to {late} late: {cause}{trust}; if the date is right, run: trilith clock --confirm"
        subject = "retention and expiry are"
        if self.paused_ms and self.unconfirmed_wall_offset_ms > 0:
            subject = (
                f"expiry is {'late' if self.expiry_clock.unconfirmed_wall_offset_ms > 0 else 'on time'}, "
                "and retention is"
            )
        return f"{subject} {late} late: {cause}; if the date is right, run: trilith clock --confirm"

    def earliest_now_ms(self, state_time_ms: int) -> int:
        """Return the current time according to whichever clock is furthest behind. Unlike `trusted_now_ms`, it never
        follows a jump of the wall clock, so it can measure ages that are shorter than the tolerance."""
        return min(self.wall_ms, self.counted_ms, self.write_timestamp_ms(state_time_ms))

    def write_timestamp_ms(self, state_time_ms: int) -> int:
        """Return the timestamp to store for data that is written now.

        This is the timestamp of the log entry (the state time), unless that is far from the later of two clocks: the
        wall clock (`wall_ms`) and the time counted by the leaders' monotonic clocks (`counted_ms`). Ages are counted
        from the stored timestamp, so it must not be too early, whichever clock turns out to be right. It also must not
        stay in the future after the wall clock is corrected.
        """
        latest_ms = max(self.wall_ms, self.counted_ms + (self.paused_ms if self.ranges else 0))
        return latest_ms if abs(state_time_ms - latest_ms) > TOLERANCE_MS else state_time_ms

    # ---- the age of what has a date

    @property
    def latest_ms(self) -> int:
        """The current date, to within the tolerance."""
        return max(self.wall_ms, self.counted_ms + self.paused_ms)

    @property
    def lead_ms(self) -> int:
        """How far the current date is ahead of the time for expiry."""
        return max(0, self.expiry_clock.unconfirmed_wall_offset_ms)

    def lead_of_date_ms(self, date_ms: int) -> int:
        """Return how far a stored date was ahead of the time for expiry. An age counts from the date minus this lead.

        If the clock has shown that date more than once, the result gives the lowest age.
        """
        leads = (one.lead_ms for one in self.ranges if one.first_ms - TOLERANCE_MS <= date_ms < self._end_ms(one))
        if (lead_ms := min(leads, default=0)) <= 0:
            return lead_ms
        # Within the tolerance, the time for expiry includes short downtimes, which may have preceded this date.
        return lead_ms - max(0, self.expiry_clock.trusted_now_ms - self.counted_ms - self.paused_ms)

    def dates_written_before(self, expiry_ms: int) -> tuple[int, int]:
        """Return two bounds for the dates of the data that was written before a time for expiry.

        All data with a date below the first bound was written before that time, and no data from the second bound on.
        """
        later = [expiry_ms + one.lead_ms for one in self.ranges if self._end_ms(one) - one.lead_ms > expiry_ms]
        ends = [min(self._end_ms(one), expiry_ms + one.lead_ms) for one in self.ranges]
        return min(later, default=expiry_ms), max([expiry_ms, *ends])

    def _end_ms(self, one: DateRange) -> int:
        return (max(one.last_ms, self.latest_ms) if one is self.ranges[-1] else one.last_ms) + TOLERANCE_MS + 1

    # ---- retention

    @property
    def running_ms(self) -> int:
        """The running time. Only its differences have a meaning."""
        return self.counted_ms - self.set_ms

    @property
    def was_checked(self) -> bool:
        """Whether a synchronized clock has ever been read."""
        return any(one.is_checked for one in self.ranges)

    @property
    def is_downtime_disputed(self) -> bool:
        """Whether `paused_ms` may include time that has never passed, and no synchronized clock gives the date."""
        if self.ranges and self.ranges[-1].is_checked:
            return False
        return not self.was_checked or self.expiry_clock.unconfirmed_wall_offset_ms < 0

    def begin_retention(self, retention: Retention, dated_ms: int = 0) -> Retention:
        """Return a retention that begins now, as it is stored. A default retention was computed from `dated_ms`.

        A date that a client has chosen does not say how long the period is. So that period counts from the wall clock
        only if this clock is synchronized.
        """
        mode, until_ms = retention.mode, retention.until_ms
        if not self.ranges:
            return Retention(mode, until_ms)
        is_checked = self.ranges[-1].is_checked
        began_ms = dated_ms or (self.wall_ms if is_checked else self.counted_ms + self.paused_ms)
        unchecked_ms = 0 if is_checked else dated_ms
        if began_ms <= self.counted_ms + TOLERANCE_MS and not unchecked_ms:
            return Retention(mode, until_ms)
        return Retention(mode, until_ms, self.running_ms + until_ms - began_ms, unchecked_ms)

    def has_retention_ended(self, retention: Retention) -> bool:
        """Return whether a stored retention has verifiably ended: its date has passed in counted time, or its date has
        passed on the wall clock and its entire period in running time."""
        if retention.until_ms > self.wall_ms:
            return False
        if retention.running_until_ms is not None and retention.running_until_ms <= self.running_ms:
            return True
        early_ms = max(0, -self.lead_of_date_ms(retention.dated_ms)) if retention.dated_ms else 0
        return retention.until_ms + early_ms <= self.trusted_now_ms
