"""Pending changes of the members and of the leader, at the leader: who requested them, and their outcome. No I/O.

* A change enters the log only if the majority that will have to commit it has answered since the request: an entry that
  cannot be committed would leave the cluster without a leader until the missing member is back.
* One change at a time, in the log like a batch of commands. The response is sent when its entry was executed here; it
  is `LeadershipLost` if another entry took its place, and outcome unknown if leadership ended before either is known.
* A transfer of leadership is answered when this member no longer leads, or when the transfer timed out.
"""

from typing import NamedTuple

from cluster.errors import OutcomeUnknown, TrilithError, Unavailable
from metaraft.raft.core import Core, CoreStatus
from metaraft.raft.membership import AddLearner, Change, ChangeAddress, PromoteLearner, RemoveSlot, ReplaceVoter
from metaraft.server.proposals import Reply, not_leader
from metaraft.storage.applier import Executed

CONFIRM_S = 2.0
"""Timeout for the answers which prove that a majority remains after a change; heartbeats are 0.1 s apart."""

_TRANSFER = "a transfer of leadership"
_WORDS = {
    ReplaceVoter: "the replacement of the voter",
    PromoteLearner: "the promotion of the learner",
    AddLearner: "the addition of a learner",
    RemoveSlot: "the removal of the member",
    ChangeAddress: "the change of the address",
}


class _Pending(NamedTuple):
    change: Change
    reply: Reply
    sequence: int
    until: float


class MembershipChanges:
    """The requests that this leader has not answered yet."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._pending: _Pending | None = None
        self._place: tuple[int, int] | None = None
        self._transfer: Reply | None = None
        self._now = 0.0

    @property
    def moving(self) -> bool:
        """Whether leadership is being transferred; nothing is proposed meanwhile."""
        return self._transfer is not None

    @property
    def has_requests(self) -> bool:
        """Whether a step must call `due` and `proposed`."""
        return self._pending is not None or self._transfer is not None

    @property
    def in_log(self) -> bool:
        """Whether a requested change is in the log and not executed."""
        return self._place is not None

    def change(self, change: Change, reply: Reply, now: float) -> None:
        """Request a change of members. This member leads."""
        if self._pending is not None:
            error: TrilithError | None = _under_way(_words(change), _words(self._pending.change))
        else:
            error = self._refusal(change, now)
        if error is not None:
            reply.error(error)
        else:
            self._pending = _Pending(change, reply, self._core.sequence, now + CONFIRM_S)

    def _refusal(self, change: Change, now: float) -> TrilithError | None:
        if self.moving:
            return _under_way(_words(change), _TRANSFER)
        return self._core.refusal(change, now)

    def due(self, now: float) -> Change | None:
        """The change to propose in the next step. `proposed` must follow."""
        self._now = now
        pending = self._pending
        if pending is None or self._place is not None:
            return None
        change = pending.change
        if self._core.majority_responded_after(change, pending.sequence):
            return change
        if now >= pending.until:
            message = f"the majority that {_words(change)} needs did not answer within {CONFIRM_S:.0f} s"
            self._fail(Unavailable("CostsQuorum", message))
        return None

    def move(self, slot: int, reply: Reply, now: float) -> None:
        """Transfer leadership to another slot. This member leads."""
        error = (
            self._core.transfer_leadership(slot, now)
            if not self.moving
            else _under_way(f"{_TRANSFER} to slot {slot}", _TRANSFER)
        )
        if error is not None:
            reply.error(error)
        else:
            self._transfer = reply

    def proposed(self, due: Change | None, place: tuple[int, int] | None, status: CoreStatus) -> None:
        """The outcome of the step: where the `due` change is in the log, and the core's status."""
        if due is not None and place is not None:
            self._place = place
        elif self._pending is not None and self._place is None and status.state != "leader":
            self._fail(not_leader(status.leader))
        elif due is not None:
            message = f"{_words(due)} was not started: a conflicting change has just ended"
            self._fail(self._refusal(due, self._now) or Unavailable("ChangeUnderWay", message))
        if self._place is not None and status.state != "leader" and self._place[0] > status.commit:
            self._fail(OutcomeUnknown("LeadershipLost", "leadership ended while the change was in the log"))
        if self._transfer is not None and status.transfer is None:
            moving, self._transfer = self._transfer, None
            if status.state == "leader":
                moving.error(Unavailable("NotMoved", "it did not take over in time; this member still leads"))
            else:
                moving.ok(b"")

    def executed(self, done: Executed) -> None:
        if self._place is None or self._place[0] != done.index or self._pending is None:
            return
        if self._place[1] != done.term:
            self._fail(Unavailable("LeadershipLost", "another entry took its place: the change did not happen"))
            return
        self._end().ok(b"")

    def _fail(self, error: TrilithError) -> None:
        self._end().error(error)

    def _end(self) -> Reply:
        assert self._pending is not None, "only a pending change ends"
        reply = self._pending.reply
        self._pending = self._place = None
        return reply


def _under_way(requested: str, other: str) -> Unavailable:
    return Unavailable("ChangeUnderWay", f"{requested} was not started: {other} is in progress")


def _words(change: Change) -> str:
    return f"{_WORDS[type(change)]} in slot {change.slot}"
