"""Spreads the scrub of a disk evenly over its period. Does no I/O; the caller passes the time.

Replicas become due at a constant rate. Replicas for which the disk's budget had no time stay due, so the scrub catches
up when the load falls.
"""

MEASURED_AFTER_S = 600.0
"""The rate of a scrub is measured once the scrub has been behind schedule for this long."""


class ScrubPace:
    """Tracks how many replicas are due for verification, so that one scrub is spread evenly over its period."""

    def __init__(self, period_s: float, now: float) -> None:
        self._period_s = period_s
        self._wanted_per_s = 1 / period_s
        self._due = 0.0  # number of replicas due for verification; negative while the scrub is ahead of schedule
        self._now = self._on_time_at = now
        self._verified_since = 0

    def advance(self, now: float, replicas: int, missed_s: float = 0.0) -> None:
        """Advance the schedule to the time `now`, for a disk with this number of replicas. `missed_s` is additional
        time that `now` does not count, such as a downtime."""
        self._wanted_per_s = max(1, replicas) / self._period_s
        self._due = min(self._due + (now - self._now + missed_s) * self._wanted_per_s, replicas)
        self._now = now
        self.record_verified_replicas(0)

    def record_verified_replicas(self, count: int) -> None:
        """Record that `count` replicas were verified."""
        self._due -= count
        self._verified_since += count
        if self._due <= 0:
            self.reset_rate_measurement()

    def reset_rate_measurement(self) -> None:
        """Restart the measurement of the scrub's rate. Call this after a period in which the scrub had no work due,
        because that period says nothing about its speed."""
        self._on_time_at, self._verified_since = self._now, 0

    @property
    def seconds_behind_schedule(self) -> float:
        """How many seconds the scrub is behind schedule; negative if the next step is not due yet."""
        return self._due / self._wanted_per_s

    @property
    def on_time_until(self) -> float:
        """The time by which all due replicas have been verified."""
        return self._now - max(0.0, self.seconds_behind_schedule)

    @property
    def measured_rate_per_s(self) -> float | None:
        """Replicas verified per second while the scrub is behind schedule, or None if it keeps up."""
        late_for_s = self._now - self._on_time_at
        return None if late_for_s < MEASURED_AFTER_S else self._verified_since / late_for_s
