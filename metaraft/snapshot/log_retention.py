"""Decides how much of its log a member retains for other members. Does no I/O.

* Entries that an absent or slow member lacks are retained up to `LogRetentionLimits.absent`, so that it can return
  without a snapshot. After a start or an election, a member does not know what the others lack, and retains the same
  amount.
* For a member that needs a snapshot anyway, only the tail of the log is retained, until that member responds.
* From then on there is a **hold** on the log: during the snapshot, and afterwards while the member's lag shrinks.
  Otherwise the member would immediately need another snapshot. A hold ends after `NO_PROGRESS_TIMEOUT_S` without
  progress.
* A member that fetches a snapshot in batches needs only the entries that follow the end of the transfer.
* No hold retains more than `LogRetentionLimits.most`. The snapshot then fails, so that no client request is refused
  because of it.
* The leader decides, and its followers retain the same entries, because one of them may be the next leader.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple, Self

from cluster.limits import GIB, MIB, Limits
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import LeaderUpdate
from metaraft.raft.core import CoreStatus
from metaraft.raft.membership import LAG_ENTRIES_MAX

NO_PROGRESS_TIMEOUT_S = 60.0
"""How long a snapshot and the log after it are kept for a member that makes no progress."""

TAIL_BYTES = 64 * MIB
"""The size of the newest part of the log that is always retained for a mirror or a lagging member, even on a full
drive."""

ABSENT_BYTES_MIN = GIB
"""The minimum size of the log that is retained for an absent member, even if the database is smaller. This is a few
million changes."""


class LogRetentionLimits(NamedTuple):
    """The limits, in bytes, on how much log is retained.

    `tail` applies to any member or mirror that lags, `absent` to a member that is down, and `most` to a member that is
    catching up from a snapshot.
    """

    tail: int
    absent: int
    most: int

    @classmethod
    def compute(cls, limits: Limits, *, log_bytes: int, database_bytes: int, free: int, total: int) -> Self:
        """Compute the limits for a drive with `free` of `total` bytes.

        Unless the operator has set a size, the log leaves half of the available space to the database and its backups.
        """
        # The log grows beyond the retention limits, because it is compacted only periodically and in entire segments.
        excess = 2 * limits.journal_segment_bytes
        low = max(limits.free_bytes_min, int(total * limits.free_percent_min / 100), limits.disk_reserve_bytes)
        available_bytes = max(TAIL_BYTES, log_bytes + free - low * 3 // 2 - excess)
        tail, size_max = limits.journal_tail_bytes, limits.log_bytes_max
        most = (
            max(available_bytes // 2, TAIL_BYTES, tail or 0)
            if size_max is None
            else max(size_max - excess, size_max // 2)
        )
        if tail is None:
            return cls(TAIL_BYTES, max(database_bytes, ABSENT_BYTES_MIN), min(most, available_bytes))
        return cls(tail, tail, min(most, available_bytes))


class _CatchUpRetention(NamedTuple):
    """A retention of the log for a member that is catching up from a snapshot: entries from `start` on are kept until
    the time `until`.

    `lag` is the member's smallest lag since it installed the snapshot.
    """

    start: int
    until: float
    lag: float = math.inf


class LogRetention:
    """Tracks which log entries this member must retain so that the other members can catch up."""

    def __init__(self) -> None:
        self.needed_from = 0
        """The lowest log index that is still needed by a member that can catch up without a snapshot."""
        self.safe_cut = 0
        """The index up to which all members have acknowledged the log."""
        self._holds: dict[int, _CatchUpRetention] = {}

    @property
    def retention_start_by_slot(self) -> dict[int, int]:
        """Return the index from which the log is retained for each member that is catching up from a snapshot, keyed by
        slot."""
        return {slot: hold.start for slot, hold in self._holds.items()}

    def compaction_index(self, journal: Journal, allowance: LogRetentionLimits, mirrored: int) -> int:
        """Return the index below which the log may be compacted. The member's mirror has the entries up to
        `mirrored`."""
        needed = max(self.safe_cut, self.needed_from)
        below = max(
            min(self.safe_cut, mirrored),
            min(needed, journal.compaction_index_keeping_bytes(allowance.tail)),
            journal.compaction_index_keeping_bytes(allowance.absent),
        )
        return max(
            min([below, *self.retention_start_by_slot.values()]), journal.compaction_index_keeping_bytes(allowance.most)
        )

    def adopt_leader_retention(self, leader_status: LeaderUpdate, now: float) -> None:
        """On a follower, adopt the leader's decisions about which entries to retain."""
        self.safe_cut, self.needed_from = max(self.safe_cut, leader_status.safe_cut), leader_status.needed_from
        self._holds = {
            slot: _CatchUpRetention(index, now + NO_PROGRESS_TIMEOUT_S)
            for slot, index in leader_status.retained.items()
        }

    def update_as_leader(self, status: CoreStatus, lags: Mapping[int, int], first_index: int, now: float) -> None:
        """On the leader, start, extend and end the retention of log entries for members that need a snapshot.

        The leader's log begins at `first_index`. `lags` has the number of entries that each responding member lacks, by
        slot.
        """
        self.safe_cut = max(self.safe_cut, status.safe_cut)
        matches = [match for slot, match in status.match.items() if slot not in status.needs_snapshot]
        self.needed_from = min([status.commit, *matches])
        for slot, hold in list(self._holds.items()):
            lag = lags.get(slot, math.inf)
            if LAG_ENTRIES_MAX < lag < hold.lag:
                self._holds[slot] = _CatchUpRetention(
                    max(hold.start, status.match[slot]), now + NO_PROGRESS_TIMEOUT_S, lag
                )
            elif lag <= LAG_ENTRIES_MAX or now >= hold.until:
                del self._holds[slot]
        for slot in sorted(lags.keys() & status.needs_snapshot):
            self._holds[slot] = _CatchUpRetention(first_index, now + NO_PROGRESS_TIMEOUT_S)
