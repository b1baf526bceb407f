"""How much of its log a member must keep for other members that catch up by a snapshot. Pure.

A large snapshot takes many minutes, in which clients may write far more than the tail that a log keeps. Without those
entries the member would need the next snapshot at once, and never finish. So:

* The entries after a snapshot are kept while its member responds and still needs the snapshot.
* After the installation they are kept while the member's lag shrinks, until it has caught up.
* They are released after `KEEP_S` without either. So a member that is down or too slow does not fill the log.
* The leader decides, and its followers keep the same entries, because one of them may be the next leader.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import LAG_MAX

KEEP_S = 60.0
"""How long snapshot and log are kept for a member that makes no progress (chosen)."""


class _Hold(NamedTuple):
    """The log is kept from `start` on, until this time. `lag` is the member's smallest since the installation."""

    start: int
    until: float
    lag: float = math.inf


class LogRetention:
    """What one member keeps for the others."""

    def __init__(self) -> None:
        self._holds: dict[int, _Hold] = {}

    @property
    def starts(self) -> dict[int, int]:
        """For each slot that catches up, the index to keep the log from."""
        return {slot: hold.start for slot, hold in self._holds.items()}

    def limit(self, below: int) -> int:
        """The index to cut the log below, if that would otherwise be `below`."""
        return min([below, *self.starts.values()])

    def use(self, slot: int, index: int, now: float) -> None:
        """A slot requested a snapshot that ends at `index` or later."""
        self._holds[slot] = _Hold(index, now + KEEP_S)

    def follow(self, starts: Mapping[int, int], now: float) -> None:
        """Take over the leader's `starts`."""
        self._holds = {slot: _Hold(index, now + KEEP_S) for slot, index in starts.items()}

    def lead(self, status: CoreStatus, lags: Mapping[int, int], now: float) -> None:
        """Renew and release, as the leader. `lags` has the slots that respond, and how many entries each lacks."""
        for slot, hold in list(self._holds.items()):
            lag = lags.get(slot, math.inf)
            if slot in status.needs_snapshot and slot in lags:
                self.use(slot, hold.start, now)
            elif LAG_MAX < lag < hold.lag:
                self._holds[slot] = _Hold(max(hold.start, status.match[slot]), now + KEEP_S, lag)
            elif lag <= LAG_MAX or now >= hold.until:
                del self._holds[slot]
