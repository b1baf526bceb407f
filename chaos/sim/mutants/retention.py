"""Mutants (planted bugs) of the rules by which members retain their log for lagging members, and avoid reading all of
their log at startup."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_absence import simulate_absent_member
from metaraft.journal.index import LogIndex
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import LeaderUpdate
from metaraft.raft.core import CoreStatus
from metaraft.server.health_reports import HealthReports
from metaraft.snapshot import fetch
from metaraft.snapshot.log_retention import LogRetention, LogRetentionLimits

_PAGE = "docs/internals/consensus.md"
_in_absence = partial(mutant, source=_PAGE, simulator=simulate_absent_member)


@_in_absence("keeps only the tail", LogRetention, "compaction_index")
def _(original: Any, self: LogRetention, journal: Journal, allowance: LogRetentionLimits, mirrored: int) -> Any:
    """no log is retained for an absent member"""
    return original(self, journal, allowance._replace(absent=allowance.tail), mirrored)


@_in_absence("new leader forgets the absent", LogRetention, "update_as_leader")
def _(original: Any, self: LogRetention, status: CoreStatus, *rest: Any) -> None:
    """a leader retains no log for a member that has not responded in the leader's term"""
    original(self, replace(status, match={slot: match or status.commit for slot, match in status.match.items()}), *rest)


@_in_absence("follower forgets the absent", LogRetention, "adopt_leader_retention")
def _(original: Any, self: LogRetention, note: LeaderUpdate, now: float) -> None:
    """only the leader retains the log for an absent member, and the followers do not"""
    original(self, replace(note, needed_from=note.commit), now)


@_in_absence("keeps a useless log", LogRetention, "update_as_leader")
def _(original: Any, self: LogRetention, *arguments: Any) -> None:
    """the log is retained for an absent member that needs a snapshot anyway"""
    original(self, *arguments)
    self.needed_from = 0


@_in_absence("holds no log", LogRetention, "retention_start_by_slot")
def _(*_: Any) -> dict[int, int]:
    """the log entries after a snapshot are dropped while the snapshot is being sent"""
    return {}


@_in_absence("holds the log without limit", LogRetention, "compaction_index")
def _(original: Any, self: LogRetention, journal: Journal, allowance: LogRetentionLimits, mirrored: int) -> Any:
    """the log is retained without limit, so a slow snapshot transfer fills the drives of the voters"""
    return original(self, journal, allowance._replace(most=journal.bytes), mirrored)


@_in_absence("installs a snapshot without its log", fetch, "require_log_after_snapshot")
def _(*_: Any) -> None:
    """a member installs a snapshot although the leader has dropped the log entries after it"""


@_in_absence("leader sends all snapshots", HealthReports, "snapshot_sources")
def _(*_: Any) -> tuple[int, ...]:
    """the leader sends every snapshot itself, and never delegates one to a follower"""
    return ()


@mutant("skims over a new term", LogIndex, "summarize_newest_segment", _PAGE)
def _(original: Any, self: LogIndex) -> Any:
    """at startup, a member assumes that all entries of a sealed journal segment have the term of its first entry"""
    return original(self)[:1]
