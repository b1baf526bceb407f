"""Finds out whether this machine's wall clock can be believed."""

import ctypes
import time

from cluster.linux import libc

EARLIEST_S = 1_577_836_800
"""The start of 2020. An earlier time comes from a clock that was never set."""

_TIME_ERROR, _TIMEX_BYTES_MAX = 5, 512


def is_wall_clock_synchronized() -> bool:
    """Return whether the kernel reports that a time daemon keeps the wall clock synchronized (adjtimex(2))."""
    return libc.adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES_MAX)) not in (-1, _TIME_ERROR)


def is_synchronized_time(wall_s: float) -> bool:
    """Return whether a time that was just read from the wall clock is synchronized.

    The clock is read again, because a time daemon may have corrected it in between.
    """
    return wall_s >= EARLIEST_S and is_wall_clock_synchronized() and abs(time.time() - wall_s) < 60
