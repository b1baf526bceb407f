"""How much of its log a member keeps for other members. No I/O.

* Entries that an absent or slow member lacks are kept up to `Allowance.absent`, so that it returns without a snapshot.
  A member that does not know what the others lack, after a start or an election, keeps as much.
* Nothing but the tail is kept for a member that needs a snapshot anyway, until that member responds.
* From then on the log is held: during the snapshot, and afterwards while the member's lag shrinks. Otherwise the member
  would need the next snapshot at once. A hold ends after `KEEP_S` without progress.
* No hold keeps more than `Allowance.most`. The snapshot fails then, and no client is refused for its sake.
* The leader decides, and its followers keep the same entries, because one of them may be the next leader.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple, Self

from cluster.limits import GIB, MIB, Limits
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import LeaderNote
from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import LAG_MAX

KEEP_S = 60.0
"""How long snapshot and log are kept for a member that makes no progress."""

TAIL_BYTES = 64 * MIB
"""The log that is kept for a mirror, and for members on even the fullest drive."""

ABSENT_BYTES_MIN = GIB
"""The log that is kept for an absent member although the database is smaller (some million changes)."""


class Allowance(NamedTuple):
    """Bytes of log to keep: the `tail` for whatever lags, more for an `absent` member, and the `most` for a hold."""

    tail: int
    absent: int
    most: int

    @classmethod
    def of(cls, limits: Limits, *, log_bytes: int, database_bytes: int, free: int, total: int) -> Self:
        """The allowance on a drive with `free` of `total` bytes. Unless the operator has set a size, the log leaves
        half of the room to the database and its backups."""
        excess = 2 * limits.journal_segment_bytes  # only whole segments are cut, and only from time to time
        low = max(limits.free_bytes_min, int(total * limits.free_percent_min / 100), limits.disk_reserve_bytes)
        room = max(TAIL_BYTES, log_bytes + free - low * 3 // 2 - excess)
        tail, size_max = limits.journal_tail_bytes, limits.log_bytes_max
        most = max(room // 2, TAIL_BYTES, tail or 0) if size_max is None else max(size_max - excess, size_max // 2)
        if tail is None:
            return cls(TAIL_BYTES, max(database_bytes, ABSENT_BYTES_MIN), min(most, room))
        return cls(tail, tail, min(most, room))


class _Hold(NamedTuple):
    """The log is kept from `start` on, until this time. `lag` is the member's smallest since the installation."""

    start: int
    until: float
    lag: float = math.inf


class LogRetention:
    """What one member keeps for the others."""

    def __init__(self) -> None:
        self.needed_from = 0
        """No member that can catch up by the log lacks an earlier entry."""
        self.safe_cut = 0
        """All members have acknowledged the entries up to this one."""
        self._holds: dict[int, _Hold] = {}

    @property
    def starts(self) -> dict[int, int]:
        """For each slot that catches up by a snapshot, the index to keep the log from."""
        return {slot: hold.start for slot, hold in self._holds.items()}

    def cut_below(self, journal: Journal, allowance: Allowance, mirrored: int) -> int:
        """The index from which others need this log. The member's mirror has the entries up to `mirrored`."""
        needed = max(self.safe_cut, self.needed_from)
        below = max(
            min(self.safe_cut, mirrored),
            min(needed, journal.tail_from(allowance.tail)),
            journal.tail_from(allowance.absent),
        )
        return max(min([below, *self.starts.values()]), journal.tail_from(allowance.most))

    def follow(self, note: LeaderNote, now: float) -> None:
        """Take over the leader's decisions."""
        self.safe_cut, self.needed_from = max(self.safe_cut, note.safe_cut), note.needed_from
        self._holds = {slot: _Hold(index, now + KEEP_S) for slot, index in note.retained.items()}

    def lead(self, status: CoreStatus, lags: Mapping[int, int], first_index: int, now: float) -> None:
        """Hold and release, as the leader whose log begins at `first_index`. `lags` has the slots that respond, and how
        many entries each lacks."""
        self.safe_cut = max(self.safe_cut, status.safe_cut)
        matches = [match for slot, match in status.match.items() if slot not in status.needs_snapshot]
        self.needed_from = min([status.commit, *matches])
        for slot, hold in list(self._holds.items()):
            lag = lags.get(slot, math.inf)
            if LAG_MAX < lag < hold.lag:
                self._holds[slot] = _Hold(max(hold.start, status.match[slot]), now + KEEP_S, lag)
            elif lag <= LAG_MAX or now >= hold.until:
                del self._holds[slot]
        for slot in sorted(lags.keys() & status.needs_snapshot):
            self._holds[slot] = _Hold(first_index, now + KEEP_S)
