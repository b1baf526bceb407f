"""Mutants of the rules for adding and removing members (`metaraft.raft.membership`)."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_voters import simulate
from metaraft.raft import core
from metaraft.raft.core import RaftCore
from metaraft.raft.elections import Elector
from metaraft.raft.engine import RaftEngine
from metaraft.raft.membership import Change, LeaderProgress, Membership
from metaraft.raft.messages import Message
from metaraft.server.membership_changes import MembershipChanges

_voter_mutant = partial(mutant, simulator=simulate)


@_voter_mutant("keeps the first majority", Elector, "_apply_membership", "Ongaro's dissertation, 4.1")
def _(original: Any, self: Elector) -> None:
    """a commit needs only the majority that applied when the process started"""
    first = getattr(self, "majority", None)
    original(self)
    self.majority = min(first or self.majority, self.majority)


@_voter_mutant("elects by the first members", Elector, "_apply_membership", "PySyncObj")
def _(original: Any, self: Elector) -> None:
    """PySyncObj counts votes against the membership that it started with"""
    first = self._SyncObj__otherNodes if hasattr(self, "majority") else None
    original(self)
    # With an empty node list, PySyncObj would read the journal, which Trilith's journal adapter does not allow.
    if first:
        self._SyncObj__otherNodes = first


@_voter_mutant("counts joining members", Elector, "_apply_membership", "Ongaro's dissertation, 4.2.1")
def _(original: Any, self: Elector) -> None:
    """the acknowledgements and votes of a member that is still joining are counted"""
    original(self)
    self._voters = dict(self.peers)


def _forget_change_when_appended(original: Any, self: MembershipChanges, *arguments: Any) -> None:
    original(self, *arguments)
    if self.has_change_in_log:
        self._take_pending_reply()


# The mutant must also remove the two checks that a membership change can be committed. With them, a leader that is cut
# off never appends a second change.
@_voter_mutant(
    "changes members twice at once",
    core,
    "check_membership_change_allowed",
    "Ongaro's dissertation, 4.1",
    (MembershipChanges, "record_raft_step_outcome", _forget_change_when_appended),
    (RaftCore, "majority_responded_after", lambda *_: True),
)
def _(original: Any, membership: Membership, change: Change, progress: LeaderProgress) -> Any:
    """a leader appends a membership change before the previous change is committed"""
    matches = dict.fromkeys(membership.assignments, progress.last_index)
    return original(membership, change, replace(progress, commit=progress.last_index, matches=matches))


@_voter_mutant("ignores unknown members", RaftEngine, "receive", "Ongaro's dissertation, 4.1")
def _(original: Any, self: RaftEngine, slot: int, incarnation: str, message: Message) -> None:
    """a member ignores messages from a member that its own log does not list yet"""
    if slot in self.membership.assignments:
        original(self, slot, incarnation, message)
