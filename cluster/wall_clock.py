"""Finds out whether this machine's wall clock can be believed."""

import ctypes
import time

from cluster.linux import libc

EARLIEST_S = 1_577_836_800
"""The start of 2020. An earlier time comes from a clock that was never set."""

_UNSYNCHRONIZED_ERROR_US = 16_000_000
"""The kernel's maximum error of a clock that was never set, or that no daemon has corrected for about nine hours."""


class _Timex(ctypes.Structure):
    """The start of struct timex, and space for its other fields."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("frequency", ctypes.c_long),
        ("error_max_us", ctypes.c_long),
        ("rest", ctypes.c_char * 480),
    )


def is_wall_clock_synchronized() -> bool:
    """Return whether the kernel reports that a time daemon keeps the wall clock synchronized (adjtimex(2)).

    Like `timedatectl`, this goes by the maximum error. The flag STA_UNSYNC stays set under chrony without `rtcsync`.
    """
    state = _Timex(error_max_us=_UNSYNCHRONIZED_ERROR_US)
    return bool(libc.adjtimex(ctypes.byref(state)) != -1 and state.error_max_us < _UNSYNCHRONIZED_ERROR_US)


def is_synchronized_time(wall_s: float) -> bool:
    """Return whether a time that was just read from the wall clock is synchronized.

    The clock is read again, because a time daemon may have corrected it in between.
    """
    return wall_s >= EARLIEST_S and is_wall_clock_synchronized() and abs(time.time() - wall_s) < 60
