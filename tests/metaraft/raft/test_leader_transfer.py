"""Leadership transfer (`trilith member move-leader`), and vote requests that are ignored while there is a leader."""

import pytest

from cluster.limits import Timings
from metaraft.raft.membership import ReplaceVoter
from metaraft.raft.messages import RequestVote, TimeoutNow, VoteResponse
from tests.metaraft.raft.library_cluster import drop, settle
from tests.metaraft.raft.membership import change, cluster_with_leader

# ---- vote requests while there is a leader


def test_vote_requests_are_ignored_while_there_is_a_leader() -> None:
    cluster = cluster_with_leader()
    settle(cluster, 0, 1, 2)
    request = RequestVote(9, 99, 9)
    assert cluster.step(1, inbox=((2, request),)).messages == []
    assert cluster.step(0, inbox=((2, request),)).messages == []  # the leader ignores it, too
    assert [cluster.term(slot) for slot in (0, 1)] == [1, 1]
    cluster.now += Timings().election_timeout_min_s
    assert cluster.step(1, inbox=((2, request),)).messages == [(2, VoteResponse(9, True, "2.0"))]


# ---- leadership transfer


def test_leadership_is_transferred_without_a_timeout() -> None:
    cluster = cluster_with_leader()
    began = cluster.now
    assert cluster.cores[0].transfer_leadership(2, cluster.now) is None
    ready = cluster.step(0, proposals=(b"7",))
    assert (ready.proposed, ready.status.transfer) == ([None], 2)
    assert (2, TimeoutNow(1)) in ready.appends
    for pair in ((0, 2), (2, 0), (2, 1), (0, 2), (1, 2)):
        cluster.deliver(*pair)
    assert cluster.leads(2)
    assert not cluster.leads(0)
    assert cluster.now == began  # no timer expired
    assert cluster.term(0) == 2


def test_leadership_is_transferred_only_to_a_member_with_the_whole_log() -> None:
    cluster = cluster_with_leader()
    drop(cluster, 0, 1, 2)
    cluster.propose(0, 7)
    drop(cluster, 0)
    assert cluster.cores[0].transfer_leadership(2, cluster.now) is None
    assert not any(isinstance(message, TimeoutNow) for _, message in cluster.step(0).appends)
    settle(cluster, 0, 1, 2)
    assert cluster.leads(2)
    assert cluster.values(2) == [7]


def test_a_leader_continues_after_a_failed_transfer() -> None:
    cluster = cluster_with_leader()
    assert cluster.cores[0].transfer_leadership(2, cluster.now) is None
    for _ in range(12):
        drop(cluster, 2)
        settle(cluster, 0, 1, rounds=1)
    assert cluster.cores[0].status.transfer is None
    cluster.propose(0, 7)
    settle(cluster, 0, 1)
    assert cluster.acknowledged == [7]


def test_a_transfer_to_a_learner_or_a_lagging_or_silent_member_is_refused() -> None:
    cluster = cluster_with_leader()
    now = cluster.now

    def code(slot: int) -> str:
        error = cluster.cores[0].transfer_leadership(slot, now)
        assert error is not None
        assert cluster.cores[0].status.transfer is None
        return error.code

    assert code(0) == "LeadsAlready"
    assert code(8) == "NoSuchSlot"
    for _ in range(12):
        drop(cluster, 2)
        settle(cluster, 0, 1, rounds=1)
    now = cluster.now
    assert code(2) == "NotCaughtUp"
    change(cluster, ReplaceVoter(2, "2.1"))
    assert code(2) == "NoVoter"


@pytest.mark.parametrize(("sender", "term"), [(2, 1), (0, 0), (0, 2)])
def test_only_the_leader_of_the_term_can_transfer_leadership(sender: int, term: int) -> None:
    cluster = cluster_with_leader()
    cluster.step(1, inbox=((sender, TimeoutNow(term)),))
    assert cluster.term(1) == 1
    assert cluster.cores[1].status.state == "follower"
