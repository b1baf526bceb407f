"""Changes of the members or the leader: each request gets one response, with the true outcome."""

from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.raft.core import Ready
from metaraft.raft.membership import PromoteLearner, ReplaceVoter
from metaraft.raft.messages import AppendResponse
from metaraft.server.membership_changes import MAJORITY_CHECK_TIMEOUT_S, MembershipChanges
from metaraft.storage.applier import ExecutedEntry
from tests.metaraft.raft.library_cluster import GuardedCluster, elect
from tests.metaraft.server.replies import Kept


class Leader:
    """Slot 0 of three, which leads, and its pending requests."""

    def __init__(self) -> None:
        self.cluster = GuardedCluster(3)
        elect(self.cluster, 0, 1, 2)
        self.changes = MembershipChanges(self.cluster.cores[0])
        self._told = len(self.cluster.committed[0])

    def retire(self, slot: int = 2) -> Kept:
        """Request the replacement of a voter."""
        reply = Kept()
        self.changes.request_change(ReplaceVoter(slot, f"{slot}.1"), reply, self.cluster.now)
        return reply

    def move(self, slot: int) -> Kept:
        """Request another leader."""
        reply = Kept()
        self.changes.request_leadership_transfer(slot, reply, self.cluster.now)
        return reply

    def turn(self) -> Ready:
        """One step of the Ready loop."""
        due = self.changes.change_to_propose(self.cluster.now)
        ready = self.cluster.step(0, change=due)
        self.changes.record_raft_step_outcome(due, ready.changed, ready.status)
        self._execute()
        return ready

    def _execute(self) -> None:
        for entry in self.cluster.committed[0][self._told :]:
            self._told += 1
            self.changes.handle_executed_entry(ExecutedEntry(entry.index, entry.term, ()))

    def rounds(self, count: int, *others: int) -> None:
        """Steps, and the responses of the others."""
        for _ in range(count):
            self.cluster.now += 0.11
            self.turn()
            for other in others:
                self.cluster.deliver(0, other)
                answers = tuple((other, message) for message in self.cluster.queues[other, 0])
                self.cluster.queues[other, 0].clear()
                due = self.changes.change_to_propose(self.cluster.now)
                ready = self.cluster.step(0, inbox=answers, change=due)
                self.changes.record_raft_step_outcome(due, ready.changed, ready.status)
                self._execute()


def failure(reply: Kept) -> Unavailable | OutcomeUnknown:
    """Its refusal."""
    assert isinstance(reply.failure, Unavailable | OutcomeUnknown)
    return reply.failure


def test_a_change_is_answered_when_it_is_executed() -> None:
    leader = Leader()
    reply = leader.retire()
    assert leader.turn().changed is None  # no member has answered since
    assert reply.open
    leader.rounds(4, 1)
    assert reply.body == b""
    assert not leader.cluster.cores[0].status.membership.assignments[2].voter


def test_a_voter_is_not_replaced_while_the_remaining_ones_are_silent() -> None:
    leader = Leader()
    before = leader.cluster.journals[0].last_index
    reply = leader.retire()  # slot 1 answered a moment ago, and is down now
    leader.rounds(int(MAJORITY_CHECK_TIMEOUT_S / 0.11) + 1, 2)
    assert failure(reply).code == "CostsQuorum"
    assert leader.cluster.journals[0].last_index == before
    assert leader.cluster.leads(0)


def test_only_one_change_or_transfer_is_pending_at_a_time() -> None:
    leader = Leader()
    first, second = leader.retire(2), leader.retire(1)
    assert first.open
    assert failure(second).code == "ChangeUnderWay"
    replacement = "the replacement of member"
    assert str(second.failure) == f"{replacement} 1 was not started: {replacement} 2 is in progress"
    leader.rounds(4, 1)
    assert not first.open
    moved, again, retired = leader.move(1), leader.move(1), leader.retire(1)
    assert moved.open
    assert failure(again).code == "ChangeUnderWay"
    assert failure(retired).code == "ChangeUnderWay"
    assert str(retired.failure) == f"{replacement} 1 was not started: a leadership transfer is in progress"


def test_a_change_that_has_become_invalid_is_refused_with_the_reason() -> None:
    leader = Leader()
    reply = Kept()
    assignment = leader.cluster.cores[0].status.membership.assignments[2].incarnation
    leader.rounds(2, 1, 2)
    leader.rounds(10, 1)  # slot 2 has been silent since
    leader.changes.request_change(PromoteLearner(2, assignment), reply, leader.cluster.now)
    leader.rounds(2, 1)
    assert failure(reply).code == "NotCaughtUp"
    assert leader.cluster.leads(0)


def test_a_change_that_the_core_refused_for_a_reason_that_has_ended_can_be_retried() -> None:
    leader = Leader()
    reply = leader.retire()
    leader.rounds(1)
    leader.changes.record_raft_step_outcome(ReplaceVoter(2, "2.1"), None, leader.cluster.cores[0].status)
    assert failure(reply).code == "ChangeUnderWay"
    assert leader.retire().open


def _in_the_log(leader: Leader) -> tuple[Kept, tuple[int, int]]:
    """A replacement that only the leader has in its log."""
    reply = leader.retire()
    leader.cluster.now += 0.11
    leader.turn()
    leader.cluster.deliver(0, 1)
    leader.cluster.step(0, inbox=tuple((1, message) for message in leader.cluster.queues[1, 0]))
    leader.cluster.queues[1, 0].clear()
    place = leader.turn().changed
    assert place is not None
    assert reply.open
    return reply, place


def test_a_change_in_the_log_of_a_deposed_leader_may_have_happened() -> None:
    leader = Leader()
    reply, _ = _in_the_log(leader)
    leader.cluster.step(0, inbox=((1, AppendResponse(9, 1, False, 0)),))  # there is a newer term
    leader.turn()
    error = failure(reply)
    assert isinstance(error, OutcomeUnknown)
    assert error.code == "LeadershipLost"


def test_a_change_whose_place_in_the_log_was_taken_did_not_happen() -> None:
    leader = Leader()
    reply, (index, term) = _in_the_log(leader)
    leader.changes.handle_executed_entry(ExecutedEntry(index - 1, term, ()))
    assert reply.open
    leader.changes.handle_executed_entry(ExecutedEntry(index, term + 1, ()))
    assert isinstance(failure(reply), Unavailable)


def test_a_transfer_is_answered_when_another_member_leads() -> None:
    leader = Leader()
    cluster = leader.cluster
    reply = leader.move(2)
    assert leader.changes.is_transferring_leadership
    leader.turn()
    cluster.deliver(0, 2)
    asked = tuple((2, message) for message in cluster.queues[2, 0])
    ready = cluster.step(0, inbox=asked)
    leader.changes.record_raft_step_outcome(None, None, ready.status)
    assert reply.body == b""
    assert not leader.changes.is_transferring_leadership


def test_a_transfer_that_times_out_is_reported_as_failed() -> None:
    leader = Leader()
    reply = leader.move(2)
    leader.rounds(12, 1)
    assert failure(reply).code == "NotMoved"
    assert not leader.changes.is_transferring_leadership
    assert leader.cluster.leads(0)
