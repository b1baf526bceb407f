"""Compares a member's log history with each other member's history before they exchange Raft messages.

* A member with a conflicting history (`metaraft.raft.history`) gets no messages. So neither side can elect or lead the
  other.
* A member whose history conflicts with a majority is the fork. It exits, and its files are left unchanged.
* If two members conflict, a third member whose state is too old to match only one of them votes for neither.
* A member that lacks entries which it had acknowledged was **set back**, for example by a snapshot of its machine. Its
  vote could elect a leader without those entries. So it votes only if all voters are reachable, and only for the newest
  log.
* A member does not campaign while it lacks an entry that another member has reported as committed.
* A candidate whose history begins after the end of a majority's logs gets no vote. A true history cannot be so far
  ahead.

A member of release 0.3.0 or earlier cannot be compared, and is trusted. It must follow the leader, because only its
health report keeps the leader from raising the feature level while that member runs.
"""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.errors import UNDECODABLE, Corrupt, TrilithError
from cluster.idle import sleep_while_idle
from cluster.log import get_logger
from cluster.rpc.server import Channel
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import History, Method, decode_history, encode
from metaraft.raft.core import CoreStatus
from metaraft.raft.history import Landmark, fingerprint_log_entry, histories_conflict
from metaraft.raft.messages import Message, PreVote, PreVoteResponse, RequestVote, VoteResponse
from metaraft.server.start_wait import StartWait
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.database import Store

COMPARE_INTERVAL_S = 1.0
"""How often members compare their log histories while a forked cluster or a lost entry may affect an election.
Otherwise they compare them once per connection."""

COMPARE_TIMEOUT_S = 5.0
"""The timeout for comparing log histories with another member. A conflict found with a member also stays in force for
this long after that member's last response."""

_EMPTY_ENTRIES_MAX = 8  # how far back to search for an entry with data; each election adds an empty entry

_log = get_logger("metaraft")


class ForkDetected(Exception):
    """Raised when a majority of the members has a conflicting history. The process must exit and must not be
    restarted."""


class PeerHistories:
    """Tracks which of the other members share this member's log history, and may therefore get Raft messages.

    `on_change` is called with a slot and with whether that member may get messages from now on. The histories also
    carry the state of `start_wait`, so that a member knows it before it can be elected, and the member's `drive`.
    """

    def __init__(
        self,
        slot: int,
        journal: Journal,
        store: Store,
        status: Callable[[], CoreStatus],
        on_change: Callable[[int, bool], None],
        start_wait: StartWait,
        drive: Callable[[], str] = str,
    ) -> None:
        self._start_wait = start_wait
        self._slot = slot
        self._journal = journal
        self._store = store
        self._status = status
        self._on_change = on_change
        self._drive = drive
        self.drives: dict[int, str] = {}
        """The last known drive of each other member, by slot."""
        self._admitted: dict[int, History | None] = {}  # the value is None for a member of an earlier release
        self._contradicted_at: dict[int, float] = {}
        self._connections: dict[int, trio.CancelScope] = {}
        self._started_at = math.inf
        self._committed_entry = 0  # highest committed log index that another member has reported
        self._lost_entry = 0  # highest log index that this member had acknowledged but was found to lack

    @property
    def slots_with_forked_history(self) -> tuple[int, ...]:
        """The slots of the members whose log history conflicted with this member's history at the last comparison."""
        return tuple(sorted(self._contradicted_at))

    @property
    def has_lost_entries(self) -> bool:
        """Whether this member has lost entries that it had acknowledged, and has not caught up yet.

        It has caught up once it has committed an entry of the current term at or beyond the lost entries.
        """
        status = self._status()
        if 0 < self._lost_entry <= status.commit and self._journal.term_at(status.commit) == status.term:
            self._lost_entry = 0
        return self._lost_entry > 0

    @property
    def may_belong_to_forked_cluster(self) -> bool:
        """Whether this member might belong to a fork (a copy of the cluster that has run on its own), so that others
        should not rely on its membership.

        That is the case if it has no leader, and either conflicts with another member or started too recently for a
        comparison.
        """
        is_new = trio.current_time() < self._started_at + COMPARE_TIMEOUT_S and not self._admitted
        return self._status().leader is None and (is_new or bool(self._conflicting_slots()))

    def has_matching_history(self, slot: int) -> bool:
        return slot in self._admitted

    def may_send_raft_message(self, slot: int, message: Message) -> bool:
        if slot not in self._admitted:
            return False
        match message:
            case PreVote() | RequestVote():
                return self._journal.last_index >= self._committed_entry and self._may_support_candidate(
                    self._slot, slot
                )
            case PreVoteResponse(granted=True) | VoteResponse(granted=True):
                return self._may_support_candidate(slot, slot)
            case _:
                return True

    async def raise_if_in_forked_cluster(self, channels: Mapping[int, Channel]) -> None:
        """Check that this member's log history does not conflict with a majority of the members, and raise ForkDetected
        if it does.

        Before raising, it notifies the members of that majority, so that the status can report the fork. They may not
        have detected the conflict themselves.
        """
        membership = self._status().membership
        if len(others := sorted(self._conflicting_slots() & membership.quorum_slots)) >= membership.majority:
            verdict = encode(replace(self._own_log_history(), is_outvoted=True))
            for channel in [channels[slot] for slot in others if slot in channels]:
                with suppress(TrilithError):
                    await channel.call(Method.HISTORY, verdict, deadline=trio.current_time() + COMPARE_TIMEOUT_S)
            cause = f"members {' and '.join(map(str, others))} have committed different changes"
            raise ForkDetected(f"this member belongs to a copy of the cluster that has run on its own: {cause}")

    def handle_disconnect(self, slot: int) -> None:
        """Stop sending Raft messages to a disconnected member until its history has been compared again.

        The next connection may reach a member with different data.
        """
        self._set_peer_history_match(slot, is_same=False)
        if (connection := self._connections.pop(slot, None)) is not None:
            connection.cancel()

    async def compare_on_each_connection(self, slot: int, channel: Channel) -> None:
        """Compare histories with the member in `slot` on each new connection, until cancelled.

        Raises DiskFailed if the journal cannot be read.
        """
        self._started_at = min(self._started_at, trio.current_time())
        while True:
            await channel.wait_connected()
            with trio.CancelScope() as self._connections[slot]:
                while channel.connected:
                    await self._compare_with_peer(slot, channel)
                    await trio.sleep(COMPARE_INTERVAL_S)
                    while slot in self._admitted and not self._needs_new_comparison():
                        await sleep_while_idle(COMPARE_INTERVAL_S)

    def handle_history_request(self, slot: int, theirs: History) -> bytes:
        """Check the history in a peer's HISTORY request, and return this member's encoded history as the response.

        Raises DiskFailed if the journal cannot be read.
        """
        if theirs.is_outvoted or self._conflicts_with_history(theirs):
            self._record_comparison(slot, is_same=False)
            return encode(self._own_log_history())
        self._compare_start_states(slot, theirs)
        forks = tuple(one for one in self.slots_with_forked_history if one != slot)
        return encode(replace(self._history_for_peer(slot), forks=forks))

    # ---- comparing

    async def _compare_with_peer(self, slot: int, channel: Channel) -> None:
        try:
            body = await channel.call(
                Method.HISTORY, encode(self._history_for_peer(slot)), deadline=trio.current_time() + COMPARE_TIMEOUT_S
            )
            theirs = decode_history(body)
        except (TrilithError, *UNDECODABLE) as error:
            if isinstance(error, TrilithError) and error.code == "NoSuchMethod":
                self._set_peer_history_match(slot, is_same=True)
            return
        # Discards the response if the connection has closed since it arrived.
        await trio.lowlevel.checkpoint_if_cancelled()
        self._record_comparison(
            slot, is_same=(is_same := self._slot not in theirs.forks and not self._conflicts_with_history(theirs))
        )
        if is_same:
            self._compare_start_states(slot, theirs)
        self._set_peer_history_match(slot, is_same=is_same, history=theirs)
        # The peer's log starts after this member's log ends, so the two cannot be compared, and the peer may still be
        # from a fork (a diverged copy) of the cluster.
        if not is_same or self._journal.last_index < theirs.first_described_log_index:
            return
        self._committed_entry = max([self._committed_entry, *(one.entry for one in theirs.committed[-1:])])
        is_voter = self._status().membership.is_voter(self._slot, self._journal.incarnation)
        if is_voter and self._journal.last_index < theirs.acknowledged:
            if not self._lost_entry:
                _log.warning(
                    "set_back",
                    reason=f"this member has lost log entry {theirs.acknowledged}, which it had acknowledged",
                )
            self._lost_entry = max(self._lost_entry, theirs.acknowledged)

    def _record_comparison(self, slot: int, *, is_same: bool) -> None:
        if is_same:
            self._contradicted_at.pop(slot, None)
            return
        if slot not in self._contradicted_at:
            _log.error("other_history", reason=f"member {slot} has committed different changes than this member")
        self._contradicted_at[slot] = trio.current_time()

    def _set_peer_history_match(self, slot: int, *, is_same: bool, history: History | None = None) -> None:
        has_changed = is_same != (slot in self._admitted)
        self._admitted.pop(slot, None)
        if is_same:
            self._admitted[slot], self.drives[slot] = history, history.drive if history else ""
        if has_changed:
            self._on_change(slot, is_same)

    def _compare_start_states(self, slot: int, theirs: History) -> None:
        if slot in self._status().membership.quorum_slots:
            self._start_wait.compare_with_peer(theirs.start, has_majority_without_peer=self._has_majority_without(slot))

    def _has_majority_without(self, slot: int) -> bool:
        membership = self._status().membership
        return len(({self._slot, *self._admitted} - {slot}) & membership.quorum_slots) >= membership.majority

    def _history_for_peer(self, slot: int) -> History:
        start = self._start_wait.state_for_peer(has_majority_without_peer=self._has_majority_without(slot))
        return replace(self._own_log_history(), start=start)

    def _own_log_history(self) -> History:
        journal, commit = self._journal, self._status().commit
        recent = range(commit, max(journal.first_index, commit - _EMPTY_ENTRIES_MAX), -1)
        newest = next((one for one in map(self._entry_fingerprint_at, recent) if one.digest), None)
        ends = [Landmark(at, journal.term_at(at) or 0) for at in (journal.first_index, commit) if at <= commit]
        committed = tuple(sorted([*self._store.landmarks, *ends, *filter(None, [newest])]))
        end = self._entry_fingerprint_at(journal.last_index)
        forks = self.slots_with_forked_history
        return History(journal.incarnation, committed, end, self._store.acknowledged, forks, drive=self._drive())

    def _entry_fingerprint_at(self, index: int) -> Landmark:
        # An applied log entry may be unreadable, because it is damaged or is being removed by log compaction at this
        # moment.
        with translate_disk_errors(), suppress(Corrupt, IndexError):
            return fingerprint_log_entry(self._journal.entry(index))
        return Landmark(index, self._journal.term_at(index) or 0)

    def _conflicts_with_history(self, theirs: History) -> bool:
        term_at, commit = self._journal.term_at, self._status().commit
        logged = [Landmark(one.entry, term_at(one.entry) or 0) for one in theirs.committed if one.entry <= commit]
        shared = [one for one in (*theirs.committed, theirs.end) if one.digest and term_at(one.entry) == one.term]
        has_other_data = bool(shared) and histories_conflict(
            [last := max(shared), self._entry_fingerprint_at(last.entry)]
        )
        return has_other_data or histories_conflict(self._own_log_history().committed, logged, theirs.committed)

    # ---- elections

    def _conflicting_slots(self) -> set[int]:
        return {slot for slot, at in self._contradicted_at.items() if trio.current_time() < at + COMPARE_TIMEOUT_S}

    def _needs_new_comparison(self) -> bool:
        """Return whether the log histories of the members must be compared again, because `_may_support_candidate`
        needs the peers' current state."""
        starts = (one.first_described_log_index for one in self._admitted.values() if one is not None)
        return (
            self.has_lost_entries
            or bool(self._conflicting_slots())
            or max(starts, default=0) > self._journal.last_index
        )

    def _may_support_candidate(self, candidate: int, peer: int) -> bool:
        if (theirs := self._admitted[peer]) is None:
            return True
        if not self._conflicting_slots().issubset(theirs.forks):
            return False
        membership, known = self._status().membership, {slot: one for slot, one in self._admitted.items() if one}
        if candidate == peer and self._journal.last_index < theirs.first_described_log_index:
            voters = (one for slot, one in known.items() if membership.is_voter(slot, one.incarnation))
            if 1 + sum(one.end.entry < theirs.first_described_log_index for one in voters) >= membership.majority:
                return False
        ends = {slot: (one.end.term, one.end.entry) for slot, one in known.items()}
        ends[self._slot] = self._journal.last_term, self._journal.last_index
        return not self.has_lost_entries or all(
            slot in ends and ends[slot] <= ends[candidate] for slot in membership.voters
        )
