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
from metaraft.raft.core import CoreStatus, RaftCore
from metaraft.raft.membership import AddLearner, Change, ChangeAddress, PromoteLearner, RemoveSlot, ReplaceVoter
from metaraft.server.proposals import Reply, not_leader_error
from metaraft.storage.applier import ExecutedEntry

MAJORITY_CHECK_TIMEOUT_S = 2.0
"""How long to wait for the responses which prove that a majority will remain after a membership change. Heartbeats are
0.1 s apart."""

_TRANSFER_DESCRIPTION = "a leadership transfer"
_CHANGE_DESCRIPTIONS = {
    ReplaceVoter: "the replacement of",
    PromoteLearner: "the promotion of",
    AddLearner: "the addition of",
    RemoveSlot: "the removal of",
    ChangeAddress: "the address change of",
}


class _PendingChange(NamedTuple):
    change: Change
    reply: Reply
    sequence: int
    until: float


class MembershipChanges:
    """The requests for a membership change or a leadership transfer that this leader has not answered yet."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._pending: _PendingChange | None = None
        self._log_position: tuple[int, int] | None = None
        self._transfer: Reply | None = None
        self._now = 0.0

    @property
    def is_transferring_leadership(self) -> bool:
        """Whether a leadership transfer is in progress. No entries are proposed during a transfer."""
        return self._transfer is not None

    @property
    def has_pending_requests(self) -> bool:
        """Whether a request for a membership change or a leadership transfer is pending, in which case each Raft step
        must call `change_to_propose` and `record_raft_step_outcome`."""
        return self._pending is not None or self._transfer is not None

    @property
    def has_change_in_log(self) -> bool:
        """Whether a requested change has been appended to the log but not executed yet."""
        return self._log_position is not None

    def request_change(self, change: Change, reply: Reply, now: float) -> None:
        """Accept a request for a membership change, or refuse it through `reply`. This member must be the leader."""
        if self._pending is not None:
            error: TrilithError | None = _change_in_progress_error(
                _describe_change(change), _describe_change(self._pending.change)
            )
        else:
            error = self._check_change(change, now)
        if error is not None:
            reply.error(error)
        else:
            self._pending = _PendingChange(
                change, reply, self._core.last_append_sequence, now + MAJORITY_CHECK_TIMEOUT_S
            )

    def _check_change(self, change: Change, now: float) -> TrilithError | None:
        if self.is_transferring_leadership:
            return _change_in_progress_error(_describe_change(change), _TRANSFER_DESCRIPTION)
        return self._core.check_membership_change(change, now)

    def change_to_propose(self, now: float) -> Change | None:
        """Return the membership change to propose in the next step, or None. Call `record_raft_step_outcome` after that
        step."""
        self._now = now
        pending = self._pending
        if pending is None or self._log_position is not None:
            return None
        change = pending.change
        if self._core.majority_responded_after(change, pending.sequence):
            return change
        if now >= pending.until:
            message = (
                f"{_describe_change(change)} needs a majority of the members, but too few responded within "
                f"{MAJORITY_CHECK_TIMEOUT_S:.0f} s"
            )
            self._fail_pending_change(Unavailable("CostsQuorum", message))
        return None

    def request_leadership_transfer(self, slot: int, reply: Reply, now: float) -> None:
        """Start transferring leadership to the member in `slot`, or refuse through `reply`. This member must be the
        leader."""
        error = (
            self._core.transfer_leadership(slot, now)
            if not self.is_transferring_leadership
            else _change_in_progress_error(f"{_TRANSFER_DESCRIPTION} to member {slot}", _TRANSFER_DESCRIPTION)
        )
        if error is not None:
            reply.error(error)
        else:
            self._transfer = reply

    def record_raft_step_outcome(
        self, due: Change | None, position: tuple[int, int] | None, status: CoreStatus
    ) -> None:
        """Record the outcome of a Raft step, and answer the requests for membership changes or leadership transfers
        that it has decided.

        `position` is the (index, term) at which the `due` change was appended, or None if it was not appended.
        """
        if due is not None and position is not None:
            self._log_position = position
        elif self._pending is not None and self._log_position is None and status.state != "leader":
            self._fail_pending_change(not_leader_error(status.leader))
        elif due is not None:
            message = f"{_describe_change(due)} was not started: a conflicting change has just finished"
            self._fail_pending_change(self._check_change(due, self._now) or Unavailable("ChangeUnderWay", message))
        if self._log_position is not None and status.state != "leader" and self._log_position[0] > status.commit:
            self._fail_pending_change(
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

    def handle_executed_entry(self, done: ExecutedEntry) -> None:
        if self._log_position is None or self._log_position[0] != done.index or self._pending is None:
            return
        if self._log_position[1] != done.term:
            self._fail_pending_change(
                Unavailable("LeadershipLost", "a new leader discarded the membership change, so it did not happen")
            )
            return
        self._take_pending_reply().ok(b"")

    def _fail_pending_change(self, error: TrilithError) -> None:
        self._take_pending_reply().error(error)

    def _take_pending_reply(self) -> Reply:
        assert self._pending is not None, "there is no pending membership change to finish"
        reply = self._pending.reply
        self._pending = self._log_position = None
        return reply


def _change_in_progress_error(requested: str, other: str) -> Unavailable:
    return Unavailable("ChangeUnderWay", f"{requested} was not started: {other} is in progress")


def _describe_change(change: Change) -> str:
    return f"{_CHANGE_DESCRIPTIONS[type(change)]} member {change.slot}"
