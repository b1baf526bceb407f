"""Log replication, the commit index and leadership: PySyncObj's `SyncObj` class with its faulty methods overridden.

PySyncObj still handles the leader's step-down, and the parts that `metaraft.raft.elections` leaves to it. The following
parts are replaced:
* PySyncObj's handler of AppendEntries truncates matching entries, and its responses have no term.
  `metaraft.raft.log.append_from_leader` replaces it.
* PySyncObj's sender of AppendEntries rewinds after each response, has no limit, and falls back to full dumps.
  `metaraft.raft.progress` replaces it.
* A new leader's no-op entry could be committed by the leader's own vote before any sync. Here the no-op is appended
  after the tick.
* PySyncObj walks the log in each step to commit, and unpickles commands to apply them. Here only the commit index
  advances, and the caller reads the log up to that index.
* PySyncObj's membership changes are not used. `metaraft.raft.membership` replaces them.

Source: pysyncobj 0.3.17, `syncobj.py`; Ongaro and Ousterhout (2014); Ongaro's dissertation, 3.10 and 4.
"""

import math
from operator import attrgetter

from metaraft.raft.elections import CANDIDATE, FOLLOWER, LEADER, Elector
from metaraft.raft.log import AppendAccepted, BrokenInvariant, LostEntries, append_from_leader
from metaraft.raft.membership import Change, LeaderProgress, encode_membership_change
from metaraft.raft.messages import (
    HUNG_SYNC_S,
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
    get_requester_incarnation,
)
from metaraft.raft.progress import FollowerProgress
from metaraft.raft.pysyncobj_adapter import Node, clock

_IDLE_HEARTBEAT_FRACTION = 0.28
"""The heartbeat interval of an idle leader, as a fraction of the shortest timeout that depends on heartbeats.

With this value, a heartbeat arrives before the Raft state that a member publishes for direct reads expires, and after
about half of the shortest election timeout. Only every second heartbeat gets a response, so responses arrive after
about half of `leader_fallback_s`.
"""

_ROUND_TRIP = attrgetter("round_trip_s")


class RaftEngine(Elector):
    """The complete Raft algorithm of one member: `Elector` plus log replication and leadership."""

    sequence = 0
    """The highest sequence number among the AppendEntries messages sent so far."""
    heartbeat_due = False
    is_idle = False
    commit_max: float = math.inf
    """The last index that may be committed. A leader's no-op is exempt, because reads need it."""
    transfer: int | None = None
    """The slot of the member that leadership is being transferred to, or None if no transfer is in progress."""
    _transfer_until = 0.0
    _won_term: int | None = None
    _noop_index = 0
    # Commit index sent in the last heartbeat; None if it was only a `SlowSync` keep-alive.
    _heartbeat_commit: int | None = None

    # ---- state

    @property
    def commit(self) -> int:
        return self._SyncObj__raftCommitIndex

    @property
    def may_read(self) -> bool:
        """Whether this member is the leader and has committed an entry of its own term, so that its commit index is
        current."""
        return self._SyncObj__raftState == LEADER and self._SyncObj__raftCommitIndex >= self._noop_index

    @property
    def committable_index(self) -> int:
        """The last index of a leader's log that `commit_max` allows it to commit."""
        return int(min(self.log.last_index, max(self.commit_max, self._noop_index)))

    def majority_confirmed_since(self, sequence: int) -> bool:
        """Return whether a majority, including this leader, has responded to an append numbered above `sequence`."""
        return 1 + sum([peer.confirmed > sequence for peer in self._voters.values()]) >= self.majority

    def follower_progress(self) -> LeaderProgress:
        """Return the leader's view of its followers, which decides whether a membership change or a transfer is
        allowed."""
        recent = clock.now - self._timings.election_timeout_max_s
        matches = {slot: peer.match for slot, peer in self.peers.items() if peer.responded_at >= recent}
        return LeaderProgress(self.slot, self.may_read, self.commit, self.log.last_index, matches)

    def next_timer_deadline(self) -> float:
        """Return the time at which the next heartbeat, vote request or election is due."""
        if self.state == LEADER:
            return self._SyncObj__newAppendEntriesTime
        if self._pre_votes is not None or self.state == CANDIDATE:
            return min(self._request_votes_at, self._SyncObj__raftElectionDeadline)
        return self._SyncObj__raftElectionDeadline

    def set_peer_connected(self, slot: int, connected: bool) -> None:
        self._connected = self._connected | {slot} if connected else self._connected - {slot}
        peer = self.peers.get(slot)
        if peer is None:
            return
        peer.connected = connected
        if connected:
            peer.handle_reconnect(self.log.last_index)
            self._request_votes_at = 0.0

    # ---- the phases of one step, in order

    def postpone_timers(self, seconds: float) -> None:
        """Delay all timeouts by the `seconds` that this member has spent waiting for its disk.

        The member sent no requests during that time, so no peer should count as late.
        """
        self._SyncObj__raftElectionDeadline += seconds
        self._transfer_until += seconds
        for node in self._SyncObj__lastResponseTime:
            self._SyncObj__lastResponseTime[node] += seconds
        for peer in self.peers.values():
            peer.responded_at += seconds

    def receive(self, slot: int, incarnation: str, message: Message) -> None:
        """Process one Raft message from a peer.

        A message is ignored if it comes from a removed slot, a replaced incarnation, or a slot that is neither in the
        membership nor connected. A response is also ignored if it is addressed to another incarnation, or does not come
        from the incarnation assigned to the slot.
        """
        requester, is_known = get_requester_incarnation(message), slot in self.peers or slot in self._connected
        if not is_known or self.history.committed_membership(self.commit).is_replaced_or_removed(slot, incarnation):
            return
        if requester is None or (requester == self._incarnation and self.membership.is_assigned(slot, incarnation)):
            self.outbox.requester = incarnation
            self._SyncObj__onMessageReceived(Node(slot), message)

    def tick(self) -> None:
        """Run the timers: campaign if an election is due, advance the commit index, and step down without a quorum."""
        if self._SyncObj__raftState == LEADER:
            self.advance_commit_index()
            if clock.now >= self._transfer_until:
                self.transfer = None
            if clock.now < self._SyncObj__newAppendEntriesTime:
                return  # PySyncObj's tick is slow, and its step-down check can wait for the next heartbeat
            if self.majority == 1 and self.commit < self.log.last_index:
                self._SyncObj__sendAppendEntries()
                return  # PySyncObj's tick would commit the entries of a sole voter beyond `commit_max`
        elif (
            self.state == FOLLOWER
            and self._won_term is self.transfer is None
            and clock.now + 0.001 < self.next_timer_deadline()
        ):
            return  # skips PySyncObj's slow tick, because no timer is due
        else:
            self._maybe_begin_pre_vote()
        led = self.state == LEADER
        if led or self._is_election_due():
            self.doTick(0.0)
        if led and self.state != LEADER:
            self._ask_best_voter_to_campaign()
        self._cancel_triggered_election()
        if self._won_term is not None:
            if self._won_term == self.term and self.state == CANDIDATE:
                self._start_leading()
            self._won_term = None
        if self.state != LEADER:
            self.transfer = None
            self._request_votes()

    def propose(self, data: bytes) -> tuple[int, int]:
        assert self._SyncObj__raftState == LEADER
        index, term = self.log.last_index + 1, self._SyncObj__raftCurrentTerm
        self.log.add(index, term, data)
        return index, term

    def propose_membership_change(self, change: Change) -> tuple[int, int]:
        """Append a membership change to the leader's log, and return its index and term. It takes effect
        immediately."""
        data = encode_membership_change(change)
        position = self.propose(data)
        self.history.record_appended_entry(*position, data)
        self._apply_membership()
        return position

    def transfer_leadership(self, slot: int) -> None:
        """Start transferring leadership to a voter, which gets `TimeoutNow` once it has the entire log.

        The transfer expires after the longest election timeout.
        """
        self.transfer = slot
        self._transfer_until = clock.now + self._timings.election_timeout_max_s

    def _ask_best_voter_to_campaign(self) -> None:
        """Send `TimeoutNow` to the reachable voter with the longest matching log, after stepping down for lack of a
        quorum.

        No majority has responded in time, but this member's outgoing messages may still arrive. If so, that voter can
        campaign immediately, without waiting for an election timeout.
        """
        reachable = (peer for peer in self._voters.values() if peer.connected)
        successor = max(reachable, key=lambda peer: (peer.match, -peer.slot), default=None)
        if successor is not None:
            self.outbox.queue_message(successor.slot, TimeoutNow(self.term))

    def send_appends(self, *, for_reads: bool) -> None:
        """Send each follower the entries that it lacks.

        If a heartbeat is due, every follower gets at least an empty append. With `for_reads`, enough followers for a
        majority get one.
        """
        to_all = self.heartbeat_due or (for_reads and not self._schedule_appends_to_fastest_majority())
        self.heartbeat_due = False
        batches: dict[int, tuple[tuple[tuple[int, bytes], ...], int]] = {}
        last_index = self.log.last_index
        for peer in self.peers.values():
            if not peer.connected:
                continue
            prev = last_index if peer.next <= last_index and peer.needs_snapshot(self.log) else peer.next - 1
            if prev < last_index and peer.can_send_entries():
                # Send one batch per step, so that a lagging follower does not delay the others. The follower's response
                # triggers the next batch.
                if prev not in batches:
                    entries = self.log.entries(prev + 1, last_index + 1, self._limits.append_bytes_max)
                    batches[prev] = tuple([(e.term, e.data) for e in entries]), sum([len(e.data) for e in entries])
                self._send_append(peer, prev, *batches[prev])
            elif to_all or peer.send_now:
                self._send_append(peer, prev, (), 0)
            if peer.slot == self.transfer and peer.match == self.log.last_index:
                self.outbox.queue_message(peer.slot, TimeoutNow(self.term))

    def _schedule_appends_to_fastest_majority(self) -> bool:
        """Schedule an append to the fastest voters that make up a majority. Return False if one of them is busy or may
        be down.

        If a chosen voter fails afterwards, reads are delayed until the next heartbeat.
        """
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
        """Handle a `SlowSync` keep-alive message by restarting the timeouts that wait for its sender. The message does
        not acknowledge any log entry, and does not confirm any read."""
        if message.term < self.term:
            return
        if self.state != LEADER:
            # The sender is waiting for its vote to be synced to disk, or is the leader.
            if message.leader in (None, node.id):
                self._pre_votes = None
                self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
            if message.leader == self.leader == node.id:
                self._leader_heard_at = clock.now
            return
        if node.id == self.transfer and message.waited_ms <= 1000 * HUNG_SYNC_S:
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
            self._become_follower(message.term)
        if self.state == LEADER or self.leader not in (None, node.id):
            raise BrokenInvariant(
                f"term {message.term} has two leaders: the members in slots {node.id} and {self.leader}"
            )
        self._pre_votes = None
        self._leader_heard_at = clock.now
        self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
        self._SyncObj__raftLeader = node
        self._SyncObj__setState(FOLLOWER)
        taken = append_from_leader(self.log, message, self.commit)
        if isinstance(taken, AppendAccepted):
            before = self.membership
            self.history.record_leader_append(self.log, message, self.commit)
            if self.membership is not before:
                self._apply_membership()
            self._SyncObj__raftCommitIndex = max(self.commit, min(message.commit, taken.index))
            self._respond_to_append(node, message, accepted=True, index=taken.index)
        else:
            self._respond_to_append(node, message, accepted=False, index=taken.index, hint_term=taken.term)

    def _respond_to_append(
        self, node: Node, to: AppendEntries, *, accepted: bool, index: int, hint_term: int = 0
    ) -> None:
        response = AppendResponse(self.term, to.sequence, accepted, index, hint_term, self.outbox.requester)
        self.outbox.queue_message(node.id, response)

    def _on_append_response(self, node: Node, message: AppendResponse) -> None:
        if message.term > self.term:
            self._become_follower(message.term)
            return
        if message.term < self.term or self.state != LEADER:
            return
        peer = self.peers[node.id]
        if peer.handle_response(message, self.log, clock.now):
            if node.id in self._voters:
                self._SyncObj__lastResponseTime[node] = clock.now
            if peer.lost_entries:
                match_term = self.log.term_at(peer.match) or 0
                self.outbox.queue_message(node.id, EntriesLost(self.term, peer.incarnation, peer.match, match_term))

    def _on_entries_lost(self, slot: int, message: EntriesLost) -> None:
        """Raise LostEntries if this member's log lacks an entry that it has acknowledged to the current leader.

        Within a term, the matching part of a follower's log only grows. So if some of it is missing, the disk has lost
        it.
        """
        if (message.term, slot, message.incarnation) != (self.term, self.leader, self._incarnation):
            return
        kept = self.log.term_at(message.index)
        # A term of 0 means that the leader has compacted the entry.
        other = message.index_term != 0 and kept not in (None, message.index_term)
        if message.index > self.log.last_index or other:
            raise LostEntries(
                f"member {self.slot} had acknowledged log entry {message.index}, but its log, which ends at "
                f"{self.log.last_index}, lacks that entry: its folder was reset to an older copy, "
                "or its disk lost synced data"
            )

    # ---- leading

    def advance_commit_index(self) -> None:
        """Advance the commit index to the last entry that a majority has stored, if that entry is of the current term.

        Entries before the leader's no-op are never committed by counting replicas (Raft paper, figure 8). The leader
        counts its own last index, because the entire log is synced when a step starts. PySyncObj's own commit rule has
        no effect, because its match indexes are never updated.
        """
        commit, last_index = self.commit, self.log.last_index
        if commit == last_index:
            return
        index = min(self._majority_index(), self.committable_index)
        if index >= self._noop_index and index > commit:
            self._SyncObj__raftCommitIndex = index

    @property
    def replicated_index(self) -> int:
        """The last index that no later leader can replace. It is the commit index, unless `commit_max` holds that
        back."""
        return max(self.commit, self._majority_index()) if self.may_read else self.commit

    def _majority_index(self) -> int:
        matches = [self.log.last_index] + [peer.match for peer in self._voters.values()]
        matches.sort()
        return matches[-self.majority] if len(matches) >= self.majority else 0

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
        idle_s = _IDLE_HEARTBEAT_FRACTION * min(
            10 * timings.heartbeat_s, 2 * timings.election_timeout_min_s, timings.leader_fallback_s
        )
        uses_idle_interval = self.is_idle and idle_s > timings.heartbeat_s
        self._SyncObj__newAppendEntriesTime = clock.now + (idle_s if uses_idle_interval else timings.heartbeat_s)
        if uses_idle_interval and self._heartbeat_commit == self.log.last_index and all(peer.is_idle for peer in peers):
            self._heartbeat_commit = None
            for peer in peers:
                self.outbox.queue_message(peer.slot, SlowSync(self.term, self.slot, 0))
        else:
            self._heartbeat_commit, self.heartbeat_due = self.commit, True

    def _send_append(
        self, peer: FollowerProgress, prev: int, entries: tuple[tuple[int, bytes], ...], size: int
    ) -> None:
        self.sequence += 1
        prev_term = self.log.term_at(prev)
        assert prev_term is not None, prev
        peer.record_sent_append(self.sequence, prev, prev + len(entries), size, clock.now)
        peer.sent_commit = self.commit
        self.outbox.queue_message(
            peer.slot, AppendEntries(self.term, self.sequence, self.commit, prev, prev_term, entries)
        )

    # ---- overrides that PySyncObj calls

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Do nothing, because the Raft core's caller applies the entries from the journal. The result False means to
        PySyncObj that no AppendEntries need to be sent."""
        return False

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Do nothing, because commands arrive through `propose` and are never forwarded."""

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Do nothing, because the owner of the log compacts it and PySyncObj's dumps are not used."""
