"""Detects a daemon whose puts are far slower than those of others. Pure: the caller passes the time.

A put is compared with the fastest one of the same chunk, which had the same size and the same load: on a machine that
is busy all are slow, and none stands out. A daemon is slow after `SLOW_PUTS` slow puts in a row, each begun after the
one before had ended, so a single stall counts once however many puts it delays. The rules are cautious because each
chunk that passes over a daemon has a replica that the steward must move later.
"""

import math

MARGIN = 4.0
FLOOR_S = 0.25
"""A slow put takes `MARGIN` times as long as the fastest, and `FLOOR_S` longer (not measured)."""

SLOW_PUTS = 3
PASSED_OVER_S = 30.0
"""Then the daemon gets puts again, and one more slow put restarts this time."""


class SlowDetector:
    """The detector of one daemon."""

    def __init__(self) -> None:
        self._slow_puts = 0
        self._slow_at = -math.inf

    def note_put(self, now: float, took_s: float, fastest_s: float, *, complete: bool) -> None:
        """A put has ended. One that is not `complete` was cancelled, and would have taken longer."""
        if took_s < max(MARGIN * fastest_s, fastest_s + FLOOR_S):
            if complete:
                self._slow_puts = 0
        elif now - took_s >= self._slow_at:
            self._slow_puts += 1
            self._slow_at = now

    def is_slow(self, now: float) -> bool:
        """Whether other daemons should be preferred."""
        return self._slow_puts >= SLOW_PUTS and now < self._slow_at + PASSED_OVER_S
