"""Faults of PySyncObj 0.3.17 in its messages and interfaces, and a table of all its faults with the tests for each.

`FAULTS` lists for each fault the tests that show it in the library as shipped, and those that show that the product
does not have it. For faults in the journal, the ready loop or the store, the tests of those are listed, too.
"""

import contextlib
import importlib
import pickle
import socket
from typing import Any, NoReturn

import pysyncobj.pickle as library_pickle
import pytest
from pysyncobj.config import SyncObjConf
from pysyncobj.node import TCPNode
from pysyncobj.syncobj import SyncObj, SyncObjException

from cluster.errors import Refused
from cluster.limits import Timings
from metaraft.raft.log import BrokenInvariant
from metaraft.raft.messages import (
    AppendEntries,
    AppendResponse,
    PreVote,
    RequestVote,
    VoteResponse,
    decode_message,
    encode_message,
)
from metaraft.raft.pysyncobj_adapter import clock, syncobj
from tests.metaraft.raft.library_cluster import (
    GuardedCluster,
    drop,
    elect,
    new_core,
    node_of,
    settle,
    unguarded_cluster,
)
from tests.metaraft.raft.membership import cluster_with_leader
from tests.metaraft.raft.simulated_cluster import simulate

_HERE = "raft.test_faults"
_LOG = "raft.test_faults_log"
_START = "raft.test_faults_start"
_ELECTIONS = "raft.test_faults_elections"
_JOURNAL = "journal.test_journal"
_CRASH = "journal.test_crash"
_SIMULATION = "raft.test_simulated_cluster"

FAULTS: dict[str, tuple[tuple[str, str], ...]] = {
    "journal and term never synced": (
        (_LOG, "test_unguarded_library_acknowledges_and_votes_without_any_sync"),
        (_LOG, "test_guarded_votes_and_acknowledgements_are_sent_after_a_sync"),
        (_LOG, "test_guarded_acknowledged_value_survives_a_power_failure_of_all_members"),
        (_LOG, "test_guarded_vote_survives_a_power_failure"),
        (_CRASH, "test_a_power_cut_at_any_call_and_any_byte_loses_nothing_synced"),
    ),
    "responses have no term": (
        (_LOG, "test_unguarded_leader_counts_responses_of_an_earlier_term"),
        (_LOG, "test_guarded_leader_ignores_responses_of_an_earlier_term"),
    ),
    "matching entries are truncated": (
        (_LOG, "test_unguarded_library_loses_acknowledged_values_on_a_reliable_network"),
        (_LOG, "test_guarded_follower_never_truncates_matching_entries"),
    ),
    "pickle": (
        (_HERE, "test_unguarded_library_executes_pickled_entries"),
        (_HERE, "test_guarded_core_does_not_decode_entries"),
        (_HERE, "test_guarded_cluster_works_without_pickle"),
    ),
    "no pre-vote": (
        (_ELECTIONS, "test_unguarded_member_that_receives_nothing_keeps_raising_the_term"),
        (_ELECTIONS, "test_guarded_member_that_receives_nothing_does_not_disrupt_the_leader"),
        (_ELECTIONS, "test_guarded_pre_vote_is_refused_while_there_is_a_leader_and_for_a_shorter_log"),
    ),
    "no ReadIndex, two leaders for 30 s": (
        (_ELECTIONS, "test_unguarded_partitioned_leader_stays_leader_and_reads_stale_data"),
        (_ELECTIONS, "test_guarded_partitioned_leader_confirms_no_read_and_steps_down"),
        (_ELECTIONS, "test_guarded_reads_need_responses_to_appends_sent_after_them"),
        (_ELECTIONS, "test_guarded_new_leader_confirms_reads_only_after_committing_its_no_op"),
    ),
    "32-bit offsets": (
        (_LOG, "test_unguarded_journal_fails_at_four_gib"),
        (_LOG, "test_guarded_numbers_have_64_bits"),
        (_JOURNAL, "test_offsets_over_four_gibibytes"),
    ),
    "3 the journal is cleared if it does not match the dump": (
        (_START, "test_unguarded_library_clears_its_journal_when_the_dump_is_newer"),
        (_START, "test_guarded_start_keeps_the_log_and_continues_after_the_applied_index"),
        (_CRASH, "test_an_interrupted_cut_leaves_a_log_that_begins_earlier"),
    ),
    "5 conflict hints are overwritten, and go back by one": (
        (_LOG, "test_unguarded_leader_goes_back_one_entry_per_round_trip"),
        (_LOG, "test_guarded_leader_skips_a_whole_term_at_once"),
        ("raft.test_progress", "test_the_first_conflict_closes_all_pipelined_appends"),
    ),
    "6 votes are counted per message, from any sender": (
        (_ELECTIONS, "test_unguarded_candidate_counts_duplicate_and_unknown_votes"),
        (_ELECTIONS, "test_guarded_candidate_counts_each_member_once"),
    ),
    "7 repeated and stale requests get no response": (
        (_ELECTIONS, "test_unguarded_member_ignores_repeated_and_stale_requests"),
        (_ELECTIONS, "test_guarded_member_responds_to_each_request_with_the_newest_term"),
        (_ELECTIONS, "test_guarded_candidate_repeats_lost_requests"),
    ),
    "8 the commit index may be above the last index": (
        (_START, "test_unguarded_library_acknowledges_by_a_commit_index_beyond_its_log"),
        (_START, "test_guarded_start_refuses_a_gap_between_journal_and_state"),
    ),
    "9 after a restart everything is applied again, or nothing": (
        (_START, "test_unguarded_library_applies_everything_again_after_a_restart"),
        (_START, "test_unguarded_library_applies_nothing_after_a_restart_on_a_cut_log"),
        (_START, "test_guarded_start_keeps_the_log_and_continues_after_the_applied_index"),
    ),
    "10 an exception in apply stops all members permanently": (
        (_HERE, "test_unguarded_library_stops_applying_after_an_exception"),
        (_HERE, "test_guarded_core_does_not_decode_entries"),
    ),
    "13 the leader loops on a follower that needs cut entries": (
        (_START, "test_unguarded_leader_loops_on_a_follower_that_needs_cut_entries"),
        (_START, "test_guarded_leader_reports_a_follower_that_needs_cut_entries_and_sends_only_heartbeats"),
    ),
    "16 a forwarded command may never complete": (
        (_HERE, "test_unguarded_library_never_completes_a_lost_forwarded_command"),
        (_HERE, "test_guarded_follower_refuses_proposals"),
    ),
    "17 a leader that steps down campaigns at once": (
        (_ELECTIONS, "test_unguarded_leader_that_steps_down_campaigns_at_once"),
        (_ELECTIONS, "test_guarded_leader_that_steps_down_waits_and_starts_with_a_pre_vote"),
    ),
    "18 the leader counts its unsynced entries": (
        (_LOG, "test_unguarded_single_member_commits_unsynced_entries"),
        (_LOG, "test_guarded_single_member_commits_only_synced_entries"),
    ),
    "20 timers are checked before the inbox; everything is applied in one tick": (
        (_ELECTIONS, "test_unguarded_member_campaigns_before_reading_a_received_heartbeat"),
        (_ELECTIONS, "test_guarded_member_processes_its_inbox_before_its_timers"),
        (_ELECTIONS, "test_unguarded_member_applies_its_whole_backlog_in_one_tick"),
        (_ELECTIONS, "test_guarded_member_commits_its_backlog_without_applying_it"),
        ("server.test_ready_loop", "test_a_long_backlog_of_small_entries_is_applied_in_slices"),
    ),
    "22 unknown senders are accepted; the library opens a port": (
        (_HERE, "test_unguarded_library_accepts_unknown_senders_and_opens_a_port"),
        (_HERE, "test_guarded_member_ignores_unknown_senders_and_opens_no_socket"),
        (_HERE, "test_message_size_is_checked_before_decoding"),
    ),
    "all together": (
        (_SIMULATION, "test_invariants_hold_under_faults"),
        (_SIMULATION, "test_each_mutant_is_found"),
    ),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_has_its_tests(fault: str) -> None:
    for module, name in FAULTS[fault]:
        assert callable(getattr(importlib.import_module(f"tests.metaraft.{module}"), name))


# ---- pickle, and exceptions in apply (10)

RAN: list[str] = []


def run(what: str) -> None:
    """What an attacker would like to call."""
    RAN.append(what)


class _Evil:
    def __reduce__(self) -> tuple[Any, ...]:
        return run, ("unpickled",)


EVIL = pickle.dumps(_Evil())


@pytest.mark.parametrize("kind", [0, 2, 3])
def test_unguarded_library_executes_pickled_entries(kind: int) -> None:
    RAN.clear()
    with unguarded_cluster(3) as cluster:  # dynamicMembershipChange is off
        append = {
            "type": "append_entries",
            "term": 1,
            "commit_index": 2,
            "entries": [(bytes([kind]) + EVIL, 2, 1)],
            "prevLogIdx": 1,
            "prevLogTerm": 0,
        }
        cluster.members[1].transport.receive(node_of(0), append)
        with contextlib.suppress(KeyError, TypeError):
            cluster.tick(1)
    assert RAN


def test_guarded_core_does_not_decode_entries() -> None:
    RAN.clear()
    cluster = GuardedCluster(3)
    datas = tuple(bytes([kind]) + EVIL for kind in (0, 1, 2, 3))
    append = AppendEntries(1, 1, 6, 1, 0, tuple((1, data) for data in (*datas, b"7")))
    cluster.step(1, inbox=((0, append),))
    assert [entry.data for entry in cluster.committed[1]] == [b"", *datas, b"7"]
    assert not RAN


def test_guarded_cluster_works_without_pickle(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise AssertionError("something was unpickled")

    for module in (pickle, library_pickle):
        for name in ("load", "loads"):
            monkeypatch.setattr(module, name, refuse)
    monkeypatch.setattr(pickle, "Unpickler", refuse)
    assert simulate(3, 3).acknowledged


def test_pickle_inside_the_guarded_library_raises() -> None:
    for name in ("load", "loads", "dump", "dumps"):
        with pytest.raises(BrokenInvariant, match="pickle"):
            getattr(syncobj.pickle, name)(b"")


def test_unguarded_library_stops_applying_after_an_exception() -> None:
    with unguarded_cluster(3) as cluster:
        elect(cluster, 0, 1, 2)

        def tick_all() -> int:
            raised = 0
            for slot in cluster.slots:
                try:
                    cluster.tick(slot)
                except ValueError:
                    raised += 1
            for pair in list(cluster.queues):
                cluster.deliver(*pair)
            cluster.now += 0.11
            return raised

        cluster.members[0].put(-1)
        cluster.members[0].put(1)
        for _ in range(20):
            tick_all()
        assert [tick_all() for _ in range(5)][-1] > 0
        assert all(cluster.values(slot) == [] for slot in cluster.slots)


# ---- forwarded commands (16)


def test_unguarded_library_never_completes_a_lost_forwarded_command() -> None:
    with unguarded_cluster(3) as cluster:
        elect(cluster, 0, 1, 2)
        cluster.propose(1, 5)
        assert [message["type"] for message in cluster.queues[1, 0]][-1] == "apply_command"
        drop(cluster, 1)
        settle(cluster, 0, 1, 2, rounds=600)  # over a minute
        assert cluster.acknowledged == []
        assert cluster.refused == []


def test_guarded_follower_refuses_proposals() -> None:
    cluster = cluster_with_leader()
    ready = cluster.step(1, proposals=(b"5", b"6"))
    assert ready.proposed == [None, None]
    assert ready.appends == ready.messages == []
    assert ready.status.leader == 0
    assert not ready.sync


# ---- unknown senders, and the library's own port (22)


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Attempts to open a socket."""
    tried: list[object] = []

    def refuse(*arguments: object, **_: object) -> NoReturn:
        tried.append(arguments)
        raise OSError("no sockets here")

    monkeypatch.setattr(socket, "socket", refuse)
    return tried


def test_unguarded_library_accepts_unknown_senders_and_opens_a_port(opened: list[object]) -> None:
    with unguarded_cluster(3) as cluster:
        elect(cluster, 0, 1, 2)
        order = {"type": "append_entries", "term": 9, "commit_index": 2, "prevLogIdx": 2, "prevLogTerm": 1}
        cluster.members[1].transport.receive(node_of(66), order)
        assert cluster.term(1) == 9
    conf = SyncObjConf(autoTick=False, maxBindRetries=1, bindRetryTime=1e-9)
    with pytest.raises(SyncObjException, match="BindError"):
        SyncObj(TCPNode("127.0.0.1:1"), [], conf)
    assert opened


def test_guarded_member_ignores_unknown_senders_and_opens_no_socket(opened: list[object]) -> None:
    cluster = cluster_with_leader()
    assert not opened
    before = cluster.cores[1].status
    strange = (AppendEntries(9, 1, 2, 2, 1), RequestVote(9, 99, 9), PreVote(9, 1, 99, 9), VoteResponse(9, True))
    ready = cluster.step(1, inbox=tuple((slot, message) for slot in (66, 1) for message in strange))
    assert ready.appends == ready.messages == []
    assert ready.status == before


def test_message_size_is_checked_before_decoding() -> None:
    append = AppendEntries(1, 1, 1, 1, 1, ((1, b"x" * 100),))
    body = encode_message("i", append)
    assert decode_message(body, len(body)) == ("i", append)
    with pytest.raises(Refused, match="at most 50 are allowed") as refused:
        decode_message(body, 50)
    assert refused.value.code == "MessageTooLarge"


# ---- broken invariants and invalid settings


def test_a_second_leader_in_a_term_is_a_broken_invariant() -> None:
    cluster = cluster_with_leader()
    for slot in (0, 1):
        with pytest.raises(BrokenInvariant, match="term 1 has two leaders"):
            cluster.step(slot, inbox=((2, AppendEntries(1, 1, 1, 2, 1)),))


def test_replacing_a_committed_entry_is_a_broken_invariant() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 1)
    settle(cluster, 0, 1, 2)
    for append in (AppendEntries(7, 1, 1, 1, 0, ((7, b"other"),)), AppendEntries(7, 1, 1, 2, 7)):
        with pytest.raises(BrokenInvariant, match="committed"):
            cluster.step(1, inbox=((2, append),))
        cluster.journals[1].sync()
    assert cluster.values(1) == [1]


@pytest.mark.parametrize(
    ("timings", "reason"),
    [
        (Timings(heartbeat_s=0.2), "must be in increasing order"),
        (Timings(election_timeout_max_s=0.5), "must be in increasing order"),
        (Timings(leader_fallback_s=0.1), "leader_fallback_s"),
    ],
)
def test_invalid_settings_are_refused(timings: Timings, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        new_core(0, (0,), timings=timings)


@pytest.mark.parametrize(("slot", "slots"), [(3, (0, 1, 2)), (1, (0,)), (0, (0, 1))])
def test_neither_a_member_without_a_slot_nor_one_of_two_elects_itself(slot: int, slots: tuple[int, ...]) -> None:
    core = new_core(slot, slots)
    core.peer_connected(1 if slot == 0 else 0)
    for now in range(10):
        status = core.step(inbox=[], proposals=[], reads=0, now=now).status
        assert (status.state, status.term) == ("follower", 0)


def test_the_clock_advances_at_each_reading() -> None:
    clock.now = 1e6
    readings = [clock() for _ in range(100)]
    assert len(set(readings)) == 100
    assert readings == sorted(readings)
    assert readings[-1] - 1e6 < 1e-6


def test_responses_to_no_open_append_are_ignored() -> None:
    cluster = cluster_with_leader()
    before = cluster.cores[0].status
    for answer in (
        AppendResponse(1, 10**9, True, 99),
        AppendResponse(0, 1, True, 99),
        AppendResponse(1, 1, True, 99),
    ):
        ready = cluster.step(0, inbox=((1, answer),))
        assert ready.status == before


def test_importing_the_library_does_not_replace_inet_ntop() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes([127, 0, 0, 1])) == "127.0.0.1"
