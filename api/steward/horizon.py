"""Chooses the horizon: the revision below which garbage may be deleted. Does no I/O.

The horizon trails the newest revision by `timings.horizon_s` of state time, or, while a disk is nearly full, by
`timings.horizon_full_s`. The age of a revision is known only from samples. A sample is a state time and the newest
revision at about that time.

The shorter time applies only to revisions that were sampled after the disk became nearly full. Writers see the same
status of the disk, so they have all of the shorter time to renew the chunks that they stored earlier
(`api.core.data.pending_chunks`).
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Callable
from operator import itemgetter

from cluster.limits import Timings

ROUNDS_PER_HORIZON = 60
"""Number of garbage collection rounds per `timings.horizon_s`."""

ROUNDS_PER_HORIZON_NEARLY_FULL = 12
"""Number of garbage collection rounds and revision samples per `timings.horizon_full_s`, while a disk is nearly
full."""

PERIOD_S_MIN = 1.0
"""Shortest time between two rounds of garbage collection, however short the horizon is."""

type ChunksToKeep = Callable[[int], Awaitable[list[bytes]]]
"""Returns the id prefixes of the chunks that transfers need, and that a deletion under this horizon should skip."""


def nearly_full_horizon_s(timings: Timings) -> float:
    """Return the seconds by which the garbage collection horizon trails the newest revision while a disk is nearly
    full."""
    return min(timings.horizon_s, timings.horizon_full_s)


def round_period_s(timings: Timings, *, nearly_full: bool) -> float:
    """Return the seconds from the start of one round of garbage collection to the next.

    Revision samples are always taken at the shorter period of a nearly full disk.
    """
    period = timings.horizon_s / ROUNDS_PER_HORIZON
    return max(
        PERIOD_S_MIN,
        min(period, nearly_full_horizon_s(timings) / ROUNDS_PER_HORIZON_NEARLY_FULL) if nearly_full else period,
    )


class Horizon:
    """Computes the garbage collection horizon from timestamped samples of the newest revision."""

    def __init__(self, behind_ms: int, full_behind_ms: int | None = None) -> None:
        """Create a horizon that trails the newest revision by `behind_ms`, or by `full_behind_ms`, if given, while a
        disk is nearly full."""
        self._behind_ms = behind_ms
        self._full_behind_ms = behind_ms if full_behind_ms is None else full_behind_ms
        self._full_since_ms: int | None = None
        self._samples: deque[tuple[int, int]] = deque()

    @property
    def nearly_full(self) -> bool:
        """Whether a disk was nearly full at the last sample."""
        return self._full_since_ms is not None

    def add_revision_sample(self, state_time_ms: int, revision: int, *, nearly_full: bool = False) -> None:
        """Add a sample of the newest revision. Its time is only an estimate of the state machine's clock, so a time
        earlier than the last sample's is raised to match it."""
        if self._samples:
            state_time_ms = max(state_time_ms, self._samples[-1][0])
        if not nearly_full:
            self._full_since_ms = None
        elif self._full_since_ms is None:
            self._full_since_ms = state_time_ms
        self._samples.append((state_time_ms, revision))
        while len(self._samples) > 1 and self._samples[1][0] <= state_time_ms - self._behind_ms:
            self._samples.popleft()  # the next sample is already old enough to serve as the horizon

    def horizon_revision_at(self, state_time_ms: int) -> int:
        """Return the garbage collection horizon at a time: the newest sampled revision that is old enough, or 0 if
        there is none."""
        until_ms = state_time_ms - self._behind_ms
        if self._full_since_ms is not None and self._full_since_ms <= state_time_ms - self._full_behind_ms:
            until_ms = max(until_ms, state_time_ms - self._full_behind_ms)
        older = bisect_right(self._samples, until_ms, key=itemgetter(0))
        return self._samples[older - 1][1] if older else 0
