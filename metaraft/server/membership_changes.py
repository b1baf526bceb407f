"""Tracks the leader's pending membership change and leadership transfer, and answers their requests. Does no I/O.

* A change is appended to the log only if the majority that will have to commit it has responded since the request. An
  entry that cannot be committed would leave the cluster without a leader until the missing member is back.
* One change is in progress at a time, and it goes through the log like a batch of commands. The response is sent when
  its entry has been executed on this member. The response is `LeadershipLost` if another entry has replaced the change.
  The outcome is unknown if leadership ends before either is known.
* A leadership transfer is answered when this member has stopped being the leader, or when the transfer has timed out.
"""

from typing import NamedTuple

from cluster.errors import OutcomeUnknown, TrilithError, Unavailable
from metaraft.raft.core import Core, CoreStatus
from metaraft.raft.membership import AddLearner, Change, ChangeAddress, PromoteLearner, RemoveSlot, ReplaceVoter
from metaraft.server.proposals import Reply, not_leader
from metaraft.storage.applier import Executed

CONFIRM_S = 2.0
"""How long to wait for the responses which prove that a majority will remain after a membership change. Heartbeats are
0.1 s apart."""

_TRANSFER = "a leadership transfer"
_WORDS = {
    ReplaceVoter: "the replacement of",
    PromoteLearner: "the promotion of",
    AddLearner: "the addition of",
    RemoveSlot: "the removal of",
    ChangeAddress: "the address change of",
}


class _Pending(NamedTuple):
    change: Change
    reply: Reply
    sequence: int
    until: float


class MembershipChanges:
    """The requests for a membership change or a leadership transfer that this leader has not answered yet."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._pending: _Pending | None = None
        self._place: tuple[int, int] | None = None
        self._transfer: Reply | None = None
        self._now = 0.0

    @property
    def moving(self) -> bool:
        """Whether a leadership transfer is in progress. No entries are proposed during a transfer."""
        return self._transfer is not None

    @property
    def has_requests(self) -> bool:
        """Whether a request is pending, in which case each step must call `due` and `proposed`."""
        return self._pending is not None or self._transfer is not None

    @property
    def in_log(self) -> bool:
        """Whether a requested change has been appended to the log but not executed yet."""
        return self._place is not None

    def change(self, change: Change, reply: Reply, now: float) -> None:
        """Accept a request for a membership change, or refuse it through `reply`. This member must be the leader."""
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
        """Return the membership change to propose in the next step, or None. Call `proposed` after that step."""
        self._now = now
        pending = self._pending
        if pending is None or self._place is not None:
            return None
        change = pending.change
        if self._core.majority_responded_after(change, pending.sequence):
            return change
        if now >= pending.until:
            message = (
                f"{_words(change)} needs a majority of the members, but too few responded within {CONFIRM_S:.0f} s"
            )
            self._fail(Unavailable("CostsQuorum", message))
        return None

    def move(self, slot: int, reply: Reply, now: float) -> None:
        """Start transferring leadership to the member in `slot`, or refuse through `reply`. This member must be the
        leader."""
        error = (
            self._core.transfer_leadership(slot, now)
            if not self.moving
            else _under_way(f"{_TRANSFER} to member {slot}", _TRANSFER)
        )
        if error is not None:
            reply.error(error)
        else:
            self._transfer = reply

    def proposed(self, due: Change | None, place: tuple[int, int] | None, status: CoreStatus) -> None:
        """Record the outcome of a step, and answer the requests that it has decided.

        `place` is the (index, term) at which the `due` change was appended, or None if it was not appended.
        """
        if due is not None and place is not None:
            self._place = place
        elif self._pending is not None and self._place is None and status.state != "leader":
            self._fail(not_leader(status.leader))
        elif due is not None:
            message = f"{_words(due)} was not started: a conflicting change has just finished"
            self._fail(self._refusal(due, self._now) or Unavailable("ChangeUnderWay", message))
        if self._place is not None and status.state != "leader" and self._place[0] > status.commit:
            self._fail(
                OutcomeUnknown(
                    "LeadershipLost",
                    "the leader changed before the membership change was committed, so its outcome is unknown",
                )
            )
        if self._transfer is not None and status.transfer is None:
            moving, self._transfer = self._transfer, None
            if status.state == "leader":
                moving.error(
                    Unavailable(
                        "NotMoved", "the chosen member did not take over in time; this member is still the leader"
                    )
                )
            else:
                moving.ok(b"")

    def executed(self, done: Executed) -> None:
        if self._place is None or self._place[0] != done.index or self._pending is None:
            return
        if self._place[1] != done.term:
            self._fail(
                Unavailable("LeadershipLost", "a new leader discarded the membership change, so it did not happen")
            )
            return
        self._end().ok(b"")

    def _fail(self, error: TrilithError) -> None:
        self._end().error(error)

    def _end(self) -> Reply:
        assert self._pending is not None, "there is no pending membership change to finish"
        reply = self._pending.reply
        self._pending = self._place = None
        return reply


def _under_way(requested: str, other: str) -> Unavailable:
    return Unavailable("ChangeUnderWay", f"{requested} was not started: {other} is in progress")


def _words(change: Change) -> str:
    return f"{_WORDS[type(change)]} member {change.slot}"
