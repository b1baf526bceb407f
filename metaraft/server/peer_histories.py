"""A member compares its history with each other member's history, before it sends that member a message of Raft.

* A member of another history (`metaraft.raft.history`) gets no message. So neither side can elect or lead the other.
* A member that a majority contradicts is the fork. It ends, and its files stay as they are.
* If two members contradict each other, a third one that is too old to take a side elects neither of them.
* A member that lacks entries which it had acknowledged was **set back**, as by a snapshot of its machine. Its vote
  could elect a leader without those entries. So it votes only if all voters are there, and only for the newest log.
* A member does not campaign while it lacks an entry that another member has shown as committed.
* A candidate whose history begins after the logs of a majority gets no vote. A true history cannot be so far ahead.

A member of an earlier release cannot be compared, and is trusted.
"""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.errors import UNDECODABLE, Corrupt, TrilithError
from cluster.idle import doze
from cluster.log import get_logger
from cluster.rpc.server import Channel
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import History, Method, decode_history, encode
from metaraft.raft.core import CoreStatus
from metaraft.raft.history import Landmark, contradict, landmark_of
from metaraft.raft.messages import Message, PreVote, PreVoteResponse, RequestVote, VoteResponse
from metaraft.storage.applier import failing_disk
from metaraft.storage.database import Store

COMPARE_S = 1.0
"""Interval of the comparisons while a fork or a lost entry may affect an election. Otherwise each
connection has one comparison."""

PATIENCE_S = 5.0
"""The timeout of a comparison, and how long a contradiction counts after its member was last heard."""

_EMPTY_ENTRIES_MAX = 8  # each election adds one

_log = get_logger("metaraft")


class IsFork(Exception):
    """A majority of the members has another history: end the process and do not restart it."""


class PeerHistories:
    """What one member knows about the histories of the others. `on_change` gets a slot, and whether that member may get
    messages from now on."""

    def __init__(
        self,
        slot: int,
        journal: Journal,
        store: Store,
        status: Callable[[], CoreStatus],
        on_change: Callable[[int, bool], None],
    ) -> None:
        self._slot = slot
        self._journal = journal
        self._store = store
        self._status = status
        self._on_change = on_change
        self._admitted: dict[int, History | None] = {}  # None: of an earlier release
        self._contradicted_at: dict[int, float] = {}
        self._connections: dict[int, trio.CancelScope] = {}
        self._started_at = math.inf
        self._committed_entry = 0  # the highest that another member has shown
        self._lost_entry = 0  # acknowledged, and missing at a comparison

    @property
    def forks(self) -> tuple[int, ...]:
        """The slots that had another history when they were last heard."""
        return tuple(sorted(self._contradicted_at))

    @property
    def is_set_back(self) -> bool:
        """True until this member has committed an entry of a present leader, beyond what it had lost."""
        status = self._status()
        if 0 < self._lost_entry <= status.commit and self._journal.term_at(status.commit) == status.term:
            self._lost_entry = 0
        return self._lost_entry > 0

    @property
    def may_be_fork(self) -> bool:
        """Whether others should not rely on this member's membership: without a leader, it either has a rival, or has
        started so recently that the others may not have compared it."""
        is_new = trio.current_time() < self._started_at + PATIENCE_S and not self._admitted
        return self._status().leader is None and (is_new or bool(self._rivals()))

    def is_admitted(self, slot: int) -> bool:
        return slot in self._admitted

    def may_send(self, slot: int, message: Message) -> bool:
        if slot not in self._admitted:
            return False
        match message:
            case PreVote() | RequestVote():
                return self._journal.last_index >= self._committed_entry and self._may_elect(self._slot, slot)
            case PreVoteResponse(granted=True) | VoteResponse(granted=True):
                return self._may_elect(slot, slot)
            case _:
                return True

    async def require_majority(self, channels: Mapping[int, Channel]) -> None:
        """Raises IsFork if a majority contradicts this member. It first tells those members, so that the status can
        name the fork: they may not have seen the contradiction from their side."""
        membership = self._status().membership
        if len(others := sorted(self._rivals() & membership.counted)) >= membership.majority:
            verdict = encode(replace(self._own(), is_outvoted=True))
            for channel in [channels[slot] for slot in others if slot in channels]:
                with suppress(TrilithError):
                    await channel.call(Method.HISTORY, verdict, deadline=trio.current_time() + PATIENCE_S)
            cause = f"the members in the slots {' and '.join(map(str, others))} have committed other changes"
            raise IsFork(f"this member is from a copy of the cluster that has run on its own: {cause}")

    def disconnected(self, slot: int) -> None:
        """The next connection may lead to another folder."""
        self._admit(slot, is_same=False)
        if (connection := self._connections.pop(slot, None)) is not None:
            connection.cancel()

    async def follow(self, slot: int, channel: Channel) -> None:
        """Compare the member behind each connection of a channel, until cancelled. Raises DiskFailed."""
        self._started_at = min(self._started_at, trio.current_time())
        while True:
            await channel.wait_connected()
            with trio.CancelScope() as self._connections[slot]:
                while channel.connected:
                    await self._compare(slot, channel)
                    await trio.sleep(COMPARE_S)
                    while slot in self._admitted and not self._needs_news():
                        await doze(COMPARE_S)

    def respond(self, slot: int, theirs: History) -> bytes:
        """The response to HISTORY. Raises DiskFailed."""
        if theirs.is_outvoted or self._contradicts(theirs):
            self._note(slot, is_same=False)
            return encode(self._own())
        return encode(replace(self._own(), forks=tuple(one for one in self.forks if one != slot)))

    # ---- comparing

    async def _compare(self, slot: int, channel: Channel) -> None:
        try:
            body = await channel.call(Method.HISTORY, encode(self._own()), deadline=trio.current_time() + PATIENCE_S)
            theirs = decode_history(body)
        except (TrilithError, *UNDECODABLE) as error:
            if isinstance(error, TrilithError) and error.code == "NoSuchMethod":
                self._admit(slot, is_same=True)
            return
        await trio.lowlevel.checkpoint_if_cancelled()  # the connection has ended since the response
        self._note(slot, is_same=(is_same := self._slot not in theirs.forks and not self._contradicts(theirs)))
        self._admit(slot, is_same=is_same, history=theirs)
        if not is_same or self._journal.last_index < theirs.first_entry:  # then it may be a fork all the same
            return
        self._committed_entry = max([self._committed_entry, *(one.entry for one in theirs.committed[-1:])])
        is_voter = self._status().membership.votes(self._slot, self._journal.incarnation)
        if is_voter and self._journal.last_index < theirs.acknowledged:
            if not self._lost_entry:
                _log.warning("set_back", reason=f"this member had entry {theirs.acknowledged}, and has lost it")
            self._lost_entry = max(self._lost_entry, theirs.acknowledged)

    def _note(self, slot: int, *, is_same: bool) -> None:
        if is_same:
            self._contradicted_at.pop(slot, None)
            return
        if slot not in self._contradicted_at:
            _log.error("other_history", reason=f"the member in slot {slot} has committed other changes than this one")
        self._contradicted_at[slot] = trio.current_time()

    def _admit(self, slot: int, *, is_same: bool, history: History | None = None) -> None:
        has_changed = is_same != (slot in self._admitted)
        self._admitted.pop(slot, None)
        if is_same:
            self._admitted[slot] = history
        if has_changed:
            self._on_change(slot, is_same)

    def _own(self) -> History:
        journal, commit = self._journal, self._status().commit
        recent = range(commit, max(journal.first_index, commit - _EMPTY_ENTRIES_MAX), -1)
        newest = next((one for one in map(self._landmark, recent) if one.digest), None)
        ends = [Landmark(at, journal.term_at(at) or 0) for at in (journal.first_index, commit) if at <= commit]
        committed = tuple(sorted([*self._store.landmarks, *ends, *filter(None, [newest])]))
        end = self._landmark(journal.last_index)
        return History(journal.incarnation, committed, end, self._store.acknowledged, self.forks)

    def _landmark(self, index: int) -> Landmark:
        with failing_disk(), suppress(Corrupt, IndexError):  # an applied entry may be damaged, or just being cut
            return landmark_of(self._journal.entry(index))
        return Landmark(index, self._journal.term_at(index) or 0)

    def _contradicts(self, theirs: History) -> bool:
        term_at, commit = self._journal.term_at, self._status().commit
        logged = [Landmark(one.entry, term_at(one.entry) or 0) for one in theirs.committed if one.entry <= commit]
        shared = [one for one in (*theirs.committed, theirs.end) if one.digest and term_at(one.entry) == one.term]
        has_other_data = bool(shared) and contradict([last := max(shared), self._landmark(last.entry)])
        return has_other_data or contradict(self._own().committed, logged, theirs.committed)

    # ---- elections

    def _rivals(self) -> set[int]:
        return {slot for slot, at in self._contradicted_at.items() if trio.current_time() < at + PATIENCE_S}

    def _needs_news(self) -> bool:
        """Whether `_may_elect` needs the present state of the others."""
        starts = (one.first_entry for one in self._admitted.values() if one is not None)
        return self.is_set_back or bool(self._rivals()) or max(starts, default=0) > self._journal.last_index

    def _may_elect(self, candidate: int, peer: int) -> bool:
        if (theirs := self._admitted[peer]) is None:
            return True
        if not self._rivals().issubset(theirs.forks):
            return False
        membership, known = self._status().membership, {slot: one for slot, one in self._admitted.items() if one}
        if candidate == peer and self._journal.last_index < theirs.first_entry:
            voters = (one for slot, one in known.items() if membership.votes(slot, one.incarnation))
            if 1 + sum(one.end.entry < theirs.first_entry for one in voters) >= membership.majority:
                return False
        ends = {slot: (one.end.term, one.end.entry) for slot, one in known.items()}
        ends[self._slot] = self._journal.last_term, self._journal.last_index
        return not self.is_set_back or all(slot in ends and ends[slot] <= ends[candidate] for slot in membership.voters)
