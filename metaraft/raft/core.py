"""The Raft core as a step function: messages, proposals and the time go in; what to sync and to send comes out.

    ready = core.step(inbox=..., proposals=..., reads=..., now=...)
    send(ready.appends)              # of a leader: before or during the sync
    await journal.sync()             # if ready.sync: entries, term and vote
    send(ready.messages)             # votes and responses: never before the sync
    apply(..., ready.status.commit)  # the journal's entries up to the commit index: never before the sync

Rules:
* No I/O, no clock and no random source of its own: the same seed and steps give the same result.
* All of a step is synced before the next one starts (checked). So all that a leader counts for itself is on its disk,
  and no response promises what a power failure could undo. Followers may sync an entry before the leader does; the
  leader counts its own copy from its next step on, or from `commit_synced` (Ongaro's dissertation, 10.2.1).
* `next_wakeup` is the time of the next step if no message arrives. Nothing is polled.
* The core reports a commit index. Committed entries are read from the journal.
* `BrokenInvariant` from any call: the process must end. `LostEntries`: it must not be started again either.

The implementation is PySyncObj, wrapped by `metaraft.raft.engine`. The shape of the loop is that of etcd's raft
(`doc.go`).
"""

import math
import random
from collections.abc import Container, Sequence
from typing import Literal

import msgspec

from cluster.errors import Corrupt, TrilithError
from cluster.limits import Limits, Timings, invalid_timings
from metaraft.raft.elections import CANDIDATE, FOLLOWER, LEADER
from metaraft.raft.engine import Member
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.membership import (
    Change,
    Membership,
    refusal,
    transfer_refusal,
)
from metaraft.raft.messages import AppendResponse, Message, SlowSync
from metaraft.raft.pysyncobj_adapter import clock
from metaraft.raft.read_index import ReadRound, ReadRounds

type State = Literal["follower", "candidate", "leader"]

_STATES: dict[int, State] = {FOLLOWER: "follower", CANDIDATE: "candidate", LEADER: "leader"}

_RECENT = 8  # appends

HUNG_S = 10.0
"""A disk hangs if one sync takes longer. Its member falls silent then, so that the others go on without it."""


class CoreStatus(msgspec.Struct, frozen=True):
    """State of a member after a step.

    `match` (leader only): for each other slot, the index up to which its log is known to match. `safe_cut` (leader
    only, else 0): a committed index that all members have acknowledged; only a new incarnation in a slot can need an
    entry below it. `needs_snapshot`: slots whose next entry is no longer in this leader's log; they get heartbeats
    only. `membership`: the one in force, committed or not. `transfer`: the slot that leadership is being transferred
    to; meanwhile this leader takes no proposals. `may_read`: it leads, and has committed an entry of its term.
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
    """What to do after a step: send `appends`, sync the journal (if `sync`), then send `messages`, and apply up to
    `status.commit`.

    `proposed` has for each proposal its (index, term), or None if it was not added, because this member does not lead
    or transfers its leadership. `changed` is the same for the membership change. If another term is committed at that
    index, the entry is lost. `read_round` is the ReadIndex round of this step's reads; None if there were none, or this
    is no leader. The round appears once in `reads_confirmed`, now or later, with the index that must be applied before
    its reads, unless leadership ends first.
    """

    appends: list[tuple[int, Message]]
    messages: list[tuple[int, Message]]
    sync: bool
    proposed: list[tuple[int, int] | None]
    read_round: int | None
    reads_confirmed: list[ReadRound]
    status: CoreStatus
    changed: tuple[int, int] | None = None


class Core:
    """One member: this process's incarnation, in its slot."""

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
        """`applied` is the index of the state machine, and the initial commit index. `membership` is as of that index,
        and lacks the slot of a member that is added later. Raises ValueError for timings that cannot work; Corrupt:
        JournalBehindState, StateBehindJournal."""
        reason = invalid_timings(timings)
        if reason is not None:
            raise ValueError(reason)
        if applied > journal.last_index:
            raise Corrupt(
                "JournalBehindState",
                f"the state machine has applied {applied}, but the journal ends at {journal.last_index}",
            )
        if applied < journal.first_index - 1:
            raise Corrupt(
                "StateBehindJournal",
                f"the state machine has applied {applied}, but the journal begins at {journal.first_index}",
            )
        clock.now = now
        self._member = Member(slot, incarnation, membership, journal, applied, random, timings, limits)
        self._log = journal
        self._reads = ReadRounds()
        self._safe_cut = 0
        self._stepped_at = now
        self._has_waited = False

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

    def commit_synced(self) -> int:
        """After its sync a leader may count its own entries. Returns the commit index. The only voter saves a step."""
        if self._log.dirty:
            raise BrokenInvariant("a leader counts entries that it has not synced")
        self._member.advance_commit()
        return self._member.commit

    def can_wait(self, slot: int, message: Message) -> bool:
        """Whether a message needs no step of its own: it only acknowledges entries that other members have committed
        already, or the heartbeat of an idle leader. Raft takes the wait for a delay of the network, and the next
        heartbeat ends it. After recent reads a heartbeat's response does not wait, because reads use its round trip."""
        member = self._member
        return (
            type(message) is AppendResponse
            and message.accepted
            and (peer := member.peers.get(slot)) is not None
            and message.index <= member.commit
            and (peer.match < message.index or (member.is_idle and message.sequence > self._reads.after + _RECENT))
            and peer.next > self._log.last_index
            and message.term == member.term
            and self._reads.open is None
            and member.transfer is None
        )

    def peer_connected(self, slot: int) -> None:
        """Messages to the slot go over a new connection from now on. Step soon after."""
        self._member.connected(slot, True)

    def peer_disconnected(self, slot: int) -> None:
        """Messages to the slot cannot be sent; earlier ones may be lost."""
        self._member.connected(slot, False)

    def send_commit(self, slot: int) -> bool:
        """Let the next step send this leader's commit index to a slot. False: an earlier step has sent it."""
        peer = self._member.peers.get(slot)
        if peer is None or peer.sent_commit >= self._member.commit:
            return False
        peer.send_now = True
        return True

    def pause(self, slots: Container[int]) -> None:
        """Send these slots only heartbeats, and all others their entries."""
        for slot, peer in self._member.peers.items():
            peer.is_paused = slot in slots

    def set_idle(self, is_idle: bool) -> None:
        """An idle leader sends fewer heartbeats, and every second one is a `SlowSync`, which needs no response. The
        election timeouts stay, so failover takes no longer."""
        self._member.is_idle = is_idle

    def note_slow_sync(self, waited_s: float) -> list[tuple[int, Message]]:
        """A slow sync delays the next step. Returns the messages to send at once. Call it each heartbeat."""
        member, self._has_waited = self._member, True
        message = SlowSync(member.term, member.leader, int(waited_s * 1000))
        return [(slot, message) for slot, peer in member.peers.items() if peer.connected and waited_s <= HUNG_S]

    def next_wakeup(self, now: float) -> float:
        """When to step at the latest if nothing arrives: `now` if at once, infinity if never."""
        member = self._member
        if member.majority == 1 and member.state == LEADER:
            if member.commit < self._log.last_index:
                return now
            if not member.peers:
                return math.inf
        return max(now, member.next_timer())

    def refusal(self, change: Change, now: float) -> TrilithError | None:
        """Why this leader cannot propose the change now, or None."""
        clock.now = now
        return refusal(self._member.membership, change, self._member.follower_progress())

    def transfer_leadership(self, slot: int, now: float) -> TrilithError | None:
        """Start to transfer leadership from this leader to a slot. Returns the reason if that is not possible now. This
        member takes no proposals until it is a follower, or the transfer has timed out (the longest election timeout).
        Step soon after."""
        clock.now = now
        error = transfer_refusal(self._member.membership, slot, self._member.follower_progress())
        if error is None:
            self._member.transfer_leadership(slot)
        return error

    @property
    def sequence(self) -> int:
        """The highest sequence number of an append that this member has sent."""
        return self._member.sequence

    def majority_responded_after(self, change: Change, sequence: int) -> bool:
        """Whether the voters that have responded to this leader's appends numbered above `sequence` would be a majority
        after the change."""
        member = self._member
        after = member.membership.changed(change, 0)
        responded = {member.slot, *(slot for slot, peer in member.peers.items() if peer.confirmed > sequence)}
        return len(after.voters & responded) >= after.majority

    def replication_lag(self, now: float) -> dict[int, int]:
        """Replication lag in entries of each other slot that responded to this leader recently."""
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
        """Process (slot, incarnation, message) triples, timers, then proposals (not empty; one entry each), a
        membership change (as `refusal` allows) and reads."""
        if self._log.dirty:
            raise BrokenInvariant("a step started before all of the last one was synced")
        clock.now = now
        member, term, led = self._member, self._log.term, self._member.state == LEADER
        if self._has_waited:
            member.postpone_timers(now - self._stepped_at)
        self._stepped_at, self._has_waited = now, False
        for slot, incarnation, message in inbox:
            member.receive(slot, incarnation, message)
        member.tick()
        leads = member.state == LEADER
        accepts = leads and member.transfer is None
        proposed = [member.propose(data) if accepts else None for data in proposals]
        changed = member.change(change) if accepts and change and self.refusal(change, now) is None else None
        keeps_term = member.term == term
        if led and not (leads and keeps_term):
            self._reads.abort()
        read_round = self._reads.join() if leads and reads else None
        confirmed: list[ReadRound] = []
        messages, member.outbox.messages = member.outbox.messages, []
        if leads:
            has_reads = self._reads.waiting is not None or self._reads.open is not None
            if keeps_term:
                member.send_appends(for_reads=has_reads and self._advance_reads(confirmed))
            elif member.majority > 1:  # the only voter elects itself in one step, and sends appends from the next on
                raise BrokenInvariant(f"slot {member.slot} leads term {member.term}, which no disk has yet")
            if has_reads and member.majority == 1:
                self._advance_reads(confirmed)
        appends, member.outbox.messages = member.outbox.messages, []
        return Ready(appends, messages, self._log.dirty, proposed, read_round, confirmed, self.status, changed)

    def _advance_reads(self, confirmed: list[ReadRound]) -> bool:
        """Confirm the open round if a majority has responded; start the next one if there is one. True: one was
        started."""
        reads, member = self._reads, self._member
        if reads.open is not None and member.confirmed_since(reads.after):
            confirmed.append(reads.confirm())
        if reads.waiting is not None and reads.open is None and member.may_read:
            reads.begin(member.commit, member.sequence)
            return True
        return False
