"""Faults of PySyncObj 0.3.17 at a start on inconsistent files, or with a follower that needs entries cut from the log.

Each scenario runs twice, as in `test_faults_log.py`.
"""

import copy
from pathlib import Path

import msgspec
import pytest
from pysyncobj.journal import FileJournal

from cluster.errors import Corrupt
from metaraft.raft.log import Entry, LostEntries
from metaraft.raft.messages import EntriesLost
from tests.metaraft.raft.library_cluster import (
    GuardedCluster,
    UnguardedCluster,
    drop,
    elect,
    incarnation_of,
    new_core,
    node_of,
    settle,
    unguarded_cluster,
)
from tests.metaraft.raft.membership import cluster_with_leader
from tests.metaraft.raft.memory_journal import MemoryDisk, MemoryJournal

pytestmark = pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")  # the library's own


def _crash_between_dump_and_trim(cluster: UnguardedCluster, directory: Path) -> list[int]:
    """While a dump is written, more is committed and acknowledged; then the process is killed and restarted on its
    files."""
    settings = {
        "journalFile": str(directory / "journal"),
        "fullDumpFile": str(directory / "dump"),
        "useFork": False,
        "logCompactionMinEntries": 10**9,
        "logCompactionMinTime": 10**9,
    }
    member = cluster.start(0, **settings)
    cluster.campaign(0)
    for value in range(5):
        cluster.propose(0, value)
    cluster.tick(0)
    member._forceLogCompaction()  # type: ignore[attr-defined]
    cluster.propose(0, 5)  # in the tick that writes the dump; acknowledged in the next, before its trim
    saved: dict[str, bytes] = {}
    acknowledged = cluster.acknowledged

    class _Crash(list[int]):
        def append(self, value: int) -> None:
            super().append(value)
            for path in directory.iterdir():
                saved[path.name] = path.read_bytes()

    cluster.acknowledged = _Crash(acknowledged)
    cluster.tick(0)
    assert cluster.acknowledged == list(range(6))
    for name, data in saved.items():
        (directory / name).write_bytes(data)
    cluster.start(0, **settings)
    cluster.campaign(0)
    cluster.tick(0)
    return cluster.values(0)


def test_unguarded_library_clears_its_journal_when_the_dump_is_newer(tmp_path: Path) -> None:
    with unguarded_cluster(1, start=False) as cluster:
        assert _crash_between_dump_and_trim(cluster, tmp_path) == [0, 1, 2, 3, 4]


def _cut_at(journal: MemoryJournal, index: int) -> None:
    journal.sync()
    journal.compact(index)


def test_guarded_start_keeps_the_log_and_continues_after_the_applied_index() -> None:
    cluster = cluster_with_leader()
    for value in range(10):
        cluster.propose(0, value)
    settle(cluster, 0, 1, 2)
    _cut_at(cluster.journals[0], 8)
    journal = cluster.journals[0]
    assert (journal.first_index, journal.last_index) == (8, 12)
    cluster.start(0, applied=9)
    drop(cluster, 0)
    status = cluster.cores[0].status
    assert (status.commit, status.last_index) == (9, 12)
    elect(cluster, 0, 1, 2)
    assert [entry.index for entry in cluster.committed[0]] == [10, 11, 12, 13]
    assert cluster.values(0) == [7, 8, 9]


def test_unguarded_library_applies_nothing_after_a_restart_on_a_cut_log(tmp_path: Path) -> None:
    with unguarded_cluster(1, start=False) as cluster:
        path = str(tmp_path / "journal")
        cluster.start(0, journalFile=path)
        cluster.campaign(0)
        for value in range(10):
            cluster.propose(0, value)
        cluster.tick(0)
        cluster.members[0]._SyncObj__raftLog.deleteEntriesTo(7)
        cluster.start(0, journalFile=path)
        cluster.campaign(0)
        cluster.propose(0, 10)
        settle(cluster, 0)
        assert cluster.values(0) == []
        assert 10 not in cluster.acknowledged


def test_unguarded_library_applies_everything_again_after_a_restart(tmp_path: Path) -> None:
    with unguarded_cluster(1, start=False) as cluster:
        path = str(tmp_path / "journal")
        cluster.start(0, journalFile=path)
        cluster.campaign(0)
        cluster.propose(0, 1)
        cluster.tick(0)
        state = cluster.values(0)  # as if it had been stored
        cluster.start(0, journalFile=path).applied = state
        cluster.campaign(0)
        cluster.tick(0)
        assert state == [1, 1]


def test_unguarded_library_acknowledges_by_a_commit_index_beyond_its_log(tmp_path: Path) -> None:
    journal = FileJournal(str(tmp_path / "journal"))
    journal.add(b"\1", 1, 0)
    journal.setRaftCommitIndex(10)
    journal.setCurrentTerm(1, None)
    with unguarded_cluster(3, start=False) as cluster:
        cluster.start(0, journalFile=str(tmp_path / "journal"))
        cluster.campaign(0)
        cluster.members[0].transport.receive(node_of(1), {"type": "response_vote", "term": 2})
        cluster.propose(0, 1)
        cluster.tick(0)
        assert cluster.acknowledged == [1]  # no follower has seen it


@pytest.mark.parametrize(("applied", "code"), [(10, "JournalBehindState"), (5, "StateBehindJournal")])
def test_guarded_start_refuses_a_gap_between_journal_and_state(applied: int, code: str) -> None:
    journal = MemoryJournal()
    for index in range(2, 10):
        journal.add(index, 1, b"")
    _cut_at(journal, 7)
    with pytest.raises(Corrupt) as refused:
        new_core(0, (0, 1, 2), journal=journal, applied=applied)
    assert refused.value.code == code


# ---- a follower needs entries that were cut from the log (13)


def test_unguarded_leader_loops_on_a_follower_that_needs_cut_entries() -> None:
    with unguarded_cluster(3) as cluster:
        elect(cluster, 0, 1)
        for value in range(10):
            cluster.propose(0, value)
        settle(cluster, 0, 1)
        cluster.members[0]._SyncObj__raftLog.deleteEntriesTo(9)
        cluster.members[0]._SyncObj__raftNextIndex[node_of(2)] = 3
        drop(cluster, 2)
        cluster.reading_s = 1e-4
        settle(cluster, 0, rounds=1)
        assert len(cluster.queues[0, 2]) > 100  # until its clock ends the loop


def test_guarded_leader_reports_a_follower_that_needs_cut_entries_and_sends_only_heartbeats() -> None:
    cluster = GuardedCluster(3)
    elect(cluster, 0, 1)
    for value in range(10):
        cluster.propose(0, value)
    settle(cluster, 0, 1)
    assert cluster.cores[0].status.safe_cut == 0
    _cut_at(cluster.journals[0], 9)
    drop(cluster, 2)
    for _ in range(20):
        settle(cluster, 0, 1, 2, rounds=1)
        assert len(cluster.queues[0, 2]) <= 1
    assert cluster.cores[0].status.needs_snapshot == (2,)
    assert cluster.cores[2].status.leader == 0
    assert cluster.values(2) == []
    cluster.propose(0, 10)
    settle(cluster, 0, 1, 2)
    assert cluster.acknowledged[-1] == 10


# ---- a member whose folder was reset to an older copy


def _reset_disk(cluster: GuardedCluster, slot: int, disk: MemoryDisk) -> None:
    """The member restarts on an older disk, and the leader reconnects to it."""
    cluster.journals[slot] = MemoryJournal(disk)
    cluster.start(slot)
    drop(cluster, slot)
    cluster.cores[0].peer_disconnected(slot)
    cluster.cores[0].peer_connected(slot)


def test_a_member_that_lost_acknowledged_entries_stops() -> None:
    cluster = cluster_with_leader()
    older = copy.deepcopy(cluster.journals[2].disk)
    for value in range(5):
        cluster.propose(0, value)
    settle(cluster, 0, 1, 2)
    _reset_disk(cluster, 2, older)
    with pytest.raises(LostEntries, match="had acknowledged log entry 7, but its log, which ends at 2, lacks"):
        settle(cluster, 0, 1, 2)


def test_a_member_whose_acknowledged_entries_were_replaced_stops() -> None:
    cluster = cluster_with_leader()
    older = copy.deepcopy(cluster.journals[2].disk)
    for value in range(5):
        cluster.propose(0, value)
    settle(cluster, 0, 1, 2)
    older.log += [Entry(index, 0, b"of a leader that was voted out") for index in range(3, 9)]
    older.log[1] = Entry(2, 0, b"")
    _reset_disk(cluster, 2, older)
    with pytest.raises(LostEntries):
        settle(cluster, 0, 1, 2)


def test_a_member_that_lost_only_unacknowledged_entries_continues() -> None:
    cluster = cluster_with_leader()
    acknowledged = copy.deepcopy(cluster.journals[2].disk)
    for value in range(5):
        cluster.propose(0, value)
    cluster.deliver(0, 2)
    drop(cluster, 2)  # its entries never arrived
    _reset_disk(cluster, 2, acknowledged)
    settle(cluster, 0, 1, 2)
    assert cluster.values(2) == list(range(5))


def test_an_acknowledged_entry_that_the_leader_has_cut_is_not_lost() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 0)
    settle(cluster, 0, 1, 2)
    cut = EntriesLost(cluster.term(0), incarnation_of(2), 2, 0)
    cluster.step(2, inbox=((0, cut),))
    last = cluster.journals[2].last_index
    with pytest.raises(LostEntries):
        cluster.step(2, inbox=((0, msgspec.structs.replace(cut, index=last + 1)),))


def test_entries_lost_by_another_incarnation_do_not_stop_this_one() -> None:
    cluster = cluster_with_leader()
    lost = EntriesLost(cluster.term(0), "another", 99, cluster.term(0))
    cluster.step(2, inbox=((0, lost),))
    with pytest.raises(LostEntries):
        cluster.step(2, inbox=((0, msgspec.structs.replace(lost, incarnation=incarnation_of(2))),))
