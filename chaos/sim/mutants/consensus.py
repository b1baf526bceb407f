"""Mutants of the Raft log, elections, the journal and retries.

The source `PySyncObj` marks a bug that this library has without Trilith's guards. Two rules are enforced by code around
LMDB and threads, which the simulator replaces with substitutes. Their mutants are planted in
`chaos.sim.cluster.database`, and show only that the checker detects the effect. `chaos.sim.mutants` lists the
tests of the product's own code for these rules.
"""

import contextlib
from functools import partial
from typing import Any

import msgspec
from pysyncobj.node import Node

from chaos.sim.cluster.database import _APPLIED_KEY, Database
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate import simulate_scenario
from cluster.disk import Disk
from cluster.errors import TrilithError
from metaraft.journal import journal, segments
from metaraft.journal.records import RecordKind
from metaraft.protocol import retry
from metaraft.raft import engine
from metaraft.raft import log as core_log
from metaraft.raft.core import RaftCore, Ready
from metaraft.raft.elections import CANDIDATE, LEADER, Elector
from metaraft.raft.engine import RaftEngine
from metaraft.raft.log import AppendAccepted, AppendConflict, Log
from metaraft.raft.messages import AppendEntries, AppendResponse, Message, PreVote, RequestVote, VoteResponse
from metaraft.raft.progress import FollowerProgress
from metaraft.raft.pysyncobj_adapter import PySyncObjJournal, clock
from metaraft.rows.results import CommandResultStore
from metaraft.server import proposals
from metaraft.snapshot import install

# ---- the log


@mutant("truncates what matches", engine, "append_from_leader", "PySyncObj: a follower truncates matching entries")
def _(_: Any, log: Log, append: AppendEntries, committed: int) -> AppendAccepted | AppendConflict:
    """a follower drops log entries that match the leader's, and then adds them again"""
    conflict = core_log._find_conflict(log, append, committed)
    if conflict is not None:
        return conflict
    if log.last_index > append.prev_index:
        log.truncate_from(append.prev_index + 1)
    for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
        log.add(index, term, data)
    return AppendAccepted(append.prev_index + len(append.entries))


@mutant("compares indices alone", engine, "append_from_leader", "Raft, 5.3")
def _(_: Any, log: Log, append: AppendEntries, _committed: int) -> AppendAccepted | AppendConflict:
    """a follower does not compare the terms of entries"""
    if append.prev_index > log.last_index:
        return AppendConflict(log.last_index, log.term_at(log.last_index) or 0)
    for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
        if index > log.last_index:
            log.add(index, term, data)
    return AppendAccepted(append.prev_index + len(append.entries))


@mutant("commits unchecked", RaftEngine, "_on_append", "PySyncObj")
def _(original: Any, self: RaftEngine, node: Node, message: AppendEntries) -> None:
    """an append that does not match the follower's log still advances its commit index"""
    original(self, node, message)
    if message.term == self.term:
        self._SyncObj__raftCommitIndex = max(self.commit, min(message.commit, self.log.last_index))


@mutant("acks without term", RaftEngine, "_on_append_response", "PySyncObj: next_node_idx has no term")
def _(_: Any, self: RaftEngine, node: Node, message: AppendResponse) -> None:
    """a leader counts responses to appends from another term"""
    if message.term > self.term:
        self._become_follower(message.term)
        return
    if self.state != LEADER:
        return
    peer = self.peers[node.id]
    if message.accepted:
        peer.match = max(peer.match, message.index)
        peer.next = max(peer.next, peer.match + 1)
        peer.probing = False
    peer.handle_response(message, self.log, clock.now)
    self._SyncObj__lastResponseTime[node] = clock.now


@mutant("forgets the hint", FollowerProgress, "handle_response", "PySyncObj")
def _(original: Any, self: FollowerProgress, answer: AppendResponse, log: Log, now: float) -> bool:
    """rejections of pipelined appends overwrite the hint about where the logs may match"""
    counts: bool = original(self, answer, log, now)
    if not answer.accepted:
        self._start_probing_for_log_match(log.last_index + 1)
    return counts


@mutant("commits old terms by counting", RaftEngine, "advance_commit_index", "Raft, figure 8")
def _(_: Any, self: RaftEngine) -> None:
    """a leader commits entries of earlier terms by counting their replicas"""
    matches = sorted([self.log.last_index, *(peer.match for peer in self._voters.values())], reverse=True)
    index = matches[self.majority - 1]
    if index > self.commit:
        self._SyncObj__raftCommitIndex = index


@mutant("answers before a commit", RaftEngine, "advance_commit_index", "Raft, 5.3")
def _(_: Any, self: RaftEngine) -> None:
    """a leader commits entries that no follower has"""
    if self.log.last_index >= self._noop_index:
        self._SyncObj__raftCommitIndex = max(self.commit, self.log.last_index)


@mutant("counts itself unsynced", RaftEngine, "propose", "PySyncObj")
def _(original: Any, self: RaftEngine, data: bytes) -> tuple[int, int]:
    """a leader counts its own copy of an entry before it has synced the entry to disk"""
    position: tuple[int, int] = original(self, data)
    self.advance_commit_index()
    return position


@mutant("restores too high a commit", PySyncObjJournal, "getRaftCommitIndex", "PySyncObj")
def _(_: Any, self: PySyncObjJournal) -> int:
    """after a restart, the entire log counts as committed"""
    return self._log.last_index


# ---- elections and reads


@mutant("counts votes by message", Elector, "_on_vote_response", "PySyncObj")
def _(_: Any, self: Elector, node: Node, answer: VoteResponse) -> None:
    """the same vote counts twice if it arrives twice"""
    if answer.granted and answer.term == self.term and self.state == CANDIDATE:
        super(Elector, self)._SyncObj__onMessageReceived(node, {"type": "response_vote", "term": answer.term})


# The mutant must remove the log comparison from both the vote and the pre-vote. If only the vote lacks it, little
# breaks, because a candidate that is refused in the pre-vote never campaigns. If only the pre-vote lacks it, a member
# with a shorter log campaigns, and is then refused in the vote.
@mutant("votes for shorter logs", RaftEngine, "_SyncObj__onMessageReceived", "Raft, 5.4.1")
def _(original: Any, self: RaftEngine, node: Node, message: Message) -> None:
    """votes and pre-votes are granted without comparing the logs"""
    if isinstance(message, PreVote | RequestVote):
        message = msgspec.structs.replace(message, last_index=1 << 60, last_term=1 << 60)
    original(self, node, message)


@mutant("forgets its vote", journal.Journal, "_add_record", "Raft, figure 2: votedFor is persistent")
def _(original: Any, self: journal.Journal, kind: RecordKind, index: int, term: int, data: bytes = b"") -> Any:
    """a member's vote is missing from the journal record that it syncs for the term"""
    return original(self, kind, 0 if kind == RecordKind.VOTE else index, term, data)


@mutant("reads at a deposed leader", RaftEngine, "majority_confirmed_since", "PySyncObj: no ReadIndex")
def _(*_: Any) -> bool:
    """a leader answers reads without confirming with a majority that it is still the leader"""
    return True


@mutant("reads before its no-op", RaftEngine, "may_read", "Ongaro's dissertation, 6.4")
def _(_: Any, self: RaftEngine) -> bool:
    """a new leader answers reads before an entry of its own term is committed"""
    return bool(self.state == LEADER)


# ---- journal and database


@mutant("acks before the sync", RaftCore, "step", "Raft, figure 2: respond after updating stable storage")
def _(original: Any, self: RaftCore, **given: Any) -> Ready:
    """responses and votes are sent before the state that they promise is on disk"""
    ready: Ready = original(self, **given)
    return msgspec.structs.replace(ready, appends=[*ready.appends, *ready.messages], messages=[])


def _open_segment_without_sync(disk: Disk, segment: segments.Segment) -> None:
    segment.fd = disk.open(segment.path)
    segment.allocated = disk.size(segment.fd)


@mutant(
    "trusts the page cache",
    segments,
    "_replace_segment_with_synced_copy",
    "'Can Applications Recover from fsync Failures?' (ATC 2020)",
)
def _(_: Any, disk: Disk, segment: segments.Segment, _headroom_bytes: int) -> bool:
    """after a restart, a member treats everything that it reads from the page cache as synced"""
    _open_segment_without_sync(disk, segment)
    return True


@mutant(
    "ignores a failed sync",
    journal.Journal,
    "_write_batch",
    "'Can Applications Recover from fsync Failures?' (ATC 2020)",
)
def _(original: Any, self: journal.Journal, batch: Any) -> None:
    """a failed write or fsync is treated as successful"""
    with contextlib.suppress(OSError):
        original(self, batch)


@mutant("leaves the torn tail", segments, "_replace_segment_with_synced_copy", "the journal's format")
def _(original: Any, disk: Disk, segment: segments.Segment, headroom_bytes: int) -> bool:
    """new records are appended after the torn end of a journal segment"""
    fd = disk.open(segment.path)
    used = len(disk.read(fd, disk.size(fd), 0).rstrip(b"\0"))
    disk.close(fd)
    end, segment.end = segment.end, max(segment.end, used)
    if segment.end == end:
        return bool(original(disk, segment, headroom_bytes))
    _open_segment_without_sync(disk, segment)
    assert segment.fd is not None
    disk.fdatasync(segment.fd)
    return True


# This mutant is planted in the simulator's database. In the product, `metaraft.storage.database` writes the rows and
# the applied index in one LMDB transaction.
@mutant("applies twice", Database, "__init__", "PySyncObj")
def _(original: Any, self: Database, rows: Any, limits: Any) -> None:
    """after a restart the last applied entry is applied again"""
    applied = int.from_bytes(rows.get(_APPLIED_KEY) or b"", "big")
    rows.put(_APPLIED_KEY, max(applied - 1, min(applied, 1)).to_bytes(8, "big"))
    original(self, rows, limits)


# This mutant is planted in the simulator's database. In the product, `metaraft.server.member` syncs LMDB before it
# compacts the log.
@mutant("cuts what no database holds", Database, "sync", "PySyncObj")
def _(_: Any, self: Database) -> int:
    """the log is compacted up to the applied index, although the database is not yet durable up to there"""
    return self.applied


def _reset_journal_without_check(original: Any, self: journal.Journal, index: int, term: int) -> None:
    if self.first_index < index <= self.last_index:
        self.truncate_from(index)
    original(self, index, term)


# The mutant must also remove the journal's own check. With that check, a member that installs an outdated snapshot
# refuses to start, and loses nothing.
@mutant(
    "installs an older snapshot",
    install,
    "require_snapshot_beyond_log",
    "PySyncObj",
    (journal.Journal, "reset", _reset_journal_without_check),
    simulator=partial(simulate_scenario, "late snapshot"),
)
def _(*_: Any) -> None:
    """a member installs a snapshot although its own log is already ahead of the snapshot"""


# ---- commands


@mutant("forgets results", CommandResultStore, "store_results", "Ongaro's dissertation, 6.3")
def _(*_: Any) -> None:
    """the results of commands are not stored, so a retried command is executed again"""


@mutant("leader denies the uncertain", proposals.ProposalQueue, "handle_leadership_lost", "PySyncObj")
def _(_: Any, self: proposals.ProposalQueue, commit: int, leader: int | None) -> None:
    """a deposed leader reports that the uncommitted commands in its log did not take effect, although they still may"""
    waiting = [reply for *_, reply in self._waiting]
    self._waiting.clear()
    self.waiting_bytes = 0
    self._fail_commands(waiting, proposals.not_leader_error(leader))
    for index in [index for index in self._in_flight if index > commit]:
        self._fail_commands(self._in_flight.pop(index).replies, proposals.not_leader_error(leader))


@mutant("client denies the uncertain", retry.RetryState, "_final_error", "PySyncObj")
def _(original: Any, self: retry.RetryState, error: TrilithError | None, **facts: Any) -> Any:
    """a client that got no response reports that its command did not take effect"""
    self.may_have_happened = False
    return original(self, error, **facts)
