"""Log replication, commit index and leadership: PySyncObj's class with its faulty methods overridden.

PySyncObj keeps the step-down, and what `metaraft.raft.elections` leaves to it. Replaced, and why:
* Its handler of appends truncates matching entries, and its responses have no term: `metaraft.raft.log.take`.
* Its sending of appends goes back after each response, has no limit, and falls back to dumps: `metaraft.raft.progress`.
* A new leader's no-op could be committed by its own vote before any sync: it is added after the tick.
* It walks the log in each step to commit, and unpickles commands to apply them: here only the commit index rises, and
  the caller reads the log up to it.
* Its membership changes are not used: `metaraft.raft.membership`.

Source: pysyncobj 0.3.17, `syncobj.py`; Ongaro and Ousterhout (2014); Ongaro's dissertation, 3.10 and 4.
"""

from operator import attrgetter

from metaraft.raft.elections import CANDIDATE, FOLLOWER, LEADER, Elector
from metaraft.raft.log import Accepted, BrokenInvariant, LostEntries, take
from metaraft.raft.membership import Change, LeaderProgress, encode_change
from metaraft.raft.messages import (
    AppendEntries,
    AppendResponse,
    EntriesLost,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    SlowSync,
    TimeoutNow,
    VoteResponse,
    requester_of,
)
from metaraft.raft.progress import Peer
from metaraft.raft.pysyncobj_adapter import Node, clock

_IDLE_SHARE = 0.28
"""Idle heartbeats come before a notice for direct reads expires, and after about half of the shortest election timeout.
Their responses come after about half of `leader_fallback_s`."""

_ROUND_TRIP = attrgetter("round_trip_s")


class Member(Elector):
    """The complete engine of one member."""

    sequence = 0
    """The highest sequence number of an append sent."""
    heartbeat_due = False
    is_idle = False
    transfer: int | None = None
    """The slot that leadership is being transferred to."""
    _transfer_until = 0.0
    _won_term: int | None = None
    _noop_index = 0
    _heartbeat_commit: int | None = None  # that the last heartbeat has carried, if it was an append

    # ---- state

    @property
    def commit(self) -> int:
        return self._SyncObj__raftCommitIndex

    @property
    def may_read(self) -> bool:
        """Whether this leader has committed an entry of its own term, and so knows all earlier commits."""
        return self._SyncObj__raftState == LEADER and self._SyncObj__raftCommitIndex >= self._noop_index

    def confirmed_since(self, sequence: int) -> bool:
        """Whether a majority, this leader included, has responded to appends numbered above `sequence`."""
        return 1 + sum([peer.confirmed > sequence for peer in self._voters.values()]) >= self.majority

    def follower_progress(self) -> LeaderProgress:
        """What membership changes and transfers are decided on."""
        recent = clock.now - self._timings.election_timeout_max_s
        matches = {slot: peer.match for slot, peer in self.peers.items() if peer.responded_at >= recent}
        return LeaderProgress(self.slot, self.may_read, self.commit, self.log.last_index, matches)

    def next_timer(self) -> float:
        """When the next timer expires."""
        if self.state == LEADER:
            return self._SyncObj__newAppendEntriesTime
        if self._pre_votes is not None or self.state == CANDIDATE:
            return min(self._request_votes_at, self._SyncObj__raftElectionDeadline)
        return self._SyncObj__raftElectionDeadline

    def connected(self, slot: int, connected: bool) -> None:
        self._connected = self._connected | {slot} if connected else self._connected - {slot}
        peer = self.peers.get(slot)
        if peer is None:
            return
        peer.connected = connected
        if connected:
            peer.reconnected(self.log.last_index)
            self._request_votes_at = 0.0

    # ---- one step, in its order

    def postpone_timers(self, seconds: float) -> None:
        """This member has waited `seconds` for its disk. It has asked nobody meanwhile, so nobody is late."""
        self._SyncObj__raftElectionDeadline += seconds
        self._transfer_until += seconds
        for node in self._SyncObj__lastResponseTime:
            self._SyncObj__lastResponseTime[node] += seconds
        for peer in self.peers.values():
            peer.responded_at += seconds

    def receive(self, slot: int, incarnation: str, message: Message) -> None:
        """Process one message. Ignored are those from a removed slot, a retired incarnation, or a slot that is neither
        in the membership nor connected; and responses for another incarnation, or not from the assigned one."""
        requester, is_known = requester_of(message), slot in self.peers or slot in self._connected
        if not is_known or self.history.committed(self.commit).excludes(slot, incarnation):
            return
        if requester is None or (requester == self._incarnation and self.membership.is_assigned(slot, incarnation)):
            self.outbox.requester = incarnation
            self._SyncObj__onMessageReceived(Node(slot), message)

    def tick(self) -> None:
        """Timers, campaign, commit index, and step-down."""
        if self.state == LEADER:
            self.advance_commit()
            if clock.now >= self._transfer_until:
                self.transfer = None
            if clock.now < self._SyncObj__newAppendEntriesTime:
                return  # the library's tick is slow, and its step-down can wait for the next heartbeat
        elif (
            self.state == FOLLOWER and self._won_term is self.transfer is None and clock.now + 0.001 < self.next_timer()
        ):
            return  # no timer is due, and the library's tick is slow
        else:
            self._maybe_begin_pre_vote()
        led = self.state == LEADER
        if led or self._is_election_due():
            self.doTick(0.0)
        if led and self.state != LEADER:
            self._hand_over_to_best_voter()
        self._cancel_campaign()
        if self._won_term is not None:
            if self._won_term == self.term and self.state == CANDIDATE:
                self._start_leading()
            self._won_term = None
        if self.state != LEADER:
            self.transfer = None
            self._request_votes()

    def propose(self, data: bytes) -> tuple[int, int]:
        assert self.state == LEADER
        index = self.log.last_index + 1
        self.log.add(index, self.term, data)
        return index, self.term

    def change(self, change: Change) -> tuple[int, int]:
        """Append a membership change as the leader: it is in force at once."""
        data = encode_change(change)
        place = self.propose(data)
        self.history.appended(*place, data)
        self._membership_changed()
        return place

    def transfer_leadership(self, slot: int) -> None:
        """Transfer leadership to a voter: it gets `TimeoutNow` once it has the whole log. Expires after the longest
        election timeout."""
        self.transfer = slot
        self._transfer_until = clock.now + self._timings.election_timeout_max_s

    def _hand_over_to_best_voter(self) -> None:
        """This leader has stepped down because no majority responded in time. Its messages may still arrive: then the
        reachable voter with the longest matching log can campaign at once, without waiting for an election timeout."""
        reachable = (peer for peer in self._voters.values() if peer.connected)
        successor = max(reachable, key=lambda peer: (peer.match, -peer.slot), default=None)
        if successor is not None:
            self.outbox.post(successor.slot, TimeoutNow(self.term))

    def send_appends(self, *, for_reads: bool) -> None:
        """Send followers the entries they lack; at least a heartbeat to each if one is due, and `for_reads` to enough
        for a majority."""
        to_all = self.heartbeat_due or (for_reads and not self._choose_majority())
        self.heartbeat_due = False
        batches: dict[int, tuple[tuple[tuple[int, bytes], ...], int]] = {}
        last_index = self.log.last_index
        for peer in self.peers.values():
            if not peer.connected:
                continue
            prev = last_index if peer.next <= last_index and peer.needs_snapshot(self.log) else peer.next - 1
            if prev < last_index and peer.can_send():
                # one per step, so that a lagging follower does not delay the others; its response brings the next
                if prev not in batches:
                    entries = self.log.entries(prev + 1, last_index + 1, self._limits.append_bytes_max)
                    batches[prev] = tuple([(e.term, e.data) for e in entries]), sum([len(e.data) for e in entries])
                self._append(peer, prev, *batches[prev])
            elif to_all or peer.send_now:
                self._append(peer, prev, (), 0)
            if peer.slot == self.transfer and peer.match == self.log.last_index:
                self.outbox.post(peer.slot, TimeoutNow(self.term))

    def _choose_majority(self) -> bool:
        """Mark the fastest voters that make a majority for an append. False if one of them is busy or may be down. One
        that fails from now on delays reads until the next heartbeat."""
        fastest = sorted(self._voters.values(), key=_ROUND_TRIP)[: self.majority - 1]
        for peer in fastest:
            if not peer.is_idle:
                return False
            peer.send_now = True
        return True

    # ---- messages

    def _SyncObj__onMessageReceived(self, node: Node, message: Message) -> None:  # noqa: N802
        match message:
            case AppendEntries():
                self._on_append(node, message)
            case AppendResponse():
                self._on_append_response(node, message)
            case PreVote():
                self._on_pre_vote(node.id, message)
            case PreVoteResponse():
                self._on_pre_vote_response(node.id, message)
            case RequestVote():
                self._on_request_vote(node, message)
            case VoteResponse():
                self._on_vote_response(node, message)
            case TimeoutNow():
                self._on_timeout_now(node.id, message)
            case EntriesLost():
                self._on_entries_lost(node.id, message)
            case SlowSync():
                self._on_slow_sync(node, message)

    def _on_slow_sync(self, node: Node, message: SlowSync) -> None:
        """Restart the timers that wait for the sender. The message confirms no entry and no read."""
        if message.term < self.term:
            return
        if self.state != LEADER:
            if message.leader in (None, node.id):  # the sender syncs a vote, or leads
                self._pre_votes = None
                self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
            if message.leader == self.leader == node.id:
                self._leader_heard_at = clock.now
            return
        if node.id == self.transfer:
            self._transfer_until = clock.now + self._timings.election_timeout_max_s
        if message.leader == self.slot and self.membership.is_assigned(node.id, self.outbox.requester):
            self.peers[node.id].responded_at = clock.now
            if node.id in self._voters:
                self._SyncObj__lastResponseTime[node] = clock.now

    def _on_append(self, node: Node, message: AppendEntries) -> None:
        if message.term < self.term:
            self._respond_to_append(node, message, accepted=False, index=0)
            return
        if message.term > self.term:
            self._adopt(message.term)
        if self.state == LEADER or self.leader not in (None, node.id):
            raise BrokenInvariant(f"slot {node.id} leads term {message.term}, and so does slot {self.leader}")
        self._pre_votes = None
        self._leader_heard_at = clock.now
        self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
        self._SyncObj__raftLeader = node
        self._SyncObj__setState(FOLLOWER)
        taken = take(self.log, message, self.commit)
        if isinstance(taken, Accepted):
            before = self.membership
            self.history.followed(self.log, message, self.commit)
            if self.membership is not before:
                self._membership_changed()
            self._SyncObj__raftCommitIndex = max(self.commit, min(message.commit, taken.index))
            self._respond_to_append(node, message, accepted=True, index=taken.index)
        else:
            self._respond_to_append(node, message, accepted=False, index=taken.index, hint_term=taken.term)

    def _respond_to_append(
        self, node: Node, to: AppendEntries, *, accepted: bool, index: int, hint_term: int = 0
    ) -> None:
        response = AppendResponse(self.term, to.sequence, accepted, index, hint_term, self.outbox.requester)
        self.outbox.post(node.id, response)

    def _on_append_response(self, node: Node, message: AppendResponse) -> None:
        if message.term > self.term:
            self._adopt(message.term)
            return
        if message.term < self.term or self.state != LEADER:
            return
        peer = self.peers[node.id]
        if peer.answered(message, self.log, clock.now):
            if node.id in self._voters:
                self._SyncObj__lastResponseTime[node] = clock.now
            if peer.lost_entries:
                match_term = self.log.term_at(peer.match) or 0
                self.outbox.post(node.id, EntriesLost(self.term, peer.incarnation, peer.match, match_term))

    def _on_entries_lost(self, slot: int, message: EntriesLost) -> None:
        """Within a term the matching part of a follower's log only grows: if some of it is missing, the disk lost
        it."""
        if (message.term, slot, message.incarnation) != (self.term, self.leader, self._incarnation):
            return
        kept = self.log.term_at(message.index)
        other = message.index_term != 0 and kept not in (None, message.index_term)  # 0: the leader has cut it off
        if message.index > self.log.last_index or other:
            raise LostEntries(
                f"slot {self.slot} had acknowledged entry {message.index}, which its log up to {self.log.last_index} "
                "lacks: its folder was reset to an older copy, or its disk lost synced data"
            )

    # ---- leading

    def advance_commit(self) -> None:
        """Commit what a majority has, if it is of this term: below the no-op nothing is committed by counting (figure
        8). The leader counts with its last index, since a step starts with the whole log synced. The library's own rule
        has no effect, because its match indexes are never updated."""
        commit, last_index = self.commit, self.log.last_index
        if commit == last_index:
            return
        matches = [last_index] + [peer.match for peer in self._voters.values()]
        matches.sort()
        index = matches[-self.majority] if len(matches) >= self.majority else 0
        if index >= self._noop_index and index > commit:
            self._SyncObj__raftCommitIndex = index

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        self._won_term = self.term

    def _start_leading(self) -> None:
        self._cancel_pre_vote()
        for peer in self.peers.values():
            peer.reset(self.log.last_index)
        self._noop_index = self.log.last_index + 1
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        timings, peers = self._timings, self.peers.values()
        idle_s = _IDLE_SHARE * min(
            10 * timings.heartbeat_s, 2 * timings.election_timeout_min_s, timings.leader_fallback_s
        )
        rests = self.is_idle and idle_s > timings.heartbeat_s
        self._SyncObj__newAppendEntriesTime = clock.now + (idle_s if rests else timings.heartbeat_s)
        if rests and self._heartbeat_commit == self.log.last_index and all(peer.is_idle for peer in peers):
            self._heartbeat_commit = None
            for peer in peers:
                self.outbox.post(peer.slot, SlowSync(self.term, self.slot, 0))
        else:
            self._heartbeat_commit, self.heartbeat_due = self.commit, True

    def _append(self, peer: Peer, prev: int, entries: tuple[tuple[int, bytes], ...], size: int) -> None:
        self.sequence += 1
        prev_term = self.log.term_at(prev)
        assert prev_term is not None, prev
        peer.sent(self.sequence, prev, prev + len(entries), size, clock.now)
        peer.sent_commit = self.commit
        self.outbox.post(peer.slot, AppendEntries(self.term, self.sequence, self.commit, prev, prev_term, entries))

    # ---- called by the library

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Does nothing: the caller reads the journal. (False: no appends are due for it.)"""
        return False

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Does nothing: commands come through `propose`, and are never forwarded."""

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Does nothing: the owner of the log truncates it, and no dump is made."""
