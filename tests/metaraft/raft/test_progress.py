"""A leader's view of a follower: probing, pipelining, and lost messages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.limits import Limits, Timings
from metaraft.raft.core import Ready
from metaraft.raft.messages import AppendEntries, AppendResponse
from metaraft.raft.progress import INFLIGHT_APPENDS_MAX, INFLIGHT_BYTES_MAX, OPEN_APPENDS_MAX, FollowerProgress
from tests.metaraft.raft.journals import journal_of
from tests.metaraft.raft.library_cluster import GuardedCluster, drop, elect, settle

LEADER = journal_of([0, 1, 1, 1, 2, 2, 2, 3, 3])


def peer_at(next_index: int) -> FollowerProgress:
    """A follower after an election, with this next index."""
    peer = FollowerProgress(1)
    peer.reset(next_index - 1)
    return peer


def replicating(match: int) -> FollowerProgress:
    """A follower known to match up to an index."""
    peer = peer_at(match + 1)
    peer.record_sent_append(1, match, match, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 1, True, match), LEADER, 0.0)
    assert not peer.probing
    return peer


def test_a_probing_leader_sends_one_append_at_a_time() -> None:
    peer = peer_at(9)
    assert peer.can_send_entries()
    peer.record_sent_append(1, 8, 9, 10, 0.0)
    assert not peer.can_send_entries()
    peer.record_sent_append(2, 8, 8, 0, 0.0)  # a heartbeat
    assert peer.handle_response(AppendResponse(3, 1, True, 9), LEADER, 0.0)
    assert (peer.match, peer.next, peer.probing) == (9, 10, False)
    assert peer.confirmed == 1


def test_a_rejected_probe_continues_at_the_hint() -> None:
    peer = peer_at(10)
    peer.record_sent_append(1, 9, 9, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 1, False, 5, 1), LEADER, 0.0)
    assert (peer.next, peer.probing, peer.send_now) == (5, True, True)  # entry 4 is the last of term 1
    peer.record_sent_append(2, 4, 9, 100, 0.0)
    assert peer.handle_response(AppendResponse(3, 2, True, 9), LEADER, 0.0)
    assert peer.match == 9


def test_the_first_conflict_closes_all_pipelined_appends() -> None:
    peer = replicating(3)
    for number, last in enumerate((5, 7, 9), 2):
        peer.record_sent_append(number, last - 2, last, 10, 0.0)
    assert peer.handle_response(AppendResponse(3, 3, False, 4, 2), LEADER, 0.0)
    assert peer.next == 5
    for late in (AppendResponse(3, 2, True, 5), AppendResponse(3, 4, False, 3, 1)):
        assert not peer.handle_response(late, LEADER, 0.0)
    assert (peer.match, peer.next) == (3, 5)


def test_a_response_covers_earlier_appends() -> None:
    peer = replicating(1)
    for number in range(2, 9):
        peer.record_sent_append(number, number - 1, number, 1, 0.0)
    assert peer.handle_response(AppendResponse(3, 6, True, 6), LEADER, 0.0)
    assert peer.match == 6
    assert not peer.handle_response(AppendResponse(3, 4, True, 4), LEADER, 0.0)
    assert peer.confirmed == 6


def test_a_conflict_below_the_match_changes_nothing() -> None:
    peer = replicating(6)
    peer.record_sent_append(2, 4, 4, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 2, False, 2, 1), LEADER, 0.0)
    assert (peer.match, peer.next, peer.probing) == (6, 7, False)


@pytest.mark.parametrize(
    "answer", [AppendResponse(3, 2, True, 6), AppendResponse(3, 2, True, 3), AppendResponse(3, 9, True, 5)]
)
def test_a_response_that_does_not_fit_its_append_is_ignored(answer: AppendResponse) -> None:
    peer = replicating(3)
    peer.record_sent_append(2, 3, 5, 10, 0.0)
    assert not peer.handle_response(answer, LEADER, 0.0)
    assert peer.match == 3


def test_entries_in_flight_are_limited_by_count_and_bytes() -> None:
    many, large = replicating(1), replicating(1)
    for number in range(2, INFLIGHT_APPENDS_MAX + 2):
        assert many.can_send_entries()
        many.record_sent_append(number, number - 1, number, 1, 0.0)
    assert not many.can_send_entries()
    large.record_sent_append(2, 1, 2, INFLIGHT_BYTES_MAX, 0.0)
    assert not large.can_send_entries()
    assert large.handle_response(AppendResponse(3, 2, True, 2), LEADER, 0.0)
    assert large.can_send_entries()


def test_unanswered_heartbeats_are_dropped() -> None:
    peer = replicating(1)
    for number in range(2, 10 * OPEN_APPENDS_MAX):
        peer.record_sent_append(number, 1, 1, 0, 0.0)
    assert not peer.handle_response(AppendResponse(3, 2, True, 1), LEADER, 0.0)
    assert peer.handle_response(AppendResponse(3, 10 * OPEN_APPENDS_MAX - 1, True, 1), LEADER, 0.0)


def test_a_new_connection_restarts_after_the_match() -> None:
    peer = replicating(3)
    peer.record_sent_append(2, 3, 9, 10, 0.0)
    peer.handle_reconnect(9)
    assert (peer.next, peer.probing, peer.send_now) == (4, True, True)
    assert not peer.handle_response(AppendResponse(3, 2, True, 9), LEADER, 0.0)


def test_a_follower_that_needs_cut_entries_needs_a_snapshot() -> None:
    cut = journal_of([0, 1, 1, 1, 2, 2, 2, 3, 3])
    cut.compact(6)
    peer = peer_at(10)
    assert not peer.needs_snapshot(cut)
    peer.record_sent_append(1, 9, 9, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 1, False, 3, 1), cut, 0.0)
    assert peer.needs_snapshot(cut)
    assert not peer.send_now
    peer.record_sent_append(2, 9, 9, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 2, False, 7, 2), cut, 0.0)
    assert not peer.needs_snapshot(cut)
    assert peer.next == 8


@given(st.integers(0, 12), st.integers(0, 4), st.integers(2, 9))
def test_no_hint_moves_a_probe_forward_or_below_the_match(index: int, term: int, prev: int) -> None:
    peer = peer_at(prev + 1)
    peer.record_sent_append(1, prev, prev, 0, 0.0)
    assert peer.handle_response(AppendResponse(3, 1, False, index, term), LEADER, 0.0)
    assert peer.match < peer.next <= prev


def test_a_lagging_follower_gets_one_append_per_step() -> None:
    cluster = GuardedCluster(3, limits=Limits(append_bytes_max=2))
    elect(cluster, 0, 1, 2)
    cluster.cores[0].peer_disconnected(2)
    for value in range(20):
        cluster.propose(0, value)
        settle(cluster, 0, 1, rounds=1)
    drop(cluster, 2)
    cluster.cores[0].peer_connected(2)
    steps = 0
    while cluster.log(2) != cluster.log(0):
        steps += 1
        answers = tuple((2, message) for message in cluster.queues.pop((2, 0), ()))
        ready = cluster.step(0, inbox=answers)
        assert (
            sum(to == 2 and isinstance(sent, AppendEntries) and bool(sent.entries) for to, sent in ready.appends) <= 1
        )
        cluster.deliver(0, 2)
    assert 10 <= steps <= 30


def _with_round_trips(size: int, order: list[int]) -> GuardedCluster:
    """Slot 0 leads, and its followers have responded to a heartbeat in this order."""
    cluster = GuardedCluster(size)
    elect(cluster, *range(size))
    cluster.now += 1.01 * Timings().heartbeat_s
    cluster.tick(0)
    for slot in order:
        cluster.now += 0.001
        cluster.deliver(0, slot)
        cluster.deliver(slot, 0)
    return cluster


def _responses(cluster: GuardedCluster, slot: int) -> Ready:
    cluster.deliver(0, slot)
    return cluster.step(0, inbox=tuple((slot, message) for message in cluster.queues.pop((slot, 0))))


@pytest.mark.parametrize("order", [[1, 2], [2, 1], [4, 2, 1, 3]])
def test_reads_are_confirmed_by_the_fastest_majority_alone(order: list[int]) -> None:
    cluster = _with_round_trips(len(order) + 1, order)
    *others, last = fastest = order[: len(order) // 2]
    assert {slot for slot, _ in cluster.step(0, reads=1).appends} == set(fastest)
    assert not any(_responses(cluster, slot).reads_confirmed for slot in others)
    assert _responses(cluster, last).reads_confirmed


def test_a_follower_that_falls_silent_delays_one_round_of_reads_by_a_heartbeat() -> None:
    cluster = _with_round_trips(3, [1, 2])
    assert [slot for slot, _ in cluster.step(0, reads=1).appends] == [1]
    cluster.now += Timings().heartbeat_s
    cluster.tick(0)
    cluster.now += 0.005  # slower than the other one was
    assert _responses(cluster, 2).reads_confirmed
    cluster.step(0, reads=1)
    assert _responses(cluster, 2).reads_confirmed
