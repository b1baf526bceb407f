"""Data types for object lock (S3 User Guide, 'Locking objects with Object Lock'). `metaraft.state.locks` has the rules.

Times are in milliseconds since the epoch (UTC).
"""

from datetime import UTC, datetime, timedelta
from typing import ClassVar, Literal

import msgspec

type RetentionMode = Literal["GOVERNANCE", "COMPLIANCE"]

DAY_MS = 86_400_000

RETENTION_DAYS_MAX = 36_500
RETENTION_YEARS_MAX = 100
"""The longest default retention that S3 allows, in years."""

RETAIN_UNTIL_MS_MAX = 253_402_300_799_999
"""The end of the year 9999, which is the last time that ISO 8601 can write with four digits."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Retention(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Protects a version from deletion until `until_ms`. A request with the bypass flag can override the mode
    GOVERNANCE, but nothing can override COMPLIANCE.

    The state machine sets the other fields if the counted time alone cannot decide when the retention ends
    (`metaraft.protocol.clock`). `running_until_ms` is the end in running time. `dated_ms` is the date from which a
    default retention was computed, if the clock was not synchronized.
    """

    mode: RetentionMode
    until_ms: int
    running_until_ms: int | None = None
    dated_ms: int = 0

    added: ClassVar = {"running_until_ms": 7, "dated_ms": 7}

    def __str__(self) -> str:
        until = _EPOCH + timedelta(milliseconds=self.until_ms)
        return f"{self.mode.lower()} retention until {until:%Y-%m-%dT%H:%M:%SZ}"


class Lock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The retention and the legal hold of a version. `hold` is None if no hold was ever set or lifted."""

    retention: Retention | None = None
    hold: bool | None = None


class DefaultRetention(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The retention that a bucket applies to new versions that specify none. Either `days` or `years` is 0."""

    mode: RetentionMode
    days: int = 0
    years: int = 0

    def invalid(self) -> str | None:
        """Return the reason why S3 does not allow this retention period, or None if it is valid."""
        if (0 < self.days <= RETENTION_DAYS_MAX and not self.years) or (
            0 < self.years <= RETENTION_YEARS_MAX and not self.days
        ):
            return None
        return f"a default retention has 1 to {RETENTION_DAYS_MAX} days, or 1 to {RETENTION_YEARS_MAX} years"

    def retention_starting_at_time(self, start_ms: int) -> Retention:
        """Return the retention of a version that is created at `start_ms`. Years are calendar years, so leap days
        count."""
        days = self.days
        if self.years:
            start = _EPOCH + timedelta(
                milliseconds=min(start_ms, RETAIN_UNTIL_MS_MAX - (RETENTION_YEARS_MAX + 1) * 366 * DAY_MS)
            )
            # Count from the first of the month, so that a period that starts on February 29 ends on March 1.
            month = start.replace(day=1)
            days = (month.replace(year=month.year + self.years) - month).days
        return Retention(self.mode, min(start_ms + days * DAY_MS, RETAIN_UNTIL_MS_MAX))


class BucketLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The lock configuration of a bucket that has object lock."""

    default: DefaultRetention | None = None
