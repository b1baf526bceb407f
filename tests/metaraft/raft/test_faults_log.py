"""Faults of PySyncObj 0.3.17 in the log, each shown in the library as shipped and absent from the core.

Each scenario runs twice: the `unguarded` test shows the fault, the `guarded` one that the core does not have it.
`test_faults.py` lists all faults with their tests.
"""

import math
import os
import struct
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pysyncobj.journal as library_journal
import pytest
from pysyncobj.journal import FileJournal

from cluster.limits import Limits
from metaraft.raft.core import RaftCore
from metaraft.raft.log import BrokenInvariant, Entry
from metaraft.raft.messages import AppendEntries, AppendResponse, RequestVote, VoteResponse
from tests.metaraft.raft.library_cluster import (
    Cluster,
    GuardedCluster,
    drop,
    elect,
    new_core,
    settle,
    unguarded_cluster,
)
from tests.metaraft.raft.membership import cluster_with_leader
from tests.metaraft.raft.memory_journal import MemoryDisk, MemoryJournal

pytestmark = pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")  # the library's own

BYTES_OF_TWO = 30
"""A batch size of the library that fits two of the test's commands."""


# ---- nothing is synced; the leader counts its unsynced entries (18)


@pytest.fixture
def syncs(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Counts all calls that could make a file durable."""
    counted: Counter[str] = Counter()

    def counting(name: str, call: Any) -> Any:
        def counts(*arguments: Any) -> Any:
            counted[name] += 1
            return call(*arguments)

        return counts

    for name in ("fsync", "fdatasync", "sync"):
        monkeypatch.setattr(os, name, counting(name, getattr(os, name)))
    flush = library_journal.ResizableFile.flush
    monkeypatch.setattr(library_journal.ResizableFile, "flush", counting("msync", flush))
    return counted


def test_unguarded_library_acknowledges_and_votes_without_any_sync(tmp_path: Path, syncs: Counter[str]) -> None:
    with unguarded_cluster(3, start=False) as cluster:
        for slot in cluster.slots:
            cluster.start(slot, journalFile=str(tmp_path / f"journal{slot}"))
        elect(cluster, 0, 1, 2)
        cluster.propose(0, 1)
        settle(cluster, 0, 1, 2)
        assert cluster.acknowledged == [1]
        assert not syncs


def test_guarded_votes_and_acknowledgements_are_sent_after_a_sync() -> None:
    cluster = GuardedCluster(3)
    promises = 0
    for slot in cluster.slots:
        core, journal = cluster.cores[slot], cluster.journals[slot]

        def step(core: RaftCore = core, journal: MemoryJournal = journal, real: Any = core.step, **given: Any) -> Any:
            nonlocal promises
            before = journal.term, journal.voted_for, journal.last_index
            ready = real(**given)
            assert ready.sync == (before != (journal.term, journal.voted_for, journal.last_index))
            assert ready.sync == journal.dirty
            promises += sum(isinstance(message, (VoteResponse, AppendResponse)) for _, message in ready.messages)
            return ready

        core.step = step  # type: ignore[method-assign]
    elect(cluster, 0, 1, 2)
    cluster.propose(0, 1)
    settle(cluster, 0, 1, 2)
    assert cluster.acknowledged == [1]
    assert promises > 3


def test_guarded_acknowledged_value_survives_a_power_failure_of_all_members() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 1)
    settle(cluster, 0, 1, 2)
    assert cluster.acknowledged == [1]
    for slot in cluster.slots:
        cluster.journals[slot] = MemoryJournal(cluster.journals[slot].power_cut(Random(slot)))
        cluster.start(slot)
    drop(cluster, *cluster.slots)
    assert [cluster.term(slot) for slot in cluster.slots] == [1, 1, 1]
    elect(cluster, 2, 0, 1)
    assert all(cluster.values(slot) == [1] for slot in cluster.slots)


def test_guarded_vote_survives_a_power_failure() -> None:
    cluster = GuardedCluster(3)
    request = RequestVote(5, 1, 0)
    assert cluster.step(1, inbox=((0, request),)).messages == [(0, VoteResponse(5, True, "0.0"))]
    cluster.journals[1] = MemoryJournal(cluster.journals[1].power_cut(Random(0)))
    cluster.start(1)
    assert cluster.step(1, inbox=((2, request),)).messages == [(2, VoteResponse(5, False, "2.0"))]
    assert cluster.step(1, inbox=((0, request),)).messages == [(0, VoteResponse(5, True, "0.0"))]


def test_guarded_leader_commits_earlier_terms_only_with_an_entry_of_its_own() -> None:
    cluster = cluster_with_leader()
    cluster.propose(0, 1)
    drop(cluster, *range(3))
    cluster.now += 2.0
    cluster.campaign(0)  # it steps down
    drop(cluster, 0)  # and no message of it arrives
    cluster.campaign(0)
    for _ in range(2):  # pre-votes, votes
        cluster.deliver(0, 1)
        cluster.deliver(1, 0)
    assert cluster.leads(0)
    assert cluster.log(0) == [(1, 0), (2, 1), (3, 1), (4, 2)]
    probe = cluster.queues[0, 1][-1]
    assert isinstance(probe, AppendEntries)
    assert (probe.prev_index, len(probe.entries)) == (3, 1)
    drop(cluster, *range(3))
    previous = AppendEntries(2, 10**6, 2, 2, 1, ((1, b"1"),))
    accepted = cluster.step(1, inbox=((0, previous),)).messages[0][1]
    assert isinstance(accepted, AppendResponse)
    peer = cluster.cores[0]._member.peers[1]
    peer.record_sent_append(10**6, 2, 3, 1, 0.0)
    assert cluster.step(0, inbox=((1, accepted),)).status.match[1] == 3  # two of three have it
    assert cluster.acknowledged == []
    settle(cluster, 0, 1)
    assert cluster.acknowledged == [1]


def test_unguarded_single_member_commits_unsynced_entries(tmp_path: Path, syncs: Counter[str]) -> None:
    with unguarded_cluster(1, start=False) as cluster:
        cluster.start(0, journalFile=str(tmp_path / "journal"))
        cluster.campaign(0)
        cluster.propose(0, 1)
        cluster.tick(0)
        assert cluster.acknowledged == [1]
        assert not syncs


def test_guarded_single_member_commits_only_synced_entries() -> None:
    journal = MemoryJournal()
    core = new_core(0, (0,), journal=journal)
    ready = core.step(inbox=(), proposals=(), reads=0, now=core.next_wakeup(0.0))
    assert ready.status.state == "leader"
    assert ready.status.last_index == 2
    assert ready.status.commit == 0
    with pytest.raises(BrokenInvariant, match="before the changes of the previous step were synced"):
        core.step(inbox=(), proposals=(), reads=0, now=2.0)
    journal.sync()
    ready = core.step(inbox=(), proposals=(b"x",), reads=0, now=core.next_wakeup(2.0))
    assert ready.status.commit == 2
    assert ready.proposed == [(3, 1)]
    journal.sync()
    assert core.next_wakeup(3.0) == 3.0
    assert core.step(inbox=(), proposals=(), reads=0, now=3.0).status.commit == 3
    assert core.next_wakeup(3.0) == math.inf


# ---- a follower truncates matching entries


def _resent_after_acknowledged(cluster: Cluster) -> list[int]:
    """Acknowledgements arrive one by one, the leader continues meanwhile, everything is acknowledged, the leader
    crashes. Returns what is left."""
    elect(cluster, 0, 1, 2)
    for value in range(8):
        cluster.propose(0, value)
    settle(cluster, 0, rounds=1)
    cluster.deliver(0, 1)
    cluster.deliver(1, 0, 1)
    settle(cluster, 0, rounds=1)
    cluster.deliver(1, 0)
    for _ in range(8):  # the core commits in several steps
        cluster.tick(0)
    assert cluster.acknowledged == list(range(8))
    cluster.deliver(0, 1, 1)
    drop(cluster, 0)
    elect(cluster, 1, 2)
    settle(cluster, 1, 2)
    assert cluster.values(1) == cluster.values(2)
    return cluster.values(1)


def test_unguarded_library_loses_acknowledged_values_on_a_reliable_network() -> None:
    with unguarded_cluster(3, appendEntriesBatchSizeBytes=BYTES_OF_TWO) as cluster:
        assert len(_resent_after_acknowledged(cluster)) < 8


def test_guarded_follower_never_truncates_matching_entries() -> None:
    assert _resent_after_acknowledged(GuardedCluster(3, limits=Limits(append_bytes_max=2))) == list(range(8))


# ---- responses have no term


def _answers_of_an_old_term(cluster: Cluster) -> list[int]:
    """0 leads, only 1 gets ten entries, its responses are delayed; 3 leads and replaces the entries; 0 leads again.

    Its next value is only on 0 and 2, two of five, when the old responses arrive. Returns the acknowledged values.
    """
    elect(cluster, 0, 1, 2, 3, 4)
    for value in range(10):
        cluster.propose(0, value)
    settle(cluster, 0, rounds=1)
    cluster.deliver(0, 1)
    delayed = list(cluster.queues[1, 0])
    assert delayed
    drop(cluster, *range(5))
    elect(cluster, 3, 2, 4)
    settle(cluster, 1, 2, 3, 4)
    settle(cluster, 0, 1, 2, 3, 4)
    elect(cluster, 0, 1, 2, 3, 4)
    assert cluster.log(0) == cluster.log(1)
    cluster.propose(0, 99)
    settle(cluster, 0, rounds=1)
    cluster.deliver(0, 2)
    cluster.deliver(2, 0)
    drop(cluster, *range(5))
    cluster.queues[1, 0].extend(delayed)
    cluster.deliver(1, 0)
    cluster.tick(0)
    return cluster.acknowledged


def test_unguarded_leader_counts_responses_of_an_earlier_term() -> None:
    with unguarded_cluster(5) as cluster:
        assert _answers_of_an_old_term(cluster) == [99]
        drop(cluster, *range(5))
        elect(cluster, 4, 1, 3)
        assert 99 not in cluster.values(4)


def test_guarded_leader_ignores_responses_of_an_earlier_term() -> None:
    cluster = GuardedCluster(5)
    assert _answers_of_an_old_term(cluster) == []
    settle(cluster, *range(5))
    assert cluster.acknowledged == [99]


# ---- conflicts go back one index per round trip (5)


def _rounds_to_agree(cluster: Cluster, entries: int) -> int:
    elect(cluster, 0, 1, 2)
    for value in range(entries):
        cluster.propose(0, value)
    settle(cluster, 0, rounds=1)
    drop(cluster, 0)
    elect(cluster, 1, 2)
    for value in range(entries):
        cluster.propose(1, 1000 + value)
    settle(cluster, 1, 2)
    elect(cluster, 2, 1)
    drop(cluster, 0)
    elect(cluster, 1, 2)
    drop(cluster, 0)
    rounds = 0
    while cluster.log(0) != cluster.log(1):
        settle(cluster, 0, 1, 2, rounds=1)
        rounds += 1
        assert rounds < 1000
    return rounds


def test_unguarded_leader_goes_back_one_entry_per_round_trip() -> None:
    with unguarded_cluster(3) as cluster:
        assert _rounds_to_agree(cluster, 50) >= 50


def test_guarded_leader_skips_a_whole_term_at_once() -> None:
    assert _rounds_to_agree(GuardedCluster(3), 50) <= 4


# ---- 32-bit offsets


class _SparseFile:
    """A file of any size in little memory; replaces the library's memory-mapped one."""

    def __init__(self, *_: object, defaultContent: bytes = b"", **__: object) -> None:  # noqa: N803
        self._written: dict[int, bytes] = {}
        self.write(0, defaultContent)

    def write(self, offset: int, values: bytes) -> None:
        for place, byte in enumerate(values, offset):
            self._written[place] = bytes([byte])

    def read(self, offset: int, size: int) -> bytes:
        return b"".join(self._written.get(place, b"\0") for place in range(offset, offset + size))


def test_unguarded_journal_fails_at_four_gib(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(library_journal, "ResizableFile", _SparseFile)
    journal = FileJournal(str(tmp_path / "journal"))
    journal._FileJournal__currentOffset = 2**32 - 40  # type: ignore[attr-defined]
    journal.add(b"", 1, 0)
    with pytest.raises(struct.error):
        journal.add(b"", 2, 0)
    assert len(journal) == 2  # in memory, and not in the file


def test_guarded_numbers_have_64_bits() -> None:
    base = 2**40
    cluster = GuardedCluster(3, start=False)
    for slot in cluster.slots:
        disk = MemoryDisk()
        disk.term = base
        disk.log = [Entry(base, base, b"")]
        cluster.journals[slot] = MemoryJournal(disk)
        cluster.start(slot, applied=base)
    elect(cluster, 0, 1, 2)
    cluster.propose(0, 1)
    settle(cluster, 0, 1, 2)
    assert cluster.acknowledged == [1]
    assert cluster.log(2) == [(base, base), (base + 1, base + 1), (base + 2, base + 1)]
