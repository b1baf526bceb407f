"""The clock that decides when retention ends and data expires. A wrong wall clock must not advance it. Does no I/O.

State time is unsuitable, because it follows the leader's wall clock even if that clock is wrong. So the metadata also
adds up the time that its leaders have measured with their monotonic clocks. This **counted** time never runs faster
than real time, and stands still while all members are down. The wall clock is trusted as long as it agrees with the
counted time. If the two differ, either the cluster was down or a clock is wrong, and only an operator can decide which
(`ConfirmClock`).

For expiry, but not for retention, a downtime of some days also counts if the leader's clock is synchronized afterwards.
"""

from typing import ClassVar

import msgspec

TOLERANCE_MS = 15 * 60_000
"""How far the wall clock may differ from the time counted by the leaders' monotonic clocks, and still be trusted. The
value covers elections and short restarts of all members, and equals the clock skew that S3 accepts between client and
server."""


PAUSE_MS_MAX = 10 * 86_400_000
"""The longest cluster downtime that counts as elapsed time for expiry without an operator's confirmation. Ten days
cover a working week and the weekends before and after it."""


class ClockReading(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The values of a leader's clocks at the moment it proposes a log entry.

    `elapsed_ms` is the monotonic time since the leader's previous reading, or since it last received an entry, so no
    two readings cover the same time. `ends_pause` marks the first reading of a synchronized clock since the leader's
    process started.
    """

    wall_ms: int
    elapsed_ms: int
    ends_pause: bool = False


class Clock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leader's wall clock and the time counted by monotonic clocks, as of the last log entry. `paused_ms` is
    cluster downtime, which counts toward lifecycle expiry but not toward Object Lock retention."""

    wall_ms: int
    counted_ms: int
    paused_ms: int = 0

    added: ClassVar = {"paused_ms": 4}

    def advanced_by(self, reading: ClockReading) -> "Clock":
        """Return the clock state after applying a log entry that carries this reading of the leader's clocks."""
        return Clock(reading.wall_ms, self.counted_ms + reading.elapsed_ms, self.paused_ms)

    def with_downtime_counted(self) -> "Clock":
        """Return the clock with the cluster's downtime recorded in `paused_ms`, unless that downtime is too long to
        count without an operator's confirmation. Call this once the wall clock is known to be synchronized."""
        if self.expiry_clock.unconfirmed_wall_offset_ms > PAUSE_MS_MAX:
            return self
        return Clock(self.wall_ms, self.counted_ms, max(0, self.unconfirmed_wall_offset_ms))

    @property
    def expiry_clock(self) -> "Clock":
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
        latest_ms = max(self.wall_ms, self.counted_ms)
        return latest_ms if abs(state_time_ms - latest_ms) > TOLERANCE_MS else state_time_ms
