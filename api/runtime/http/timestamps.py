"""Formats and parses the timestamps in response bodies, which use ISO 8601 in UTC. Does no I/O."""

import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache


def iso_time(time_ms: int) -> str:
    """Format Unix milliseconds in ISO 8601, such as `2026-01-31T12:00:00.000Z`."""
    second, ms = divmod(time_ms, 1000)
    return f"{_format_seconds(second)}.{ms:03d}Z"


def iso_time_in_seconds(time_ms: int) -> str:
    """Format Unix milliseconds in ISO 8601, rounded down to the second as in S3.

    Clients compare the times in a listing with Last-Modified, which has no milliseconds
    (`aws s3 sync --exact-timestamps`).
    """
    return f"{_format_seconds(time_ms // 1000)}.000Z"


@lru_cache(maxsize=1024)
def _format_seconds(second: int) -> str:
    """Format Unix seconds as a date and time. The result is cached, because the objects in a listing were often created
    within a few seconds."""
    at = time.gmtime(second)
    return f"{at.tm_year:04d}-{at.tm_mon:02d}-{at.tm_mday:02d}T{at.tm_hour:02d}:{at.tm_min:02d}:{at.tm_sec:02d}"


def parse_iso_ms(text: str) -> int | None:
    """Parse an ISO 8601 time, which is in UTC unless it specifies a time zone. Return Unix milliseconds, or None if the
    time is invalid."""
    try:
        parsed = datetime.fromisoformat(text.strip())
    except ValueError:
        return None
    at = parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)
    return (at - _EPOCH) // timedelta(milliseconds=1)


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
