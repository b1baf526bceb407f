"""The logic of a member's Ready loop, without the I/O. It decides what to propose, and acts on each step's `Ready`.

    ready = logic.step(inbox, now, wall_ms)
    ...                                     # send, sync, send: see `metaraft.raft.core`
    logic.executed(results)                 # when committed entries were executed
    logic.serve_reads(applied, now, wall_ms)  # when they can be read, and after each step

`metaraft.server.ready_loop` does the I/O on trio, and the simulator does it in virtual time. Only state time needs the
wall clock.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

import msgspec

from cluster.errors import TrilithError
from cluster.limits import Limits
from metaraft.direct.unapplied_keys import UnappliedKeys
from metaraft.journal.journal import Journal
from metaraft.protocol.envelope import Batch
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.core import CoreStatus, RaftCore, Ready
from metaraft.raft.membership import is_command_batch
from metaraft.raft.messages import AppendEntries, Message
from metaraft.server.health_reports import HealthReports
from metaraft.server.membership_changes import MembershipChanges
from metaraft.server.proposals import ProposalQueue
from metaraft.server.reads import SERVE_TIME_SLICE_S, ReadQueue
from metaraft.server.state_clock import StateClock
from metaraft.storage.applier import ExecutedEntry

ENTRIES_IN_FLIGHT_MAX = 2
"""The maximum number of batches that the leader has appended to the log and not executed yet.

The limit is low because the commands that wait meanwhile form one larger batch, and a batch costs far more than a
command in it.
"""

SECOND_BATCH_COMMANDS_MIN = 8
"""How many commands must be waiting before a second batch is proposed while one is in flight.

Fewer commands wait for the first batch to finish, so that they can share a sync with later commands.
"""

_decode_batch = msgspec.msgpack.Decoder(Batch).decode


class Database(Protocol):
    @property
    def applied(self) -> int:
        """The index of the last applied log entry."""

    @property
    def state_time_ms(self) -> int:
        """The state time (the cluster's clock) of the last applied batch."""

    def run_query_nowait(self, query: bytes) -> QueryAnswer:
        """Run a query on the applied state. Raises MayBlock if the query might have to wait for the disk."""


class DiscardedReply:
    """A `Reply` that discards the response, for requests that a member makes itself and repeats as long as needed."""

    def ok(self, body: bytes) -> None:
        pass

    def error(self, error: TrilithError) -> None:
        pass


class MemberLogic:
    """The I/O-free part of a member: its queues of commands, reads and membership changes, its clock and its Raft
    status."""

    def __init__(
        self,
        core: RaftCore,
        journal: Journal,
        database: Database,
        limits: Limits,
        clock: StateClock | None = None,
        second_batch_min: int = 1,
    ) -> None:
        """Create the member's queues around its Raft core.

        `second_batch_min` is how many commands must be waiting before a batch is proposed while another is in flight.
        """
        self._second_batch_min = second_batch_min
        self.commits = ProposalQueue(limits)
        self.reads = ReadQueue(limits)
        self.unapplied = UnappliedKeys()
        self.clock = clock or StateClock()
        self.status = core.status
        self.awaited_index = 0
        """The highest log index that a client is waiting for. Entries up to this index should therefore be applied
        without delay."""
        self.changes = MembershipChanges(core)
        self._core = core
        self._journal = journal
        self._database = database

    @property
    def is_leader(self) -> bool:
        return self.status.state == "leader"

    @property
    def can_propose_commands(self) -> bool:
        """Whether commands are waiting and the next step would propose some of them."""
        return (
            self.commits.has_batch_to_propose(ENTRIES_IN_FLIGHT_MAX, self._second_batch_min)
            and not self.changes.is_transferring_leadership
        )

    def state_time_ms(self, now: float, wall_ms: int) -> int:
        return (
            self.clock.advance_state_time_ms(now, wall_ms) if self.is_leader else self.clock.estimate_state_time_ms(now)
        )

    def step(self, inbox: Sequence[tuple[int, str, Message]], now: float, wall_ms: int) -> Ready:
        """Step the Raft core with the received messages and the waiting commands and reads, and act on the result."""
        proposals = self._take_proposals(now, wall_ms) if self.can_propose_commands else ()
        reads, is_changing = self.reads.has_waiting_reads, self.changes.has_pending_requests
        change = self.changes.change_to_propose(now) if is_changing else None
        ready = self._core.step(inbox=inbox, proposals=proposals, reads=reads, now=now, change=change)
        before, self.status = self.status, ready.status
        for _, _, message in inbox if ready.sync else ():
            if type(message) is AppendEntries and message.entries:
                self.clock.record_leader_entries_arrival(now)
        if before.term != self.status.term or before.state != self.status.state:
            self._handle_role_change(before, now, wall_ms)
        if proposals:
            self.commits.record_proposed_batches(ready.proposed, self.status.leader)
            for position in ready.proposed:
                if position is not None:
                    batch = self.commits.batch_at(*position)
                    assert batch is not None, "a batch that was just proposed must be in flight"
                    self.unapplied.record_proposed_batch(position[0], batch)
                    self._mark_log_index_awaited(position[0])
        if is_changing:
            self.changes.record_raft_step_outcome(change, ready.changed, self.status)
            if ready.changed is not None:
                self._mark_log_index_awaited(ready.changed[0])
        if ready.read_round is not None:
            self.reads.assign_to_read_index_round(ready.read_round)
        elif reads and self.reads.has_waiting_reads:
            self.reads.handle_leadership_lost(self.status.leader)
        for confirmed in ready.reads_confirmed:
            self.reads.confirm_read_index_round(confirmed.round, confirmed.index)
            self._mark_log_index_awaited(confirmed.index)
        return ready

    def commit_as_sole_voter(self) -> None:
        """Commit the commands of the last Raft step after its journal sync has finished. This member must be the only
        voter."""
        self.status = msgspec.structs.replace(self.status, commit=self._core.commit_synced_entries())

    def apply_health_decisions(self, reports: HealthReports, now: float) -> bool:
        """Pause replication to members that are out of disk space, and transfer leadership if the evaluated health
        reports call for that.

        Return True if a transfer was started, in which case the caller must run a Raft step soon.
        """
        self._core.pause_replication(reports.paused_slots)
        if not self.is_leader or (slot := reports.choose_next_leader(self._core.replication_lag(now), now)) is None:
            return False
        self.changes.request_leadership_transfer(slot, DiscardedReply(), now)
        return True

    def has_waiters_up_to(self, index: int) -> bool:
        """Return whether a client may be waiting for a log entry up to `index`. No client waits for the entries that a
        new leader has inherited from earlier terms."""
        return self.commits.has_waiters_up_to(index) or self.changes.has_change_in_log

    def handle_executed_entries(self, done: Iterable[ExecutedEntry]) -> None:
        """Answer the clients that are waiting for these executed entries."""
        for entry in done:
            self.commits.handle_executed_entry(entry)
            self.changes.handle_executed_entry(entry)

    def serve_reads(self, applied: int, now: float, wall_ms: int, slice_s: float = SERVE_TIME_SLICE_S) -> bool:
        """Answer the reads that Raft has confirmed and whose read index is at most `applied`, for about `slice_s`
        seconds. Return whether more reads are ready."""
        if not self.reads.has_confirmed_reads:
            return False
        return self.reads.serve_confirmed_reads(
            applied, now, self.state_time_ms(now, wall_ms), self._database.run_query_nowait, slice_s
        )

    def _take_proposals(self, now: float, wall_ms: int) -> list[bytes]:
        entries_max = ENTRIES_IN_FLIGHT_MAX - self.commits.entries_in_flight
        return self.commits.take_batches(
            self.clock.advance_state_time_ms(now, wall_ms), now, entries_max, self.clock.take_reading(now, wall_ms)
        )

    def _mark_log_index_awaited(self, index: int) -> None:
        self.awaited_index = max(self.awaited_index, index)

    def _handle_role_change(self, before: CoreStatus, now: float, wall_ms: int) -> None:
        status = self.status
        if before.state == "leader":
            self.commits.handle_leadership_lost(status.commit, status.leader)
            self.reads.handle_leadership_lost(status.leader)
        if status.state == "leader":
            self.clock.start_leading(self._last_state_time_ms(), now, wall_ms)

    def _last_state_time_ms(self) -> int:
        """Return the cluster clock (state time) of the last batch in the log. It is the highest, because that clock
        never goes back."""
        for index in range(self._journal.last_index, self._database.applied, -1):
            data = self._journal.entry(index).data
            if is_command_batch(data):
                return _decode_batch(data).state_time_ms
        return self._database.state_time_ms
