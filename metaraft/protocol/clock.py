"""The time by which retention ends and data expires. A wrong wall clock must not advance it. Pure.

State time cannot serve, because it follows the leader's wall clock wherever that goes. So the metadata also adds up the
time that its leaders have measured with their monotonic clocks. That **counted** time never runs faster than real time,
and stands still while all members are down. The wall clock is believed as long as it agrees with the counted time. If
it does not, the cluster was down or a clock is wrong, and only an operator can tell which (`ConfirmClock`).

Expiry alone also counts a pause of some days, if the leader's clock is synchronized after it.
"""

from typing import ClassVar

import msgspec

TOLERANCE_MS = 15 * 60_000
"""How far the wall clock may differ from the counted time and still be believed. It covers elections and short restarts
of all members, and is the difference that S3 accepts between the clocks of client and server."""


PAUSE_MS_MAX = 10 * 86_400_000
"""The longest pause that counts for expiry without an operator (a week with both weekends)."""


class Reading(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a leader's clocks show when it proposes an entry. `elapsed_ms` is the monotonic time since its previous
    reading, or since it last received an entry, so no two readings cover the same time. `ends_pause` marks the first
    reading of a synchronized clock since the leader's process started."""

    wall_ms: int
    elapsed_ms: int
    ends_pause: bool = False


class Clock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leader's wall clock and the counted time, as of the last entry. `paused_ms` counts for expiry alone."""

    wall_ms: int
    counted_ms: int
    paused_ms: int = 0

    added: ClassVar = {"paused_ms": 4}

    def after(self, reading: Reading) -> "Clock":
        """The clock as of an entry with this reading."""
        return Clock(reading.wall_ms, self.counted_ms + reading.elapsed_ms, self.paused_ms)

    def after_pause(self) -> "Clock":
        """The clock once a synchronized wall clock has shown how long the cluster was down."""
        if self.for_expiry.unconfirmed_ms > PAUSE_MS_MAX:
            return self
        return Clock(self.wall_ms, self.counted_ms, max(0, self.unconfirmed_ms))

    @property
    def for_expiry(self) -> "Clock":
        """The clock of lifecycle rules and abandoned uploads."""
        return Clock(self.wall_ms, self.counted_ms + self.paused_ms)

    @property
    def unconfirmed_ms(self) -> int:
        """How far the wall clock is ahead of the counted time, or behind it if negative; 0 within the tolerance."""
        ahead_ms = self.wall_ms - self.counted_ms
        return ahead_ms if abs(ahead_ms) > TOLERANCE_MS else 0

    @property
    def passed_ms(self) -> int:
        """The latest time that has certainly come. Dates of retention are compared with this."""
        return self.counted_ms if self.unconfirmed_ms > 0 else self.wall_ms

    @property
    def advice(self) -> str:
        """What an operator must know and do, if some time is unconfirmed."""
        hours = abs(self.unconfirmed_ms) / 3_600_000
        late = f"{hours:.1f} hours" if hours < 48 else f"{hours / 24:,.0f} days"
        cause = "the cluster was down, or its clock is ahead" if self.unconfirmed_ms > 0 else "its clock was set back"
        subject = "retention and expiry are"
        if self.paused_ms and self.unconfirmed_ms > 0:
            subject = f"expiry is {'late' if self.for_expiry.unconfirmed_ms > 0 else 'on time'}, and retention is"
        return f"{subject} {late} late: {cause}; if the date is right, run: trilith clock --confirm"

    def earliest_ms(self, state_time_ms: int) -> int:
        """The time by the clock that is furthest behind. Unlike `passed_ms`, it follows no jump of the wall clock, so
        it can measure ages that are shorter than the tolerance."""
        return min(self.wall_ms, self.counted_ms, self.date_ms(state_time_ms))

    def date_ms(self, state_time_ms: int) -> int:
        """The date of what is written now.

        That is the state time, unless it is far from the later of the two clocks. Ages are counted from a date, so it
        must not be too early, whichever clock turns out to be right. And it must not stay in the future after the wall
        clock is corrected.
        """
        latest_ms = max(self.wall_ms, self.counted_ms)
        return latest_ms if abs(state_time_ms - latest_ms) > TOLERANCE_MS else state_time_ms
