"""State time: the clock that commands carry and the state machine uses. `StateClock` gets all readings as parameters.

* State time advances with a monotonic clock, and approaches the wall clock by running at half to twice real speed. It
  never falls below the last state time in the log.
* More than half an hour from the wall clock, it runs at real speed. Otherwise one start with a wrong clock would double
  or halve all waits for years.
* It never stands still, however far ahead it is, because leases, garbage collection and the repair of absent disks wait
  for it.
* The leader stamps each batch. A follower extrapolates from the leader's last message with its own monotonic clock. So
  a new leader continues where the old one was, even if nothing was committed for hours.
* A member starts from its wall clock only if it has had no leader since it started (the entire cluster was down), and
  only if the wall clock is ahead.
* A monotonic clock stops while a machine is suspended (clock_gettime(2)), so the duration of the suspension is added.
"""

import math
import time
from collections.abc import Callable

from metaraft.protocol.clock import TOLERANCE_MS, ClockReading

_SUSPENSION_S_MIN = 1.0
"""The shortest machine suspension that is counted. Smaller differences arise just because the two clocks are read one
after the other."""

_SYNC_CHECK_INTERVAL_MS = 500
"""How often a leader checks whether its wall clock is synchronized. It is measured on that clock, so that a jump causes
a check."""


def suspended_time_s() -> float:
    """Return how many seconds this machine has spent suspended since it was booted."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)


class StateClock:
    """A member's estimate of state time, the cluster's clock that is stamped on commands.

    In all methods, `now` is monotonic time in seconds, and `wall_ms` is wall-clock time in milliseconds since the
    epoch.
    """

    def __init__(
        self,
        asleep: Callable[[], float] = lambda: 0.0,
        synchronized: Callable[[float], bool] = lambda _wall_s: False,
        is_trusted: bool = False,
    ) -> None:
        """Create the clock.

        * `asleep` returns the seconds of machine suspension, which the monotonic clock does not count.
        * `synchronized` returns whether a time of the wall clock is synchronized.
        * `is_trusted` is the setting `clock.trust_synchronized`.
        """
        self._asleep = asleep
        self._synchronized = synchronized
        self._is_trusted = is_trusted
        self._checked_ms = -math.inf
        self._is_synchronized = self._was_synchronized = False
        self._slept = 0.0
        # The cluster clock (state time) at `_now`; an integer, so that rounding errors cannot move it backwards.
        self._at_us = 0
        self._now = 0.0
        self._known = False
        self._read_ms: int | None = None  # monotonic time up to which log entries may already account for elapsed time

    def adopt_leader_time(self, state_time_ms: int, now: float) -> None:
        """Set this follower's cluster clock (state time) to the leader's value, even if that moves it backwards."""
        self._set_state_time(state_time_ms * 1000, now)

    def start_leading(self, floor_ms: int, now: float, wall_ms: int) -> None:
        """Start running the cluster clock (state time) as the leader. `floor_ms` is the last timestamp in the log, and
        the minimum to start from."""
        at_us = self._at_us + self._elapsed_us(now) if self._known else wall_ms * 1000
        self._set_state_time(max(at_us, floor_ms * 1000), now)
        if self._read_ms is None:
            self.record_leader_entries_arrival(now)

    def record_leader_entries_arrival(self, now: float) -> None:
        """Record that log entries from another leader have arrived. The clock readings in these entries cannot account
        for any time after `now`."""
        self._read_ms = round(self._monotonic_with_suspension(now) * 1000)

    def take_reading(self, now: float, wall_ms: int) -> ClockReading:
        """Return the clock reading that the leader attaches to its next log entry (`metaraft.protocol.clock`)."""
        before_ms, self._read_ms = self._read_ms, round(self._monotonic_with_suspension(now) * 1000)
        if abs(wall_ms - self._checked_ms) >= _SYNC_CHECK_INTERVAL_MS:
            self._checked_ms, self._is_synchronized = wall_ms, self._synchronized(wall_ms / 1000)
        ends_pause = self._is_synchronized and not self._was_synchronized
        self._was_synchronized |= ends_pause
        elapsed_ms = 0 if before_ms is None else max(0, self._read_ms - before_ms)
        return ClockReading(wall_ms, elapsed_ms, ends_pause, self._is_synchronized, self._is_trusted)

    def advance_state_time_ms(self, now: float, wall_ms: int) -> int:
        """Advance the leader's cluster clock (state time) to now and return it, in milliseconds. The result never
        decreases."""
        before, self._now = self._now, self._monotonic_with_suspension(now)
        elapsed_us = max(0, round((self._now - before) * 1e6))
        at_us = self._at_us + elapsed_us
        behind_us = wall_ms * 1000 - at_us
        if abs(behind_us) > 2000 * TOLERANCE_MS:
            behind_us = 0
        self._at_us, self._known = at_us + min(elapsed_us, max(-(elapsed_us // 2), behind_us)), True
        return self._at_us // 1000

    def extrapolate_state_time_ms(self, now: float) -> int:
        """Return the last result of `advance_state_time_ms` plus the time elapsed since, which is how clients compute
        the cluster clock (state time). Cheaper than `advance_state_time_ms`."""
        return self._at_us // 1000 + int((now + self._slept - self._now) * 1000)

    def estimate_state_time_ms(self, now: float) -> int:
        """Return a follower's estimate of the cluster clock (state time) in milliseconds, or 0 before the first message
        from a leader."""
        return (self._at_us + self._elapsed_us(now)) // 1000 if self._known else 0

    def _elapsed_us(self, now: float) -> int:
        return max(0, round((self._monotonic_with_suspension(now) - self._now) * 1e6))

    def _monotonic_with_suspension(self, now: float) -> float:
        slept = self._asleep()
        if slept - self._slept >= _SUSPENSION_S_MIN:
            self._slept = slept
        return now + self._slept

    def _set_state_time(self, at_us: int, now: float) -> None:
        self._at_us, self._now, self._known = at_us, self._monotonic_with_suspension(now), True
