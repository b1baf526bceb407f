"""State time: the clock that commands carry and the state machine uses. Pure; all clock readings are parameters.

* It advances with a monotonic clock, and approaches the wall clock by running at half to twice real speed. It never
  falls below the last state time in the log.
* It never stands still, however far ahead it is: leases, garbage collection and the repair of absent disks wait for it.
* The leader stamps each batch. A follower continues from the leader's last message by its own monotonic clock, so that
  a new leader continues where the old one was, even if nothing was committed for hours.
* Only a member without a leader since its start (the whole cluster was down) begins at its wall clock, if that is
  ahead.
* A monotonic clock stops while a machine sleeps (clock_gettime(2)), so the duration of the sleep is added.
"""

import ctypes
import math
import time
from collections.abc import Callable

from metaraft.protocol.clock import Reading

_SLEEP_S_MIN = 1.0
"""The two clocks are read one after the other: a smaller difference is no sleep."""

_ASK_KERNEL_S = 0.5
"""How often a leader checks whether its wall clock has become synchronized."""

_TIME_ERROR, _TIMEX_BYTES_MAX = 5, 512
_libc = ctypes.CDLL(None)


def asleep_s() -> float:
    """How long this machine has slept since it was booted."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)


def is_synchronized() -> bool:
    """Whether a time daemon keeps the wall clock right, as the kernel reports it (adjtimex(2))."""
    return _libc.adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES_MAX)) not in (-1, _TIME_ERROR)


class StateClock:
    """A member's estimate of state time. `now` is monotonic seconds, `wall_ms` milliseconds since the epoch."""

    def __init__(
        self, asleep: Callable[[], float] = lambda: 0.0, synchronized: Callable[[], bool] = lambda: False
    ) -> None:
        """`asleep` returns the seconds that the monotonic clock leaves out."""
        self._asleep = asleep
        self._synchronized = synchronized
        self._ask_kernel_at = -math.inf
        self._slept = 0.0
        self._at_us = 0  # state time as of _now; whole microseconds, because a rounding error could run back
        self._now = 0.0
        self._known = False
        self._read_ms: int | None = None  # monotonic time up to which the log may have counted

    def follow(self, state_time_ms: int, now: float) -> None:
        """Take over the leader's state time as it is, back or forward."""
        self._set(state_time_ms * 1000, now)

    def lead(self, floor_ms: int, now: float, wall_ms: int) -> None:
        """This member leads from now on; `floor_ms` is the last state time in its log."""
        at_us = self._at_us + self._elapsed_us(now) if self._known else wall_ms * 1000
        self._set(max(at_us, floor_ms * 1000), now)
        if self._read_ms is None:
            self.note_entries(now)

    def note_entries(self, now: float) -> None:
        """Entries of another leader have arrived. Their readings cover no later time."""
        self._read_ms = round(self._awake(now) * 1000)

    def read(self, now: float, wall_ms: int) -> Reading:
        """The leader's reading for its next entry (`metaraft.protocol.clock`)."""
        before_ms, self._read_ms = self._read_ms, round(self._awake(now) * 1000)
        ends_pause = False
        if now >= self._ask_kernel_at:
            ends_pause = self._synchronized()
            self._ask_kernel_at = math.inf if ends_pause else now + _ASK_KERNEL_S
        return Reading(wall_ms, 0 if before_ms is None else max(0, self._read_ms - before_ms), ends_pause)

    def stamp(self, now: float, wall_ms: int) -> int:
        """The leader's state time now, in milliseconds; never less than before."""
        before, self._now = self._now, self._awake(now)
        elapsed_us = max(0, round((self._now - before) * 1e6))
        at_us = self._at_us + elapsed_us
        behind_us = wall_ms * 1000 - at_us
        self._at_us, self._known = at_us + min(elapsed_us, max(-(elapsed_us // 2), behind_us)), True
        return self._at_us // 1000

    def extrapolate(self, now: float) -> int:
        """The last stamp plus the time since, as a client computes state time. Cheaper than a new stamp."""
        return self._at_us // 1000 + int((now + self._slept - self._now) * 1000)

    def estimate(self, now: float) -> int:
        """A follower's estimate of state time, in milliseconds; 0 before the first message of a leader."""
        return (self._at_us + self._elapsed_us(now)) // 1000 if self._known else 0

    def _elapsed_us(self, now: float) -> int:
        return max(0, round((self._awake(now) - self._now) * 1e6))

    def _awake(self, now: float) -> float:
        slept = self._asleep()
        if slept - self._slept >= _SLEEP_S_MIN:
            self._slept = slept
        return now + self._slept

    def _set(self, at_us: int, now: float) -> None:
        self._at_us, self._now, self._known = at_us, self._awake(now), True
