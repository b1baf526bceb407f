"""The header Retry-After (RFC 9110, 10.2.3)."""

import time
from email.utils import parsedate_to_datetime


def retry_after_s(text: str) -> float | None:
    """The wait that the header asks for, as a number of seconds or as a date. None for any other text."""
    if text.isascii() and text.isdigit():
        return float(text)
    try:
        return max(0.0, parsedate_to_datetime(text).timestamp() - time.time())
    except (ValueError, OverflowError):
        return None
