"""Spreads the scrub of a disk over its period. Pure: the caller passes the time.

Replicas become due at an even rate. Those that the disk's budget had no time for stay due, so the scrub catches up
when the load falls. A restart forgets them.
"""

MEASURED_AFTER_S = 600.0
"""The rate of a scrub is measured once the scrub has been late for this long."""


class ScrubPace:
    """The pace of one scrub."""

    def __init__(self, period_s: float, now: float) -> None:
        self._period_s = period_s
        self._wanted_per_s = 1 / period_s
        self._due = 0.0  # the next step may begin unless this is negative
        self._now = self._on_time_at = now
        self._verified_since = 0

    def advance(self, now: float, replicas: int) -> None:
        """Time has passed on a disk with this number of replicas."""
        self._wanted_per_s = max(1, replicas) / self._period_s
        self._due = min(self._due + (now - self._now) * self._wanted_per_s, replicas)
        self._now = now
        self.note_verified(0)

    def note_verified(self, count: int) -> None:
        """A step has verified this number of replicas."""
        self._due -= count
        self._verified_since += count
        if self._due <= 0:
            self.note_postponed()

    def note_postponed(self) -> None:
        """The scrub has had no reason to work, so the time until now says nothing about its rate."""
        self._on_time_at, self._verified_since = self._now, 0

    @property
    def late_s(self) -> float:
        """How long the next step has been due; negative if it is not due yet."""
        return self._due / self._wanted_per_s

    @property
    def per_s(self) -> float | None:
        """Replicas that a late scrub verifies in a second; None while the scrub keeps its pace."""
        late_for_s = self._now - self._on_time_at
        return None if late_for_s < MEASURED_AFTER_S else self._verified_since / late_for_s
