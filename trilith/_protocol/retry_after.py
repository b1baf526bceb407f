"""Parses the Retry-After header (RFC 9110, 10.2.3)."""

import time
from email.utils import parsedate_to_datetime


def retry_after_s(text: str) -> float | None:
    """Return the seconds to wait according to a Retry-After value, which is a number or a date. Return None for an
    invalid value."""
    if text.isascii() and text.isdigit():
        return float(text)
    try:
        return max(0.0, parsedate_to_datetime(text).timestamp() - time.time())
    except ValueError, OverflowError:
        return None
