"""Times in the bodies of responses: ISO 8601, UTC. Pure."""

import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache


def iso_time(time_ms: int) -> str:
    """A time in milliseconds since the epoch, such as `2026-01-31T12:00:00.000Z`."""
    second, ms = divmod(time_ms, 1000)
    return f"{_second(second)}.{ms:03d}Z"


def iso_second(time_ms: int) -> str:
    """The same rounded down to the second, as S3 shows times: clients compare those of a listing with Last-Modified
    (`aws s3 sync --exact-timestamps`)."""
    return f"{_second(time_ms // 1000)}.000Z"


@lru_cache(maxsize=1024)
def _second(second: int) -> str:
    """Cached, because the objects of a listing were often made within a few seconds."""
    at = time.gmtime(second)
    return f"{at.tm_year:04d}-{at.tm_mon:02d}-{at.tm_mday:02d}T{at.tm_hour:02d}:{at.tm_min:02d}:{at.tm_sec:02d}"


def parse_iso_ms(text: str) -> int | None:
    """A time in ISO 8601 (UTC unless it names a zone) in milliseconds since the epoch, None if it is invalid."""
    try:
        parsed = datetime.fromisoformat(text.strip())
    except ValueError:
        return None
    at = parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)
    return (at - _EPOCH) // timedelta(milliseconds=1)


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
