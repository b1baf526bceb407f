"""Estimates the liveness of a daemon from the times of its responses. Does no I/O; the caller passes the time.

| state | meaning |
|---|---|
| up | it responds |
| suspect | no response for `SUSPECT_S`: others are preferred |
| down | no response for `DOWN_S` |
| returned | it responds again after it was down; others are preferred until its probation period has passed |

The probation period doubles each time a daemon goes down again, so that a flapping daemon is not relied on. It is reset
once the daemon has been up for `PROBATION_RESET_S`.
"""

from typing import Literal

SUSPECT_S = 3.0
DOWN_S = 10.0
PROBATION_MIN_S = 5.0
PROBATION_MAX_S = 600.0
PROBATION_RESET_S = 3600.0
"""How long a daemon must stay up before its probation period (how long other daemons are preferred after it was down)
is reset. None of the detector's times is measured; they assume that a daemon is polled every second and restarts within
a few seconds."""

type Liveness = Literal["up", "suspect", "down", "returned"]


class FailureDetector:
    """Tracks the liveness of one daemon. The daemon initially counts as up."""

    def __init__(self, now: float) -> None:
        self.responded_at = now
        self._up_since = now
        self._probation_s = 0.0

    def record_response(self, now: float) -> None:
        """Record that the daemon responded at the time `now`."""
        if now - self.responded_at >= DOWN_S:
            if self.responded_at - self._up_since >= PROBATION_RESET_S:
                self._probation_s = 0.0
            self._probation_s = min(max(PROBATION_MIN_S, 2 * self._probation_s), PROBATION_MAX_S)
            self._up_since = now
        self.responded_at = now

    def state(self, now: float) -> Liveness:
        """Return the daemon's liveness at the time `now`."""
        silent_s = now - self.responded_at
        if silent_s >= DOWN_S:
            return "down"
        if silent_s >= SUSPECT_S:
            return "suspect"
        return "returned" if now - self._up_since < self._probation_s else "up"
