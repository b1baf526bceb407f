"""Detects a daemon whose puts are far slower than those of other daemons. Does no I/O; the caller passes the time.

A put is compared with the fastest put of the same chunk, which had the same size and the same load. So on a busy
machine, where all puts are slow, no daemon stands out. A daemon counts as slow after `SLOW_PUTS` consecutive slow puts,
each of which started after the previous one had ended. A single stall therefore counts once, however many puts it
delays. The rules are cautious because each chunk that skips a daemon gets a replica that the steward must move later.
"""

import math

SLOW_FACTOR = 4.0
SLOW_EXTRA_S_MIN = 0.25
"""A put is slow if it takes at least this much longer than the fastest put of the chunk, and also `SLOW_FACTOR` times
as long (not measured)."""

SLOW_PUTS = 3
AVOID_SLOW_DAEMON_S = 30.0
"""How long a slow daemon is avoided. Afterwards it receives puts again, and one more slow put restarts this period."""


class SlowDaemonDetector:
    """Detects whether one daemon's puts are consistently slow."""

    def __init__(self) -> None:
        self._slow_puts = 0
        self._slow_at = -math.inf

    def record_put(self, now: float, took_s: float, fastest_s: float, *, complete: bool) -> None:
        """Record the duration of a put. If `complete` is false, the put was cancelled and would have taken longer."""
        if took_s < max(SLOW_FACTOR * fastest_s, fastest_s + SLOW_EXTRA_S_MIN):
            if complete:
                self._slow_puts = 0
        elif now - took_s >= self._slow_at:
            self._slow_puts += 1
            self._slow_at = now

    def is_slow(self, now: float) -> bool:
        """Return whether the daemon currently counts as slow, so that puts should prefer other daemons."""
        return self._slow_puts >= SLOW_PUTS and now < self._slow_at + AVOID_SLOW_DAEMON_S
