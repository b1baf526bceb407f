"""Leader election with pre-vote, as a layer over PySyncObj's `SyncObj` class.

PySyncObj still manages the states, terms and votes, the campaign and the vote count. This layer changes the following:
* PySyncObj raises the term to start an election. Here a pre-vote comes first.
* PySyncObj counts every vote message, from any sender. Here only voters count, once each, and only with the incarnation
  that is assigned to their slot.
* PySyncObj adopts any newer term. Here a member with a live leader ignores a vote request for a newer term, unless that
  leader is transferring leadership.
* PySyncObj does not respond when it refuses a vote. Here it does, because the candidate must get the newest term.
* PySyncObj needs a majority of all its nodes. So its nodes are set to the counted slots of the membership in force.
* In PySyncObj, a leader that steps down campaigns again immediately. Here its election timer is reset.

Source: pysyncobj 0.3.17, `syncobj.py`; Ongaro and Ousterhout (2014); Ongaro's dissertation, 3.10, 4.2.3 and 9.6.
"""

import math
import random

from cluster.limits import Limits, Timings
from metaraft.raft.log import Log
from metaraft.raft.membership import Membership, MembershipHistory
from metaraft.raft.messages import Message, PreVote, PreVoteResponse, RequestVote, TimeoutNow, VoteResponse
from metaraft.raft.progress import FollowerProgress
from metaraft.raft.pysyncobj_adapter import Node, Outbox, PySyncObjJournal, build_syncobj_conf, clock, syncobj

FOLLOWER = syncobj._RAFT_STATE.FOLLOWER
CANDIDATE = syncobj._RAFT_STATE.CANDIDATE
LEADER = syncobj._RAFT_STATE.LEADER

_CAMPAIGN_NOW = -1.0
_TIMER_SLACK_S = 1e-6  # tolerance, because PySyncObj's clock advances slightly with each reading


class Elector(syncobj.SyncObj):
    """The leader election logic of a Raft member. It uses the current step's time, and puts its messages in
    `outbox`."""

    _SyncObj__otherNodes: set[Node]

    def __init__(
        self,
        slot: int,
        incarnation: str,
        membership: Membership,
        log: Log,
        applied: int,
        random: random.Random,
        timings: Timings,
        limits: Limits,
    ) -> None:
        self.slot = slot
        self.log = log
        self.outbox = Outbox()
        self.peers: dict[int, FollowerProgress] = {}
        self.history = MembershipHistory(membership, log, applied)
        self._incarnation = incarnation
        # Slots of the connected peers; may include slots that are not in the membership yet.
        self._connected: set[int] = set()
        self._random = random
        self._timings = timings
        self._limits = limits
        self._leader_heard_at = -math.inf
        self._votes: set[int] = set()
        self._pre_votes: set[int] | None = None
        self._pre_vote_round = 0
        self._request_votes_at = 0.0
        self._is_transfer_campaign = False
        journal = PySyncObjJournal(log, applied)
        super().__init__(Node(slot), [], build_syncobj_conf(journal, timings), transport=self.outbox)
        self._apply_membership()

    # ---- state

    @property
    def state(self) -> int:
        """The member's Raft role: FOLLOWER, CANDIDATE or LEADER."""
        return self._SyncObj__raftState

    @property
    def term(self) -> int:
        return self._SyncObj__raftCurrentTerm

    @property
    def leader(self) -> int | None:
        """The slot of this term's leader, if known."""
        node = self._SyncObj__raftLeader
        return None if node is None else node.id

    @property
    def membership(self) -> Membership:
        """The latest membership in the log, which is in force even if it is not committed yet."""
        return self.history.current

    def _has_live_leader(self) -> bool:
        """Return whether this member is the leader, or has heard from one within the shortest election timeout."""
        return self.state == LEADER or clock.now - self._leader_heard_at < self._timings.election_timeout_min_s

    def _last_index_and_term(self) -> tuple[int, int]:
        """Return the index and the term of the last log entry."""
        return self.log.last_index, self._SyncObj__getCurrentLogTerm()

    def _is_log_up_to_date(self, last_index: int, last_term: int) -> bool:
        return (last_term, last_index) >= self._last_index_and_term()[::-1]

    # ---- membership

    def _apply_membership(self) -> None:
        """Update the peers and the majority from the current membership. Reset the progress of any peer that was
        replaced."""
        membership, assignments = self.membership, self.membership.assignments
        self._is_member = membership.is_assigned(self.slot, self._incarnation)
        self._is_voter = membership.is_voter(self.slot, self._incarnation)
        self.majority = membership.majority
        self.peers = {
            slot: self.peers.get(slot) or FollowerProgress(slot) for slot in sorted(assignments) if slot != self.slot
        }
        self._voters = {slot: peer for slot, peer in self.peers.items() if assignments[slot].voter}
        responded_at = self._SyncObj__lastResponseTime
        for slot, peer in self.peers.items():
            peer.connected = slot in self._connected
            if peer.incarnation != assignments[slot].incarnation:
                peer.incarnation = assignments[slot].incarnation
                peer.reset(self.log.last_index)
                responded_at[Node(slot)] = -math.inf
        counted = {Node(slot) for slot in membership.quorum_slots - {self.slot}}
        for node in counted - self._SyncObj__otherNodes:
            self._SyncObj__raftMatchIndex[node] = 0
            responded_at[node] = self.peers[node.id].responded_at
        self._SyncObj__otherNodes = counted

    # ---- campaigning

    def _is_election_due(self) -> bool:
        return self._SyncObj__raftElectionDeadline <= clock.now + _TIMER_SLACK_S

    def _maybe_begin_pre_vote(self) -> None:
        if not _CAMPAIGN_NOW < self._SyncObj__raftElectionDeadline <= clock.now + _TIMER_SLACK_S:
            return
        self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
        self._SyncObj__raftLeader = None
        if not self._is_voter or not self._SyncObj__connectedToAnyone():
            return
        self._pre_vote_round += 1
        self._pre_votes = {self.slot}
        self._request_votes_at = 0.0
        self._count_pre_votes()

    def _count_pre_votes(self) -> None:
        if self._pre_votes is not None and len(self._pre_votes) >= self.majority:
            self._trigger_election(transferred=False)

    def _trigger_election(self, *, transferred: bool) -> None:
        """Make PySyncObj start an election when its timers run (`tick`) in the current Raft step."""
        self._pre_votes = None
        self._votes = {self.slot}
        self._request_votes_at = 0.0
        self._is_transfer_campaign = transferred
        self._SyncObj__raftElectionDeadline = _CAMPAIGN_NOW

    def _cancel_pre_vote(self) -> None:
        self._pre_votes = None
        self._cancel_triggered_election()

    def _cancel_triggered_election(self) -> None:
        """Undo `_trigger_election` if PySyncObj has not started the election, which happens while no other member is
        reachable."""
        if self._SyncObj__raftElectionDeadline == _CAMPAIGN_NOW:
            self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()

    def _request_votes(self) -> None:
        """Send or resend the vote or pre-vote request to the members that have not granted it, since messages can be
        lost."""
        if clock.now + _TIMER_SLACK_S < self._request_votes_at:
            return
        request: Message
        if self._pre_votes is not None:
            granted = self._pre_votes
            request = PreVote(self.term, self._pre_vote_round, *self._last_index_and_term())
        elif self.state == CANDIDATE:
            granted = self._votes
            request = RequestVote(self.term, *self._last_index_and_term(), self._is_transfer_campaign)
        else:
            return
        self._request_votes_at = clock.now + self._timings.heartbeat_s
        for peer in self.peers.values():
            if peer.connected and peer.slot not in granted:
                self.outbox.queue_message(peer.slot, request)

    def _on_pre_vote_response(self, slot: int, answer: PreVoteResponse) -> None:
        if answer.term > self.term:
            self._become_follower(answer.term)
            return
        mine = (answer.requester_term, answer.round) == (self.term, self._pre_vote_round)
        if mine and answer.granted and self._pre_votes is not None and slot in self._voters:
            self._pre_votes.add(slot)
            self._count_pre_votes()

    def _on_vote_response(self, node: Node, answer: VoteResponse) -> None:
        if answer.term > self.term:
            self._become_follower(answer.term)
            return
        mine = answer.term == self.term and self.state == CANDIDATE
        if mine and answer.granted and node.id in self._voters and node.id not in self._votes:
            self._votes.add(node.id)
            super()._SyncObj__onMessageReceived(node, {"type": "response_vote", "term": answer.term})

    def _on_timeout_now(self, slot: int, message: TimeoutNow) -> None:
        if message.term == self.term and slot == self.leader and self._is_voter:
            self._trigger_election(transferred=True)

    # ---- voting

    def _on_pre_vote(self, slot: int, message: PreVote) -> None:
        granted = (
            message.term >= self.term
            and self._is_member
            and not self._has_live_leader()
            and self._is_log_up_to_date(message.last_index, message.last_term)
            # Rejects a candidate from a diverged copy of the cluster, which may have a higher term and a shorter log.
            and message.last_index >= self._SyncObj__raftCommitIndex
        )
        self.outbox.queue_message(
            slot, PreVoteResponse(self.term, message.term, message.round, granted, self.outbox.requester)
        )

    def _on_request_vote(self, node: Node, message: RequestVote) -> None:
        if not self._is_member or (message.term > self.term and self._has_live_leader() and not message.transfer):
            return
        if message.term > self.term:
            self._cancel_pre_vote()
        request = {
            "type": "request_vote",
            "term": message.term,
            "last_log_index": message.last_index,
            "last_log_term": message.last_term,
        }
        super()._SyncObj__onMessageReceived(node, request)
        vote = (node.id, VoteResponse(message.term, True, self.outbox.requester))
        # PySyncObj sends no response when it refuses a vote or has already granted it.
        if self.outbox.messages[-1:] != [vote]:
            voted = (message.term, node.id) == (self.term, self._SyncObj__votedForNodeId)
            # Compare the logs again: the candidate in this slot may have been replaced since it got the vote.
            granted = voted and self._is_log_up_to_date(message.last_index, message.last_term)
            self.outbox.queue_message(node.id, VoteResponse(self.term, granted, self.outbox.requester))

    def _become_follower(self, term: int) -> None:
        """Become a follower in a newer term."""
        self._cancel_pre_vote()
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None

    # ---- overrides that PySyncObj calls

    def _SyncObj__setState(self, state: int) -> None:  # noqa: N802
        if self.state == LEADER and state != LEADER:
            self._SyncObj__raftElectionDeadline = clock.now + self._SyncObj__generateRaftTimeout()
        super()._SyncObj__setState(state)

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        return self._random.uniform(self._timings.election_timeout_min_s, self._timings.election_timeout_max_s)

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        return self.majority == 1 or any(peer.connected for peer in self.peers.values())

    def _SyncObj__getCurrentLogIndex(self) -> int:  # noqa: N802
        return self.log.last_index

    def _SyncObj__getCurrentLogTerm(self) -> int:  # noqa: N802
        return self.log.term_at(self.log.last_index) or 0
