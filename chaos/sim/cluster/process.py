"""A simulated process of a member. It runs the real Raft core, journal, state machine and `MemberLogic`.

In virtual time, the Ready loop follows `metaraft.server.ready_loop`, the apply loop follows `metaraft.storage.applier`,
and the leader's periodic `LeaderUpdate` and log compaction follow `metaraft.server.member`. The process may die between
any two of their steps and at each disk call (`Member.crash_if_scheduled`).
"""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

from chaos.sim.cluster.member import Crash, Member, MemberProcess
from chaos.sim.cluster.network import Network, Stream
from chaos.sim.cluster.snapshots import PIECE_BYTES, Frame, SnapshotTransfer
from chaos.sim.oracle.invariants import Violation
from cluster.errors import Corrupt, TrilithError
from cluster.feature_level import LEVEL
from cluster.rpc.frames import encode_error
from metaraft.direct.notices import NoticeEncoder
from metaraft.protocol.messages import LeaderUpdate, MemberReport, MemberStatus, Method, decode_leader_update, encode
from metaraft.raft.core import CoreStatus, Ready
from metaraft.raft.log import BrokenInvariant
from metaraft.raft.messages import Message, decode_message, encode_message
from metaraft.server.health_reports import HealthReports
from metaraft.server.member import LOG_COMPACTION_INTERVAL_S, STATUS_EXCHANGE_INTERVAL_S
from metaraft.server.proposals import not_leader_error
from metaraft.server.ready_loop import IDLE_MARK_DELAY_S
from metaraft.state.machine import UnknownMeaning
from metaraft.storage.applier import SLICE_BYTES_MAX, ExecutedEntry

LINGER_S = 0.03
"""How long a follower collects committed entries before it applies them. In `metaraft.storage.applier`, this delay
varies with the load."""


class _CallResponder(NamedTuple):
    """Sends the response to one call of a client."""

    network: Network
    stream: Stream
    deliver: Callable[..., None]
    call: int

    def ok(self, body: bytes) -> None:
        self.network.send(self.stream, len(body), self.deliver, self.call, True, body)

    def error(self, error: TrilithError) -> None:
        body = encode_error(error)
        self.network.send(self.stream, len(body), self.deliver, self.call, False, body)


class Process(MemberProcess):
    """A simulated member process with its Ready loop and apply loop. The constructor raises an error if the process
    cannot start."""

    def __init__(self, member: Member[Any], pid: int) -> None:
        super().__init__(member, pid)
        self.snapshots = SnapshotTransfer(self, self._send_snapshot)
        self._inbox: list[tuple[int, str, Message]] = []
        self._stepping = self._woken = self._applying = self._lingering = False
        self._timer = 0
        self._mark_idle_at = 0.0
        self._commit = self.database.applied
        self._slices = 0
        self._cut_below = self._cut_done = 0
        self._cut_at = 0.0
        self._reports = HealthReports(self.slot, self.cluster.limits)
        self._notices = NoticeEncoder(self.slot, member.incarnation)
        self.lost_power = False
        self.notice = b""
        """The encoded status that the member publishes in shared memory for direct reads. It stays readable after the
        process exits."""
        self._publish_status_for_readers()

    def begin(self) -> None:
        """Connect to the other members, and start the loops."""
        journal = self.journal
        log = f"{journal.first_index} to {journal.last_index}, term {journal.term}, vote {journal.voted_for}"
        self.world.trace(self.member.name, "starts: log {}, applied {}", log, self.database.applied)
        self.connect(self.cluster.members, self._on_peer_connection_changed)
        self.wake()
        self.call_later(STATUS_EXCHANGE_INTERVAL_S * self.world.random.random(), self._run_periodic_tasks)

    def run(self, callback: Callable[..., None], *arguments: object) -> None:
        """Call `callback` as `HostedProcess.run` does, and handle its exceptions.

        A crash or a disk error stops the process. A failed internal check is raised as a Violation.
        """
        try:
            super().run(callback, *arguments)
        except Crash:
            self.member.crash()
        except (OSError, Corrupt) as error:
            self.member.exit_on_error(error)
        except (BrokenInvariant, AssertionError, UnknownMeaning) as error:
            raise Violation("invariant", f"{self.member.name}: {type(error).__name__}: {error}") from error

    def disconnect(self, *, power_cut: bool) -> None:
        """Close the channels of the exited process, and record whether its machine lost power."""
        self.lost_power = power_cut
        super().disconnect(power_cut=power_cut)

    def _publish_status_for_readers(self) -> None:
        status, keys = self.logic.status, self.logic.unapplied.keys
        self.notice = self._notices.encode(status, self.database.applied, keys, self.world.now, offered=True)

    def status_for_remote_reader(self, applied: int) -> bytes:
        """Return the encoded status (notice) that this member sends to a direct reader (a process that reads a member's
        database without the leader) on another host. That reader's database has applied the log up to index `applied`.
        """
        return self._notices.encode(
            self.logic.status, applied, self.logic.unapplied.keys_changed_after_index(applied), 0.0, offered=True
        )

    # ---- messages between members

    def _on_peer_connection_changed(self, slot: int, connected: bool) -> None:
        if connected:
            self.core.peer_connected(slot)
        else:
            self.core.peer_disconnected(slot)
        self.wake()

    def _send(self, slot: int, message: Message) -> None:
        self.member.crash_if_scheduled()
        self.cluster.checker.on_message_sent(self.slot, slot, message)
        self.world.trace(self.member.name, "to S{}: {}", slot, message)
        self._send_frame(slot, Method.RAFT, encode_message(self.member.incarnation, message))

    def _send_frame(self, slot: int, method: Method, body: bytes) -> None:
        to = self.cluster.members[slot]
        self.network.send(
            self.channels[slot].outgoing, len(body), to.deliver_message, Process.receive, self.slot, method, body
        )

    def _send_snapshot(self, slot: int, frame: Frame) -> None:
        """Send a frame of a snapshot transfer."""
        self.member.crash_if_scheduled()
        self.world.trace(self.member.name, "to S{}: {}", slot, frame)
        to, stream = self.cluster.members[slot], self.channels[slot].outgoing
        self.network.send(stream, PIECE_BYTES, to.deliver_message, Process.receive_snapshot, self.slot, frame)

    def receive_snapshot(self, sender: int, frame: Frame) -> None:
        """Handle a frame of a snapshot transfer."""
        self.snapshots.receive(sender, frame)

    def receive(self, sender: int, method: Method, body: bytes) -> None:
        """Handle a Raft message or a `LeaderUpdate` from another member."""
        if method == Method.RAFT:
            incarnation, message = decode_message(body, self.cluster.limits.frame_bytes_max)
            self.world.trace(self.member.name, "from S{}: {}", sender, message)
            self._inbox.append((sender, incarnation, message))
            if not self.core.can_defer_message(sender, message):
                self.wake()
            return
        leader_status, status = decode_leader_update(body), self.logic.status
        if leader_status.term == status.term and sender == status.leader:
            self.logic.clock.adopt_leader_time(leader_status.state_time_ms, self.world.now)
            self.snapshots.retention.adopt_leader_retention(leader_status, self.world.now)
            self.snapshots.on_leader_status(sender, leader_status)

    def _evaluate_health_reports(self) -> None:
        """Evaluate the health reports of all members, and hand over leadership if this leader's drive is full.

        In the simulation, the health reports arrive instantly.
        """
        low_on_space, now = self.cluster.low_on_space, self.world.now
        reports = {
            slot: MemberReport(0, slot in low_on_space, 0, LEVEL, room_used_up=low_on_space.get(slot, False))
            for slot in self.cluster.members
        }
        for slot, report in reports.items():
            self._reports.add(slot, report, now, 0)
        self._reports.evaluate(reports[self.slot], self.logic.status.membership, now, leads=self.logic.is_leader)
        if self.logic.apply_health_decisions(self._reports, now):
            self.cluster.count("leadership transfers because of a full drive")
            self.wake()

    def _run_periodic_tasks(self) -> None:
        self._evaluate_health_reports()
        status, retention = self.logic.status, self.snapshots.retention
        if self.logic.is_leader:
            lags = self.core.replication_lag(self.world.now)
            retention.update_as_leader(status, lags, self.journal.first_index, self.world.now)
            leader_status = LeaderUpdate(
                status.term,
                status.safe_cut,
                self.logic.state_time_ms(self.world.now, self.member.wall_ms),
                need_snapshot=status.needs_snapshot,
                retained=retention.retention_start_by_slot,
                needed_from=retention.needed_from,
                sources=self._reports.snapshot_sources(lags),
                commit=status.commit,
            )
            for slot in self.channels:
                self._send_frame(slot, Method.NOTE, encode(leader_status))
        applied = self.database.applied
        below = min(applied, retention.compaction_index(self.journal, self.cluster.allowances[self.slot], applied))
        due = self.journal.bytes > self.cluster.limits.journal_segment_bytes and self.world.now >= self._cut_at
        if due and below > self.journal.first_index:
            self._cut_at = self.world.now + LOG_COMPACTION_INTERVAL_S
            self.member.crash_if_scheduled()
            self._cut_below = max(self._cut_below, min(below, self.database.sync()))
            self.wake()
        self.call_later(STATUS_EXCHANGE_INTERVAL_S, self._run_periodic_tasks)

    # ---- calls from clients

    def handle_call(
        self, incoming: Stream, deliver: Callable[..., None], call: int, method: Method, body: bytes, remaining_s: float
    ) -> None:
        """Handle a status, read or commit call from a client."""
        logic, reply = self.logic, _CallResponder(self.network, incoming, deliver, call)
        deadline = self.world.now + remaining_s
        state_time_ms = logic.state_time_ms(self.world.now, self.member.wall_ms)
        if method == Method.STATUS:
            status = MemberStatus(self.slot, self.member.name, logic.status.state, state_time_ms=state_time_ms)
            reply.ok(encode(status))
        elif not logic.is_leader:
            reply.error(not_leader_error(logic.status.leader))
        elif method == Method.READ:
            if logic.reads.add(body, reply, deadline=deadline):
                self.wake()
        elif logic.commits.add(
            body,
            reply,
            deadline=deadline,
            state_time_ms=state_time_ms,
            level=self.database.level,
            level_max=0,
            refusal=self._reports.growth_refusal,
        ):
            self.wake()

    # ---- the Ready loop (metaraft.server.ready_loop)

    def wake(self) -> None:
        """Schedule a step of the Ready loop, which processes the Raft core's output: now, or after the step that is in
        progress."""
        self._woken = True
        if not self._stepping:
            self._stepping = True
            self.call_later(0.0, self._step)

    def _step(self) -> None:
        self._woken = False
        inbox, self._inbox = self._inbox, []
        before = self.logic.status
        ready = self.logic.step(inbox, self.world.now, self.member.wall_ms)
        self._publish_status_for_readers()
        self._trace_role_change(before, ready.status)
        self.cluster.checker.on_ready_loop_step(self.slot, self.pid, ready.status, self.journal)
        if self._lingering and self.logic.awaited_index > self.database.applied:
            self._execute_entries(self._slices)
        self.member.crash_if_scheduled()
        for slot, message in ready.appends:
            self._send(slot, message)
        if ready.sync:
            self.syncing = True
            self._mark_idle_at = self.world.now + IDLE_MARK_DELAY_S
            sync_s, tick_s = self.member.sync_s * (0.5 + self.world.random.random()), self.cluster.timings.heartbeat_s
            for tick in range(1, int(sync_s / tick_s)):
                self.call_later((tick + 1) * tick_s, self.announce_slow_sync, tick * tick_s)
            self.call_later(sync_s, self._sync, ready)
        else:
            self._finish_step_after_sync(ready)

    def announce_slow_sync(self, waited_s: float) -> None:
        """Notify the other members that this member is waiting for a slow disk sync."""
        for slot, message in self.core.build_slow_sync_keepalives(waited_s):
            self._send(slot, message)

    def _trace_role_change(self, before: CoreStatus, status: CoreStatus) -> None:
        if (before.state, before.term, before.leader) != (status.state, status.term, status.leader):
            self.world.trace(
                self.member.name,
                "is {} of term {}, leader {}, commit {}, log up to {}",
                status.state,
                status.term,
                "unknown" if status.leader is None else f"S{status.leader}",
                status.commit,
                status.last_index,
            )

    def _sync(self, ready: Ready) -> None:
        self.member.crash_if_scheduled()
        self.syncing = False
        if self.member.sync_crash_after is not None:
            self.member.crash_after, self.member.sync_crash_after = self.member.sync_crash_after, None
        self.journal.sync()
        self.member.crash_if_scheduled()
        self._finish_step_after_sync(ready)

    def _finish_step_after_sync(self, ready: Ready) -> None:
        for slot, message in ready.messages:
            self._send(slot, message)
        self.member.crash_if_scheduled()
        if ready.status.commit > self._commit:
            self._commit = ready.status.commit
            self._schedule_applying_entries()
        self._serve_reads()
        self._maintain_journal()
        self._stepping = False
        if self._woken:
            self.wake()
        else:
            self._set_timer()

    def _maintain_journal(self) -> None:
        if self._mark_idle_at <= self.world.now:
            self._mark_idle_at = math.inf
            self.journal.write_sync_proof_record()
        if self._cut_below > self._cut_done:
            self._cut_done = self._cut_below
            self.journal.compact(self._cut_done)

    def _set_timer(self) -> None:
        self._timer += 1
        wake_at = min(self.core.next_wakeup(self.world.now), self._mark_idle_at)
        if wake_at < math.inf:
            self.call_later(wake_at - self.world.now, self._on_timer, self._timer)

    def _on_timer(self, timer: int) -> None:
        if timer == self._timer:
            self.wake()

    # ---- the applier (metaraft.storage.applier)

    def _schedule_applying_entries(self) -> None:
        if self._applying or self.database.applied >= self._commit:
            return
        self._applying = self._lingering = True
        hurried = self.logic.awaited_index > self.database.applied
        self.call_later(0.0 if hurried else LINGER_S, self._execute_entries, self._slices)

    def _execute_entries(self, number: int) -> None:
        if number != self._slices:
            return
        self._slices += 1
        self._lingering = False
        entries = self.journal.entries(self.database.applied + 1, self._commit + 1, SLICE_BYTES_MAX)
        self.member.crash_if_scheduled()
        results = self.database.execute(entries, self.cluster.membership)
        self.cluster.checker.on_entries_executed(self.slot, entries, results)
        self.member.crash_if_scheduled()
        self.logic.handle_executed_entries(
            [ExecutedEntry(entry.index, entry.term, each) for entry, each in zip(entries, results, strict=True)]
        )
        if self.logic.commits.waiting_command_count:
            self.wake()
        self.call_later(self.member.sync_s * self.world.random.random(), self._commit_transaction)

    def _commit_transaction(self) -> None:
        self.member.crash_if_scheduled()
        self.database.commit()
        self.cluster.checker.on_entries_applied(self.slot, self.database.applied, self.database.set_hash)
        self.member.crash_if_scheduled()
        self._applying = False
        self.logic.unapplied.record_applied_index(self.database.applied)
        self._publish_status_for_readers()
        self._serve_reads()
        self._schedule_applying_entries()

    def _serve_reads(self) -> None:
        self.logic.serve_reads(self.database.applied, self.world.now, self.member.wall_ms, math.inf)
