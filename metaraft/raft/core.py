"""The Raft core as a step function. It takes messages, proposals and the time, and returns what to sync and to send.

    ready = core.step(inbox=..., proposals=..., reads=..., now=...)
    send(ready.appends)              # a leader's appends: before or during the sync
    await journal.sync()             # if ready.sync: entries, term and vote
    send(ready.messages)             # votes and responses: never before the sync
    apply(..., ready.status.commit)  # the journal's entries up to the commit index: never before the sync

Rules:
* The core does no I/O and has no clock or random source of its own. The same seed and steps give the same result.
* All changes of a step are synced before the next step starts, and the core checks this. So every entry that a leader
  counts for itself is on its disk, and no response promises anything that a power failure could undo. Followers may
  sync an entry before the leader does. The leader counts its own copy from its next step on, or from the call of
  `commit_synced_entries` (Ongaro's dissertation, 10.2.1).
* `next_wakeup` returns the time of the next step if no message arrives. Nothing is polled.
* The core reports only a commit index. The caller reads the committed entries from the journal.
* If any call raises `BrokenInvariant`, the process must exit. After `LostEntries`, it must not be restarted either.

The implementation is PySyncObj, wrapped by `metaraft.raft.engine`. The loop follows etcd's raft (`doc.go`).
"""

import math
import random
from collections.abc import Container, Sequence
from typing import Literal

import msgspec

from cluster.errors import Corrupt, TrilithError
from cluster.limits import DRIVE_WAIT_S, Limits, Timings, why_timings_invalid
from metaraft.raft.elections import CANDIDATE, FOLLOWER, LEADER
from metaraft.raft.engine import RaftEngine
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.membership import (
    Change,
    Membership,
    check_leader_transfer_allowed,
    check_membership_change_allowed,
)
from metaraft.raft.messages import HUNG_SYNC_S, AppendResponse, Message, SlowSync
from metaraft.raft.pysyncobj_adapter import clock
from metaraft.raft.read_index import ReadRound, ReadRounds

type State = Literal["follower", "candidate", "leader"]

_STATES: dict[int, State] = {FOLLOWER: "follower", CANDIDATE: "candidate", LEADER: "leader"}

_RECENT_APPENDS = 8  # for this many appends after a ReadIndex round, heartbeat responses are processed without delay


class CoreStatus(msgspec.Struct, frozen=True):
    """The Raft state of a member after a step.

    * `match` (leader only): for each other slot, the index up to which that follower's log is known to match.
    * `safe_cut` (leader only, otherwise 0): a committed index that all members have acknowledged. Only a member that
      replaces another one can need an entry below this index.
    * `needs_snapshot`: the slots whose next entry has been compacted out of this leader's log. They get only
      heartbeats.
    * `membership`: the membership in force, whether committed or not.
    * `transfer`: the slot that leadership is being transferred to. During the transfer, this leader accepts no
      proposals.
    * `may_read`: whether this member is the leader and has committed an entry of its own term.
    """

    state: State
    term: int
    leader: int | None
    commit: int
    last_index: int
    match: dict[int, int]
    safe_cut: int
    needs_snapshot: tuple[int, ...]
    membership: Membership
    transfer: int | None = None
    may_read: bool = False


class Ready(msgspec.Struct, frozen=True):
    """The work that the caller must do after a step.

    The order is: send `appends`, sync the journal (if `sync`), send `messages`, and apply the entries up to
    `status.commit`.

    `proposed` has the (index, term) of each proposal, or None if the proposal was not appended because this member is
    not the leader or is transferring leadership. `changed` is the same for the membership change. If an entry of
    another term is committed at that index, the proposal is lost.

    `read_round` is the ReadIndex round of this step's reads. It is None if there were no reads or this member is not
    the leader. Unless leadership ends first, the round appears once in `reads_confirmed`, in this step or a later one,
    with the index that must be applied before its reads are served.
    """

    appends: list[tuple[int, Message]]
    messages: list[tuple[int, Message]]
    sync: bool
    proposed: list[tuple[int, int] | None]
    read_round: int | None
    reads_confirmed: list[ReadRound]
    status: CoreStatus
    changed: tuple[int, int] | None = None


class RaftCore:
    """The Raft state machine of one member, which the caller drives by calling `step`."""

    def __init__(
        self,
        *,
        slot: int,
        incarnation: str,
        membership: Membership,
        journal: Log,
        applied: int,
        now: float,
        random: random.Random,
        timings: Timings,
        limits: Limits,
    ) -> None:
        """Create the core from the member's journal.

        `applied` is the last index that the state machine has applied, and becomes the initial commit index.
        `membership` is the membership at that index, so it lacks the slot of a member that a later entry adds.

        Raises ValueError for timings that cannot work. Raises Corrupt if the journal ends before `applied`
        (JournalBehindState) or starts too far after it (StateBehindJournal).
        """
        reason = why_timings_invalid(timings)
        if reason is not None:
            raise ValueError(reason)
        if applied > journal.last_index:
            raise Corrupt(
                "JournalBehindState",
                f"the database has applied log entry {applied}, but the journal ends at entry {journal.last_index}",
            )
        if applied < journal.first_index - 1:
            raise Corrupt(
                "StateBehindJournal",
                f"the database has applied only up to log entry {applied}, but the journal begins at entry "
                f"{journal.first_index}",
            )
        clock.now = now
        self._member = RaftEngine(slot, incarnation, membership, journal, applied, random, timings, limits)
        self._log = journal
        self._reads = ReadRounds()
        self._safe_cut = 0
        self._stepped_at = now
        self._sync_was_slow = False

    @property
    def status(self) -> CoreStatus:
        member, log = self._member, self._log
        state, commit, last_index = member.state, member.commit, log.last_index
        match: dict[int, int] = {}
        needs_snapshot: tuple[int, ...] = ()
        safe_cut = 0
        if state == LEADER:
            for slot, peer in member.peers.items():
                match[slot] = peer.match
                if peer.next <= last_index and peer.needs_snapshot(log):
                    needs_snapshot += (slot,)
            safe_cut = self._safe_cut = max(self._safe_cut, min(commit, last_index, *match.values()))
        return CoreStatus(
            _STATES[state],
            member.term,
            member.leader,
            commit,
            last_index,
            match,
            safe_cut,
            needs_snapshot,
            member.history.current,
            member.transfer,
            state == LEADER and member.may_read,
        )

    def commit_synced_entries(self) -> int:
        """Advance the leader's commit index after a journal sync, counting its own synced entries, and return the new
        commit index.

        If the leader is the only voter, this commits its entries without another call of `step`.
        """
        if self._log.dirty:
            raise BrokenInvariant("the leader tried to commit entries that it has not synced")
        self._member.advance_commit_index()
        return self._member.commit

    def limit_commit_index(self, index: float) -> None:
        """Commit no entry after `index`, except a leader's no-op. An index below the commit index does not lower it."""
        self._member.commit_max = index

    @property
    def replicated_index(self) -> int:
        """The index that would be committed without `limit_commit_index`."""
        return self._member.replicated_index

    def can_defer_message(self, slot: int, message: Message) -> bool:
        """Return whether a message can be deferred to the next step instead of triggering a step of its own.

        That holds for a response that only acknowledges entries that are already committed, or a heartbeat of an idle
        leader. To Raft the wait looks like a network delay, and it lasts until the next heartbeat at most. After recent
        reads, a heartbeat's response is not deferred, because reads use its round-trip time.
        """
        member = self._member
        return (
            type(message) is AppendResponse
            and message.accepted
            and (peer := member.peers.get(slot)) is not None
            and message.index <= member.commit
            and (
                peer.match < message.index
                or (member.is_idle and message.sequence > self._reads.start_sequence + _RECENT_APPENDS)
            )
            and peer.next > self._log.last_index
            and message.term == member.term
            and self._reads.open is None
            and member.transfer is None
        )

    def peer_connected(self, slot: int) -> None:
        """Record that there is a new connection to the member in `slot`. Call `step` soon afterwards."""
        self._member.set_peer_connected(slot, True)

    def peer_disconnected(self, slot: int) -> None:
        """Record that the connection to the member in `slot` is down. Messages sent earlier may have been lost."""
        self._member.set_peer_connected(slot, False)

    def schedule_commit_index(self, slot: int) -> bool:
        """Make the next step send this leader's commit index to a follower. Return False if it has already been
        sent."""
        peer = self._member.peers.get(slot)
        if peer is None or peer.sent_commit >= self._member.commit:
            return False
        peer.send_now = True
        return True

    def pause_replication(self, slots: Container[int]) -> None:
        """Pause replication to the followers in `slots`, which then get only heartbeats, and resume it for all
        others."""
        for slot, peer in self._member.peers.items():
            peer.is_paused = slot in slots

    def set_leader_idle_mode(self, is_idle: bool) -> None:
        """Switch the leader's idle mode on or off.

        An idle leader sends fewer heartbeats, and every second heartbeat is a `SlowSync` keep-alive message, which
        needs no response. The election timeouts do not change, so failover takes no longer.
        """
        self._member.is_idle = is_idle

    def build_slow_sync_keepalives(self, waited_s: float) -> list[tuple[int, Message]]:
        """Record that a slow disk sync is delaying the next Raft step, and return the `SlowSync` keep-alive messages to
        send to the other members immediately.

        Call this once per heartbeat interval while the sync lasts.
        """
        member, self._sync_was_slow = self._member, True
        message = SlowSync(member.term, member.leader, int(waited_s * 1000))
        # A follower's messages delay no election. They only keep its leader from stepping down for lack of a majority.
        waited_s_max = HUNG_SYNC_S if member.leader in (None, member.slot) else DRIVE_WAIT_S
        return [(slot, message) for slot, peer in member.peers.items() if peer.connected and waited_s <= waited_s_max]

    def next_wakeup(self, now: float) -> float:
        """Return the latest time for the next step if no message arrives: `now` if it is due, infinity if none is
        needed."""
        member = self._member
        if member.majority == 1 and member.state == LEADER:
            if (commit := member.commit) < self._log.last_index and commit < member.committable_index:
                return now
            if not member.peers:
                return math.inf
        return max(now, member.next_timer_deadline())

    def check_membership_change(self, change: Change, now: float) -> TrilithError | None:
        """Return the error that prevents this leader from proposing the membership change now, or None if it may do
        so."""
        clock.now = now
        return check_membership_change_allowed(self._member.membership, change, self._member.follower_progress())

    def transfer_leadership(self, slot: int, now: float) -> TrilithError | None:
        """Start transferring leadership to the member in `slot`. Return an error if that is not possible now, otherwise
        None.

        This member accepts no proposals until it has become a follower or the transfer has timed out, which takes the
        longest election timeout. Call `step` soon afterwards.
        """
        clock.now = now
        error = check_leader_transfer_allowed(self._member.membership, slot, self._member.follower_progress())
        if error is None:
            self._member.transfer_leadership(slot)
        return error

    @property
    def last_append_sequence(self) -> int:
        """The highest sequence number among the AppendEntries messages that this member has sent."""
        return self._member.sequence

    def majority_responded_after(self, change: Change, sequence: int) -> bool:
        """Return whether the voters that responded to an AppendEntries with a sequence number above `sequence` would be
        a majority after the membership change `change`."""
        member = self._member
        after = member.membership.with_change(change, 0)
        responded = {member.slot, *(slot for slot, peer in member.peers.items() if peer.confirmed > sequence)}
        return len(after.voters & responded) >= after.majority

    def replication_lag(self, now: float) -> dict[int, int]:
        """Return how many entries each follower lags behind this leader, by slot. Omits followers with no recent
        response."""
        clock.now = now
        return {slot: self._log.last_index - match for slot, match in self._member.follower_progress().matches.items()}

    def step(
        self,
        *,
        inbox: Sequence[tuple[int, str, Message]],
        proposals: Sequence[bytes],
        reads: int,
        now: float,
        change: Change | None = None,
    ) -> Ready:
        """Advance the Raft state by one step, and return the work that the caller must do.

        The step processes, in this order: the (slot, incarnation, message) triples of `inbox`, the timers, the
        proposals, the membership change (if `check_membership_change` allows it) and the reads. Each proposal becomes
        one entry, and must not be empty.
        """
        if self._log.dirty:
            raise BrokenInvariant("a Raft step started before the changes of the previous step were synced")
        clock.now = now
        member, term, led = self._member, self._log.term, self._member.state == LEADER
        if self._sync_was_slow:
            member.postpone_timers(now - self._stepped_at)
        self._stepped_at, self._sync_was_slow = now, False
        for slot, incarnation, message in inbox:
            member.receive(slot, incarnation, message)
        member.tick()
        leads = member.state == LEADER
        accepts = leads and member.transfer is None
        proposed = [member.propose(data) if accepts else None for data in proposals]
        changed = (
            member.propose_membership_change(change)
            if accepts and change and self.check_membership_change(change, now) is None
            else None
        )
        keeps_term = member.term == term
        if led and not (leads and keeps_term):
            self._reads.drop_unconfirmed_rounds()
        read_round = self._reads.join_next_round() if leads and reads else None
        confirmed: list[ReadRound] = []
        messages, member.outbox.messages = member.outbox.messages, []
        if leads:
            has_reads = self._reads.waiting is not None or self._reads.open is not None
            if keeps_term:
                member.send_appends(for_reads=has_reads and self._advance_read_rounds(confirmed))
            # Only a sole voter can win an election within one Raft step; it starts replicating in the next step.
            elif member.majority > 1:
                raise BrokenInvariant(
                    f"the member in slot {member.slot} became leader of term {member.term} before that term was synced"
                )
            if has_reads and member.majority == 1:
                self._advance_read_rounds(confirmed)
        appends, member.outbox.messages = member.outbox.messages, []
        return Ready(appends, messages, self._log.dirty, proposed, read_round, confirmed, self.status, changed)

    def _advance_read_rounds(self, confirmed: list[ReadRound]) -> bool:
        """Confirm the open ReadIndex round if a majority has responded, and start the waiting round if there is one.

        Return whether a round was started.
        """
        reads, member = self._reads, self._member
        if reads.open is not None and member.majority_confirmed_since(reads.start_sequence):
            confirmed.append(reads.confirm())
        if reads.waiting is not None and reads.open is None and member.may_read:
            reads.begin(member.commit, member.sequence)
            return True
        return False
