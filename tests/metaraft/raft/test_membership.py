"""Membership changes in the core: which votes count, from when, and what a leader refuses.

`test_simulated_cluster.py` tests the same under faults.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.raft.log import BrokenInvariant
from metaraft.raft.membership import (
    LAG_ENTRIES_MAX,
    MEMBERSHIP_CHANGE_PREFIX,
    RETIRED_INCARNATIONS_MAX,
    Change,
    Membership,
    PromoteLearner,
    ReplaceVoter,
    SlotAssignment,
    decode_membership_change,
    encode_membership_change,
)
from metaraft.raft.messages import AppendEntries, AppendResponse, PreVote, PreVoteResponse, RequestVote, VoteResponse
from tests.metaraft.raft.library_cluster import (
    ROUND_S,
    GuardedCluster,
    drop,
    elect,
    membership_of,
    new_core,
    settle,
)
from tests.metaraft.raft.membership import change, cluster_with_leader
from tests.metaraft.raft.memory_journal import MemoryJournal


def refused(cluster: GuardedCluster, what: Change, *, leader: int = 0) -> TrilithError:
    """Why a leader refuses a change. It must not append it, either."""
    error = cluster.cores[leader].check_membership_change(what, cluster.now)
    assert error is not None
    before = cluster.journals[leader].last_index
    assert cluster.step(leader, change=what).changed is None
    assert cluster.journals[leader].last_index == before
    return error


def start_successor(cluster: GuardedCluster, slot: int, incarnation: str) -> None:
    """Replace the slot's process by a new incarnation with an empty disk."""
    cluster.incarnations[slot] = incarnation
    cluster.journals[slot] = MemoryJournal()
    drop(cluster, slot)
    cluster.start(slot)


def replace(cluster: GuardedCluster, slot: int, incarnation: str, *others: int) -> None:
    """A complete replacement, with slot 0 as the leader and the others as followers."""
    change(cluster, ReplaceVoter(slot, incarnation))
    settle(cluster, 0, *others)
    start_successor(cluster, slot, incarnation)
    settle(cluster, 0, slot, *others)
    change(cluster, PromoteLearner(slot, incarnation))
    settle(cluster, 0, slot, *others)


# ---- voters and learners


def test_a_learner_neither_votes_nor_counts_for_the_commit_index() -> None:
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 1)
    start_successor(cluster, 2, "2.1")
    settle(cluster, 0, 2, rounds=3)  # without responses of voters a leader soon steps down
    cluster.propose(0, 7)
    settle(cluster, 0, 2, rounds=3)
    assert cluster.cores[0].status.match[2] == cluster.journals[0].last_index  # it has the whole log
    assert cluster.acknowledged == []  # and does not count
    cluster.now += 5.0
    cluster.campaign(0)
    settle(cluster, 0, 2)
    assert not cluster.leads(0)
    settle(cluster, 0, 1, 2)
    elect(cluster, 0, 1, 2)
    assert cluster.values(0) == [7]


def test_a_promoted_learner_votes_and_counts_for_the_commit_index() -> None:
    cluster = cluster_with_leader()
    replace(cluster, 2, "2.1", 1)
    cluster.propose(0, 7)
    settle(cluster, 0, 2)
    assert cluster.acknowledged == [7]
    elect(cluster, 2, 0)
    assert cluster.values(2) == [7]


def test_a_learner_never_campaigns() -> None:
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 1)
    start_successor(cluster, 2, "2.1")
    settle(cluster, 0, 1, 2)
    cluster.now += 60.0
    cluster.campaign(2)
    assert cluster.cores[2].status.state == "follower"
    assert not cluster.queues[2, 0]
    assert cluster.cores[2].next_wakeup(cluster.now) > cluster.now


def test_two_members_with_empty_disks_never_form_a_new_cluster() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 1)
    settle(cluster, 0, 1, 2)
    for slot in (1, 2):
        start_successor(cluster, slot, f"{slot}.1")
    for slot in (1, 2):
        for _ in range(20):
            cluster.now += 5.0
            cluster.campaign(slot)
            settle(cluster, 1, 2)
    for slot in (1, 2):
        assert cluster.term(slot) == 0
        assert cluster.journals[slot].voted_for is None
        assert cluster.journals[slot].last_index == 1


@pytest.mark.parametrize("term", [0, 1, 9])
def test_a_member_with_an_empty_disk_grants_no_vote(term: int) -> None:
    cluster = cluster_with_leader()
    start_successor(cluster, 2, "2.1")
    ready = cluster.step(2, inbox=((0, RequestVote(term, 99, term)), (1, RequestVote(term, 99, term, transfer=True))))
    assert ready.messages == []
    [(_, answer)] = cluster.step(2, inbox=((0, PreVote(term, 1, 99, term)),)).messages
    assert isinstance(answer, PreVoteResponse)
    assert not answer.granted
    assert cluster.journals[2].voted_for is None


def test_a_replaced_incarnation_no_longer_counts() -> None:
    cluster = cluster_with_leader()
    replace(cluster, 2, "2.1", 1)
    core = cluster.cores[0]
    cluster.propose(0, 7)
    sequence = core._member.sequence
    acknowledgement = AppendResponse(1, sequence, True, cluster.journals[0].last_index, 0, "0.0")
    for old in ("2.0", "unknown"):
        core.step(inbox=((2, old, acknowledgement),), proposals=(), reads=0, now=cluster.now)
        cluster.journals[0].sync()
        core.step(inbox=(), proposals=(), reads=0, now=cluster.now)
    assert core.status.commit < cluster.journals[0].last_index
    drop(cluster, 0, 1, 2)
    cluster.now += 5.0
    cluster.campaign(1)
    for old in ("2.0", "unknown"):
        granted = PreVoteResponse(1, 1, cluster.cores[1]._member._pre_vote_round, True, "1.0")
        cluster.cores[1].step(inbox=((2, old, granted),), proposals=(), reads=0, now=cluster.now)
    assert cluster.term(1) == 1
    # and its requests are ignored
    before = cluster.cores[1].status
    for message in (RequestVote(9, 99, 9), AppendEntries(9, 1, 2, 2, 1), PreVote(9, 1, 99, 9)):
        ready = cluster.cores[1].step(inbox=((2, "2.0", message),), proposals=(), reads=0, now=cluster.now)
        assert ready.messages == []
    assert cluster.cores[1].status == before


def test_a_vote_for_another_incarnation_of_the_slot_does_not_count() -> None:
    cluster = cluster_with_leader()
    replace(cluster, 2, "2.1", 1)
    drop(cluster, 0, 1, 2)
    cluster.now += 5.0
    cluster.campaign(2)
    number = cluster.cores[2]._member._pre_vote_round
    for requester, term in (("2.0", 1), ("2.1", 2)):
        answer = PreVoteResponse(1, 1, number, True, requester)
        cluster.cores[2].step(inbox=((0, "0.0", answer),), proposals=(), reads=0, now=cluster.now)
        cluster.journals[2].sync()
        assert cluster.term(2) == term
    vote = VoteResponse(2, True, "2.0")
    cluster.cores[2].step(inbox=((0, "0.0", vote),), proposals=(), reads=0, now=cluster.now)
    assert not cluster.leads(2)


def test_a_member_with_an_outdated_membership_votes_for_a_new_member_and_follows_it() -> None:
    """Slot 1 was paused while 2 was replaced; then 0 and 4 crash. The three that are left are a majority."""
    cluster = cluster_with_leader(5)
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 3, 4)
    start_successor(cluster, 2, "2.1")
    settle(cluster, 0, 2, 3, 4)
    change(cluster, PromoteLearner(2, "2.1"))
    settle(cluster, 0, 2, 3)
    assert cluster.cores[1].status.membership.assignments[2].incarnation == "2.0"
    elect(cluster, 2, 1, 3)
    assert cluster.cores[1].status.membership == cluster.cores[2].status.membership


def test_a_learner_that_does_not_know_of_its_promotion_votes() -> None:
    """The leader crashes when one of the two others has the entry that promotes the third: these two must be able to
    continue."""
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 1)
    start_successor(cluster, 2, "2.1")
    settle(cluster, 0, 1, 2)
    change(cluster, PromoteLearner(2, "2.1"))
    cluster.deliver(0, 1)
    drop(cluster, 0, 2)
    assert not cluster.cores[2].status.membership.assignments[2].voter
    elect(cluster, 1, 2)
    assert cluster.cores[2].status.membership.assignments[2].voter


# ---- changes are in force from append to truncation


def _lose_a_change(cluster: GuardedCluster) -> Membership:
    """0 appends a change that reaches no other member; the others elect 1. Returns the membership in force at 0."""
    drop(cluster, 0, 1, 2)
    change(cluster, ReplaceVoter(2, "2.1"))
    thought = cluster.cores[0].status.membership
    assert thought.assignments[2] == SlotAssignment("2.1", False, "", ("2.0",))
    drop(cluster, 0)
    elect(cluster, 1, 2)
    return thought


def test_an_uncommitted_change_is_rolled_back_by_the_next_leader() -> None:
    cluster = cluster_with_leader()
    thought = _lose_a_change(cluster)
    settle(cluster, 0, 1, 2)
    assert cluster.cores[0].status.membership == membership_of((0, 1, 2)) != thought
    drop(cluster, 0, 1, 2)
    elect(cluster, 0, 2)  # 2's old incarnation counts again
    cluster.propose(0, 7)
    settle(cluster, 0, 2)
    assert cluster.acknowledged == [7]


def test_a_member_follows_a_leader_that_its_uncommitted_change_had_replaced() -> None:
    cluster = cluster_with_leader()
    drop(cluster, 0, 1, 2)
    change(cluster, ReplaceVoter(2, "2.1"))  # it reaches no other member
    drop(cluster, 0)
    elect(cluster, 2, 1)
    settle(cluster, 0, 1, 2)
    assert cluster.log(0) == cluster.log(2)
    assert cluster.cores[0].status.membership == membership_of((0, 1, 2))


def test_a_change_in_the_log_is_in_force_after_a_restart() -> None:
    cluster = cluster_with_leader()
    thought = _lose_a_change(cluster)
    cluster.start(0)
    assert cluster.cores[0].status.membership == thought
    cluster.start(1)
    assert cluster.cores[1].status.membership == membership_of((0, 1, 2))


def test_a_change_survives_its_leader_if_a_majority_has_it() -> None:
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1", "tcp:127.0.0.1:7"))
    cluster.deliver(0, 1)
    drop(cluster, 0, 2)
    cluster.now += 5.0
    cluster.campaign(1)
    settle(cluster, 1, 2)  # the vote of 2's old incarnation does not count
    assert not cluster.leads(1)
    elect(cluster, 1, 0)
    assert cluster.cores[1].status.membership.assignments[2] == SlotAssignment(
        "2.1", False, "tcp:127.0.0.1:7", ("2.0",)
    )


def test_applied_changes_are_not_read_from_the_log_again() -> None:
    cluster = cluster_with_leader()
    replace(cluster, 2, "2.1", 1)
    known = cluster.cores[0].status.membership
    applied = cluster.journals[0].last_index
    cluster.journals[0].compact(applied)
    cluster.start(0, applied, known)
    assert cluster.cores[0].status.membership == known


# ---- refusals


def test_only_one_change_is_in_progress() -> None:
    cluster = cluster_with_leader(5)
    change(cluster, ReplaceVoter(4, "4.1"))
    error = refused(cluster, ReplaceVoter(3, "3.1"))
    assert isinstance(error, Unavailable)
    assert error.code == "ChangeUnderWay"
    settle(cluster, *range(5))
    change(cluster, ReplaceVoter(3, "3.1"))


def test_a_new_leader_refuses_changes_until_its_no_op_is_committed() -> None:
    cluster = cluster_with_leader()
    drop(cluster, 0)
    cluster.now += 2.0
    cluster.campaign(1)
    for _ in range(2):  # pre-votes, votes
        cluster.deliver(1, 2)
        cluster.deliver(2, 1)
    assert cluster.leads(1)
    assert refused(cluster, ReplaceVoter(0, "0.1"), leader=1).code == "ChangeUnderWay"
    settle(cluster, 1, 2)
    change(cluster, ReplaceVoter(0, "0.1"), leader=1)


def test_a_single_member_cannot_be_replaced() -> None:
    cluster = GuardedCluster(1)
    elect(cluster, 0)
    error = refused(cluster, ReplaceVoter(0, "0.1"))
    assert isinstance(error, Refused)
    assert error.code == "LastMember"


@pytest.mark.parametrize("size", [3, 5])
def test_a_replacement_that_would_lose_the_quorum_is_refused(size: int) -> None:
    cluster = cluster_with_leader(size)
    silent = range(size // 2 + 1, size)
    there = [slot for slot in range(1, size) if slot not in silent]
    for _ in range(20):
        settle(cluster, 0, *there, rounds=1)
        drop(cluster, *silent)
    error = refused(cluster, ReplaceVoter(there[0], "new"))
    assert isinstance(error, Unavailable)  # silent members may come back
    assert error.code == "CostsQuorum"
    change(cluster, ReplaceVoter(silent[0], "new"))  # a silent member may be replaced
    settle(cluster, 0, *there)
    assert refused(cluster, ReplaceVoter(there[0], "new")).code == "CostsQuorum"


def test_only_one_of_three_slots_can_be_without_a_voter() -> None:
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 1)
    error = refused(cluster, ReplaceVoter(1, "1.1"))
    assert isinstance(error, Refused)
    assert error.code == "CostsQuorum"
    assert "without slot 1" in error.message
    change(cluster, ReplaceVoter(2, "2.2"))  # the successor's disk was lost, too
    settle(cluster, 0, 1)
    assert cluster.cores[0].status.membership.assignments[2].retired == ("2.0", "2.1")


def test_a_leader_neither_replaces_itself_nor_reuses_an_incarnation() -> None:
    cluster = cluster_with_leader()
    assert refused(cluster, ReplaceVoter(0, "0.1")).code == "RetiresLeader"
    assert refused(cluster, ReplaceVoter(7, "7.1")).code == "NoSuchSlot"
    assert refused(cluster, ReplaceVoter(1, "1.0")).code == "UsedIncarnation"
    replace(cluster, 2, "2.1", 1)
    assert refused(cluster, ReplaceVoter(2, "2.0")).code == "UsedIncarnation"


def test_only_the_assigned_learner_is_promoted_and_only_without_lag() -> None:
    cluster = cluster_with_leader()
    change(cluster, ReplaceVoter(2, "2.1"))
    settle(cluster, 0, 1)
    assert refused(cluster, PromoteLearner(2, "2.9")).code == "NotSeated"
    assert refused(cluster, PromoteLearner(2, "2.1")).code == "NotCaughtUp"  # it does not respond
    start_successor(cluster, 2, "2.1")
    settle(cluster, 0, 1, 2)
    for value in range(LAG_ENTRIES_MAX + 1):
        cluster.propose(0, value)
    settle(cluster, 0, 1)
    assert refused(cluster, PromoteLearner(2, "2.1")).code == "NotCaughtUp"
    settle(cluster, 0, 1, 2)
    change(cluster, PromoteLearner(2, "2.1"))


def test_a_follower_proposes_no_change() -> None:
    cluster = cluster_with_leader()
    assert cluster.step(1, change=ReplaceVoter(2, "2.1")).changed is None
    assert cluster.journals[1].last_index == cluster.journals[0].last_index


# ---- encoding


def test_a_change_that_does_not_fit_changes_no_assignment() -> None:
    assignments = membership_of((0, 1, 2))
    for what in (PromoteLearner(1, "other"), ReplaceVoter(9, "new"), ReplaceVoter(1, "1.0"), PromoteLearner(9, "9.0")):
        assert assignments.with_change(what, 5) == Membership(assignments.assignments, 5)


def test_an_address_is_kept_and_the_list_of_replaced_incarnations_is_limited() -> None:
    assignments = membership_of((0, 1, 2))
    for number in range(1, 30):
        assignments = assignments.with_change(ReplaceVoter(1, f"1.{number}", "unix:x" if number == 1 else ""), number)
    assert assignments.assignments[1].address == "unix:x"
    assert assignments.assignments[1].retired == tuple(
        f"1.{number}" for number in range(29 - RETIRED_INCARNATIONS_MAX, 29)
    )


@given(
    st.one_of(
        st.builds(ReplaceVoter, st.integers(0, 9), st.text(), st.text()),
        st.builds(PromoteLearner, st.integers(0, 9), st.text()),
    )
)
def test_a_change_survives_encoding(what: Change) -> None:
    assert decode_membership_change(encode_membership_change(what)) == what
    assert encode_membership_change(what)[:1] == MEMBERSHIP_CHANGE_PREFIX


@given(st.binary(max_size=60))
def test_an_unknown_change_is_a_broken_invariant(data: bytes) -> None:
    try:
        change_made = decode_membership_change(MEMBERSHIP_CHANGE_PREFIX + data)
    except BrokenInvariant:
        return
    assert isinstance(change_made, ReplaceVoter | PromoteLearner)


def test_an_unassigned_incarnation_stays_a_follower() -> None:
    core = new_core(0, (0,), incarnation="0.9")
    for second in range(1, 10):
        assert core.step(inbox=(), proposals=(), reads=0, now=second * ROUND_S * 10).status.state == "follower"
