"""Faults of PySyncObj 0.3.17 in elections and timing, each shown in the library as shipped and absent from the core.

Each scenario runs twice: the `unguarded` test shows the fault, the `guarded` one that the core does not have it.
`test_faults.py` lists all faults with their tests.
"""

import pytest

from cluster.limits import Timings
from metaraft.raft.messages import (
    AppendEntries,
    AppendResponse,
    PreVote,
    PreVoteResponse,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from tests.metaraft.raft.library_cluster import (
    CANDIDATE,
    FOLLOWER,
    ROUND_S,
    Cluster,
    GuardedCluster,
    drop,
    elect,
    node_of,
    settle,
    unguarded_cluster,
)
from tests.metaraft.raft.membership import cluster_with_leader

# ---- no pre-vote


def _member_receives_nothing(cluster: Cluster, deaf: int, duration_s: float) -> float:
    """One member receives no messages, and its own are delivered. Returns the share of time with exactly one leader
    among the others."""
    elect(cluster, 0, 1, 2)
    cluster.release_elections()
    drop(cluster, *range(3))
    with_leader = 0
    steps = round(duration_s / 0.02)
    for _ in range(steps):
        cluster.now += 0.02
        for slot in range(3):
            cluster.tick(slot)
        for pair in [pair for pair in cluster.queues if pair[1] == deaf]:
            cluster.queues[pair].clear()
        for sender, to in list(cluster.queues):
            cluster.deliver(sender, to)
        with_leader += [cluster.leads(slot) for slot in (0, 1)].count(True) == 1
    return with_leader / steps


def test_unguarded_member_that_receives_nothing_keeps_raising_the_term() -> None:
    with unguarded_cluster(3) as cluster:
        assert _member_receives_nothing(cluster, 2, 60.0) < 0.99
        assert cluster.term(0) > 20


@pytest.mark.slow
def test_guarded_member_that_receives_nothing_does_not_disrupt_the_leader() -> None:
    cluster = GuardedCluster(3)
    assert _member_receives_nothing(cluster, 2, 60.0) == 1.0
    assert [cluster.term(slot) for slot in range(3)] == [1, 1, 1]


# ---- a leader that sends but receives nothing


def _leader_receives_nothing(cluster: Cluster, duration_s: float) -> float:
    """The leader receives no messages, and its own are delivered. Returns the time until another member leads,
    `duration_s` at most."""
    elect(cluster, 0, 1, 2)
    cluster.release_elections()
    drop(cluster, *range(3))
    began = cluster.now
    while not (cluster.leads(1) or cluster.leads(2)) and cluster.now - began < duration_s:
        cluster.now += 0.02
        for slot in range(3):
            cluster.tick(slot)
        for sender, to in list(cluster.queues):
            if to == 0:
                cluster.queues[sender, to].clear()
            else:
                cluster.deliver(sender, to)
    return cluster.now - began


def test_unguarded_leader_that_receives_nothing_stays_leader() -> None:
    with unguarded_cluster(3) as cluster:
        assert _leader_receives_nothing(cluster, 25.0) >= 25.0


def test_guarded_leader_that_receives_nothing_steps_down_and_is_replaced_at_once() -> None:
    cluster = GuardedCluster(3)
    took = _leader_receives_nothing(cluster, 25.0)
    assert took <= Timings().leader_fallback_s + 0.2  # and no election timeout after that
    assert {cluster.term(slot) for slot in (1, 2)} == {2}


def test_guarded_leader_that_steps_down_hands_over_to_a_reachable_voter() -> None:
    cluster = cluster_with_leader()
    settle(cluster, 0, 1, 2)
    cluster.cores[0].peer_disconnected(1)  # it has the same log, and would be preferred
    cluster.now += Timings().leader_fallback_s + Timings().heartbeat_s
    ready = cluster.step(0)
    assert ready.status.state == "follower"
    assert [slot for slot, message in (*ready.appends, *ready.messages) if isinstance(message, TimeoutNow)] == [2]


def test_guarded_pre_vote_is_refused_while_there_is_a_leader_and_for_a_shorter_log() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 1)
    settle(cluster, 0, 1)  # 2 has only the no-op
    drop(cluster, 2)
    asked = PreVote(1, 1, 3, 1)

    def answer(slot: int, request: PreVote) -> PreVoteResponse:
        [(_, message)] = cluster.step(slot, inbox=((2, request),)).messages
        assert isinstance(message, PreVoteResponse)
        return message

    assert not answer(1, asked).granted  # there is a leader
    cluster.now += Timings().election_timeout_min_s
    assert answer(1, asked) == PreVoteResponse(1, 1, 1, True, "2.0")
    assert not answer(1, PreVote(1, 1, 2, 1)).granted  # shorter log
    assert not answer(1, PreVote(1, 1, 9, 0)).granted  # older term of the last entry
    assert answer(1, PreVote(0, 1, 3, 1)) == PreVoteResponse(1, 0, 1, False, "2.0")  # reports the newer term
    assert cluster.term(1) == 1
    assert cluster.journals[1].voted_for == 0


# ---- two leaders, and reads without a majority


def _partition_leader(cluster: Cluster) -> None:
    """0 leads and is partitioned; the others elect 1, which commits a value that 0 does not have."""
    elect(cluster, 0, 1, 2)
    drop(cluster, 0)
    elect(cluster, 1, 2)
    cluster.propose(1, 7)
    settle(cluster, 1, 2)
    assert cluster.acknowledged == [7]


def test_unguarded_partitioned_leader_stays_leader_and_reads_stale_data() -> None:
    with unguarded_cluster(3) as cluster:
        _partition_leader(cluster)
        settle(cluster, 0, rounds=round(25.0 / ROUND_S))
        assert cluster.leads(0)
        assert cluster.leads(1)
        assert cluster.values(0) == []  # a read would see this


def test_guarded_partitioned_leader_confirms_no_read_and_steps_down() -> None:
    cluster = cluster_with_leader()
    asked = cluster.step(0, reads=1)
    drop(cluster, 0)
    assert asked.read_round is not None
    assert asked.reads_confirmed == []
    began = cluster.now
    while cluster.leads(0):
        cluster.now += 0.01
        ready = cluster.step(0)
        assert ready.reads_confirmed == []
    assert cluster.now - began <= Timings().leader_fallback_s + Timings().heartbeat_s
    assert cluster.step(0, reads=1).read_round is None
    drop(cluster, 0)
    elect(cluster, 0, 1, 2)
    asked_again = cluster.step(0, reads=1).read_round
    settle(cluster, 0, 1, 2)
    assert asked_again not in (None, asked.read_round)  # the earlier round is lost, and never confirmed


def test_guarded_reads_need_responses_to_appends_sent_after_them() -> None:
    cluster = cluster_with_leader()
    drop(cluster, *range(3))
    cluster.propose(0, 1)
    cluster.deliver(0, 1)  # its response is in flight when the reads arrive
    first = cluster.step(0, reads=3)
    assert [type(message) for _, message in first.appends] == [AppendEntries, AppendEntries]
    later = cluster.step(0, reads=1)
    assert later.read_round == (first.read_round or 0) + 1
    assert later.appends == later.messages == []  # one round at a time
    settle(cluster, 0, rounds=0)
    stale = cluster.queues[1, 0].popleft()
    assert cluster.step(0, inbox=((1, stale),)).reads_confirmed == []
    cluster.deliver(0, 1)
    inbox = tuple((1, message) for message in cluster.queues[1, 0])
    confirmed = cluster.step(0, inbox=inbox)
    assert [(read.round, read.index) for read in confirmed.reads_confirmed] == [(first.read_round, 2)]
    assert [slot for slot, _ in confirmed.appends] == [1]  # the next round starts at once
    cluster.queues[1, 0].clear()
    cluster.deliver(0, 1)
    inbox = tuple((1, message) for message in cluster.queues[1, 0])
    confirmed = cluster.step(0, inbox=inbox)
    assert [(read.round, read.index) for read in confirmed.reads_confirmed] == [(later.read_round, 3)]


def test_guarded_new_leader_confirms_reads_only_after_committing_its_no_op() -> None:
    cluster = cluster_with_leader()
    drop(cluster, 0)
    cluster.now += 2.0
    cluster.campaign(1)
    cluster.deliver(1, 2)
    cluster.deliver(2, 1)  # pre-votes
    cluster.deliver(1, 2)
    cluster.deliver(2, 1)  # votes
    assert cluster.leads(1)
    asked = cluster.step(1, reads=1)
    heartbeat = AppendEntries(2, 10**6, 2, 2, 1)
    cluster.step(2, inbox=((1, heartbeat),))
    drop(cluster, 1)
    assert asked.read_round is not None
    assert asked.reads_confirmed == []
    assert cluster.step(1).reads_confirmed == []
    settled = [cluster.step(1).reads_confirmed]
    for _ in range(6):
        cluster.now += ROUND_S
        cluster.tick(1)
        cluster.deliver(1, 2)
        inbox = tuple((2, message) for message in cluster.queues[2, 1])
        cluster.queues[2, 1].clear()
        settled.append(cluster.step(1, inbox=inbox).reads_confirmed)
    [read] = [read for reads in settled for read in reads]
    assert (read.round, read.index) == (asked.read_round, 3)


# ---- votes are counted per message, from any sender (6)


def test_unguarded_candidate_counts_duplicate_and_unknown_votes() -> None:
    with unguarded_cluster(5) as cluster:
        cluster.campaign(0)
        vote = {"type": "response_vote", "term": 1}
        for _ in range(2):
            cluster.members[0].transport.receive(node_of(1), vote)
        assert cluster.leads(0)
        cluster.campaign(3)
        for name in (8, 9):
            cluster.members[3].transport.receive(node_of(name), {"type": "response_vote", "term": cluster.term(3)})
        assert cluster.leads(3)


def test_guarded_candidate_counts_each_member_once() -> None:
    cluster = GuardedCluster(5)
    cluster.campaign(0)
    granted = PreVoteResponse(0, 0, 1, True)
    cluster.step(0, inbox=((1, granted), (1, granted), (8, granted), (9, granted)))
    assert cluster.term(0) == 0
    cluster.step(0, inbox=((2, granted),))
    assert cluster.term(0) == 1
    vote = VoteResponse(1, True)
    cluster.step(0, inbox=((1, vote), (1, vote), (8, vote), (9, vote), (2, VoteResponse(1, False))))
    assert cluster.cores[0].status.state == "candidate"
    cluster.step(0, inbox=((2, vote),))
    assert cluster.leads(0)


# ---- missing responses (7)


def test_unguarded_member_ignores_repeated_and_stale_requests() -> None:
    with unguarded_cluster(3) as cluster:
        request = {"type": "request_vote", "term": 5, "last_log_index": 1, "last_log_term": 0}
        for _ in range(3):
            cluster.members[1].transport.receive(node_of(0), request)
        cluster.members[1].transport.receive(node_of(2), {**request, "term": 4})
        heartbeat = {"type": "append_entries", "term": 4, "commit_index": 1, "prevLogIdx": 1, "prevLogTerm": 0}
        cluster.members[1].transport.receive(node_of(2), heartbeat)
        assert len(cluster.queues[1, 0]) == 1
        assert not cluster.queues[1, 2]


def test_guarded_member_responds_to_each_request_with_the_newest_term() -> None:
    cluster = GuardedCluster(3)
    request = RequestVote(5, 1, 0)
    for _ in range(3):
        assert cluster.step(1, inbox=((0, request),)).messages == [(0, VoteResponse(5, True, "0.0"))]
    assert cluster.step(1, inbox=((2, request),)).messages == [(2, VoteResponse(5, False, "2.0"))]
    assert cluster.step(1, inbox=((2, RequestVote(4, 1, 0)),)).messages == [(2, VoteResponse(5, False, "2.0"))]
    stale = cluster.step(1, inbox=((2, AppendEntries(4, 77, 1, 1, 0)),)).messages
    assert stale == [(2, AppendResponse(5, 77, False, 0, 0, "2.0"))]
    cluster.step(2, inbox=((1, stale[0][1]),))
    assert cluster.term(2) == 5


def test_guarded_candidate_repeats_lost_requests() -> None:
    cluster = GuardedCluster(3)
    cluster.campaign(0)
    drop(cluster, 0)  # the first requests are lost
    cluster.now += Timings().heartbeat_s
    cluster.tick(0)
    cluster.deliver(0, 1)
    cluster.deliver(1, 0)
    drop(cluster, 0)
    cluster.now += Timings().heartbeat_s
    cluster.tick(0)
    assert cluster.queues[0, 1][-1] == RequestVote(1, 1, 0)
    cluster.deliver(0, 1)
    cluster.deliver(1, 0)
    assert cluster.leads(0)


# ---- a leader that steps down campaigns at once (17)


def test_unguarded_leader_that_steps_down_campaigns_at_once() -> None:
    with unguarded_cluster(3, leaderFallbackTimeout=2.0) as cluster:
        elect(cluster, 0, 1, 2)
        cluster.release_elections()
        cluster.now += 3.0
        cluster.tick(0)
        assert cluster.members[0]._SyncObj__raftState == FOLLOWER
        cluster.tick(0)
        assert cluster.members[0]._SyncObj__raftState == CANDIDATE
        assert cluster.term(0) == 2


def test_guarded_leader_that_steps_down_waits_and_starts_with_a_pre_vote() -> None:
    cluster = cluster_with_leader()
    cluster.release_elections()
    cluster.now += 3.0
    cluster.tick(0)
    assert cluster.cores[0].status.state == "follower"
    drop(cluster, 0)
    cluster.tick(0)
    assert not cluster.queues[0, 1]
    waits = cluster.cores[0].next_wakeup(cluster.now)
    assert Timings().election_timeout_min_s <= waits - cluster.now <= Timings().election_timeout_max_s
    cluster.now = waits
    cluster.tick(0)
    assert [type(message) for message in cluster.queues[0, 1]] == [PreVote]
    assert cluster.term(0) == 1


# ---- timers are checked before the inbox; everything is applied in one tick (20)


def test_unguarded_member_campaigns_before_reading_a_received_heartbeat() -> None:
    with unguarded_cluster(3) as cluster:
        elect(cluster, 0, 1, 2)
        drop(cluster, *range(3))
        cluster.release_elections()
        cluster.now += 5.0  # the process was paused
        cluster.tick(0)
        heartbeat = {"type": "append_entries", "term": 1, "commit_index": 2, "prevLogIdx": 2, "prevLogTerm": 1}
        cluster.arrived[1].append((0, heartbeat))
        cluster.tick(1)
        assert cluster.term(1) == 2


def test_guarded_member_processes_its_inbox_before_its_timers() -> None:
    cluster = cluster_with_leader()
    drop(cluster, *range(3))
    cluster.release_elections()
    cluster.now += 5.0
    ready = cluster.step(1, inbox=((0, AppendEntries(1, 10**6, 2, 2, 1)),))
    assert [type(message) for _, message in ready.messages] == [AppendResponse]
    assert cluster.cores[1].status.leader == 0


def _backlog(cluster: Cluster, entries: int) -> None:
    """0 leads and has entries that it can commit when it receives the responses of 1."""
    elect(cluster, 0, 1, 2)
    drop(cluster, *range(3))
    for value in range(entries):
        cluster.propose(0, value)
    settle(cluster, 0, rounds=1)
    cluster.deliver(0, 1)


def test_unguarded_member_applies_its_whole_backlog_in_one_tick() -> None:
    with unguarded_cluster(3, appendEntriesBatchSizeBytes=2**20) as cluster:
        _backlog(cluster, 5000)
        cluster.deliver(1, 0)
        cluster.tick(0)
        assert len(cluster.values(0)) == 5000


def test_guarded_member_commits_its_backlog_without_applying_it() -> None:
    cluster = GuardedCluster(3)
    _backlog(cluster, 5000)
    while cluster.queues[1, 0]:
        cluster.deliver(1, 0)
        cluster.deliver(0, 1)
    assert cluster.values(0) == list(range(5000))
    assert cluster.cores[0].next_wakeup(cluster.now) > cluster.now
