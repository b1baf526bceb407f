"""Mutants of the rules by which members keep their log for others, and skim it at a start."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_absence import simulate_absence
from metaraft.journal.index import LogIndex
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import LeaderNote
from metaraft.raft.core import CoreStatus
from metaraft.server.health_reports import HealthReports
from metaraft.snapshot import fetch
from metaraft.snapshot.log_retention import Allowance, LogRetention

_PAGE = "docs/internals/raft-snapshots.md"
_in_absence = partial(mutant, source=_PAGE, simulator=simulate_absence)


@_in_absence("keeps only the tail", LogRetention, "cut_below")
def _(original: Any, self: LogRetention, journal: Journal, allowance: Allowance, mirrored: int) -> Any:
    """no log is kept for an absent member"""
    return original(self, journal, allowance._replace(absent=allowance.tail), mirrored)


@_in_absence("new leader forgets the absent", LogRetention, "lead")
def _(original: Any, self: LogRetention, status: CoreStatus, *rest: Any) -> None:
    """a leader keeps no log for a member that has not responded in its term"""
    original(self, replace(status, match={slot: match or status.commit for slot, match in status.match.items()}), *rest)


@_in_absence("follower forgets the absent", LogRetention, "follow")
def _(original: Any, self: LogRetention, note: LeaderNote, now: float) -> None:
    """only the leader keeps the log for an absent member"""
    original(self, replace(note, needed_from=note.commit), now)


@_in_absence("keeps a useless log", LogRetention, "lead")
def _(original: Any, self: LogRetention, *arguments: Any) -> None:
    """the log is kept for an absent member that needs a snapshot anyway"""
    original(self, *arguments)
    self.needed_from = 0


@_in_absence("holds no log", LogRetention, "starts")
def _(*_: Any) -> dict[int, int]:
    """the entries after a snapshot are cut while it is sent"""
    return {}


@_in_absence("holds the log without limit", LogRetention, "cut_below")
def _(original: Any, self: LogRetention, journal: Journal, allowance: Allowance, mirrored: int) -> Any:
    """a slow snapshot fills the drives of the voters"""
    return original(self, journal, allowance._replace(most=journal.bytes), mirrored)


@_in_absence("installs a snapshot without its log", fetch, "require_log_after")
def _(*_: Any) -> None:
    """a member completes a snapshot although the leader has cut the entries after it"""


@_in_absence("leader sends all snapshots", HealthReports, "snapshot_sources")
def _(*_: Any) -> tuple[int, ...]:
    """no follower relieves the leader of a snapshot"""
    return ()


@mutant("skims over a new term", LogIndex, "summary", _PAGE)
def _(original: Any, self: LogIndex) -> Any:
    """a start takes all entries of a sealed segment to have the term of the first"""
    return original(self)[:1]
