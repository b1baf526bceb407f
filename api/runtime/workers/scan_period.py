"""The period of the routine count of all replicas, which the steward keeps and the status shows. Pure."""

import math

from cluster.limits import Timings
from metaraft.protocol.model import RepairProgress

HORIZONS = 4
"""The shortest pause between routine counts, in multiples of `timings.horizon_s` (as for orphans)."""

REST = 19
"""The pause after a long count, as a multiple of its duration: counts take a twentieth of the time."""

CHUNK_S_MAX = 0.02
"""A count that takes longer for each chunk has mostly waited, which does not put off the next count (two seeks
of a busy disk)."""


def routine_pause_s(last: RepairProgress, timings: Timings, quick_pause_s: float = math.inf) -> float:
    """The time from the end of a count to the next routine count. `quick_pause_s` shortens it after a quick count."""
    rest_s = REST * min(last.count_ms / 1000, last.chunks * CHUNK_S_MAX)
    return max(min(HORIZONS * timings.horizon_s, quick_pause_s), rest_s)
