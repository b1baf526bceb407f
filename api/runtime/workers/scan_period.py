"""Computes the interval between routine replica scans. The steward schedules scans by it, and the status displays it.
Does no I/O."""

import math

from cluster.limits import Timings
from metaraft.protocol.model import RepairProgress

PAUSE_HORIZONS_MIN = 4
"""The minimum pause between routine replica scans, in multiples of the setting `timings.horizon_s`. The search for
orphaned chunk files uses the same pause."""

PAUSE_PER_SCAN_DURATION = 19
"""The pause after a long replica scan, as a multiple of the scan's duration. With this value, scans run a twentieth of
the time."""

CHUNK_S_MAX = 0.02
"""The maximum scan time per chunk that counts towards the pause after a replica scan. It equals two seeks of a busy
disk.

A slower scan has mostly been waiting, which should not postpone the next scan.
"""


def routine_scan_pause_s(last: RepairProgress, timings: Timings, quick_pause_s: float = math.inf) -> float:
    """Return the seconds from the end of a replica scan to the next routine scan.

    `quick_pause_s` shortens the pause if the last scan was quick.
    """
    rest_s = PAUSE_PER_SCAN_DURATION * min(last.count_ms / 1000, last.chunks * CHUNK_S_MAX)
    return max(min(PAUSE_HORIZONS_MIN * timings.horizon_s, quick_pause_s), rest_s)
