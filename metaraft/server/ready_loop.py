"""The Ready loop: one task that steps the Raft core, syncs the journal, sends messages, and passes on the commit index.

* Votes and responses are sent after the journal's sync, and a leader's appends before it. Clients get a response once
  their entry has been executed.
* The decisions of a step are made in `metaraft.server.step`, without I/O.
* The loop wakes only on events: a message, a command, a read, an applied entry or a timer. It never polls.
* While the loop's task sleeps, the task that received an event runs the step itself, as far as it can without waiting,
  because a task switch costs more than the step for a read. Steps never overlap, and `run` raises their errors.
* The database has its own task, `metaraft.storage.applier`. Calls to a slow disk run in threads.
* During a slow sync, the member notifies the others that it is still running (`metaraft.storage.sync_watch`).
* Reads do not wait for a drive that hangs. Direct reads continue, and a sole voter confirms reads without a step.
  Neither a sole voter nor a member on a hard drive syncs on the event loop.
* A leader may also wait for its mirror, but between steps (`metaraft.mirror.synchronous`).
* Entries that the database cannot store for a while are executed in memory (`metaraft.storage.preview`).
* If no more space can be allocated, messages and commands that do not fit in the preallocated space are refused
  (`metaraft.journal.preallocation`).
* A disk failure stops the process: `run` raises DiskFailed, in an exception group.

The loop follows etcd's raft (doc.go).
"""

import time
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from math import inf

import msgspec
import trio

from cluster.errors import TrilithError, Unavailable
from cluster.feature_level import LEVEL_MIN
from cluster.idle import is_idle, record_activity, record_drive_use
from cluster.limits import DRIVE_WAIT_S, Limits, Timings
from cluster.log import get_logger
from cluster.tasks import in_thread
from cluster.waits import SyncTimes, TypicalSyncTimes
from cluster.wall_clock import is_synchronized_time
from metaraft.journal.journal import Journal
from metaraft.journal.preallocation import filter_messages_that_fit, journal_bytes_needed
from metaraft.journal.records import RECORD_BYTES
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.core import CoreStatus, RaftCore, Ready
from metaraft.raft.membership import Change, Membership, next_learner_promotion
from metaraft.raft.messages import HUNG_SYNC_S, AppendEntries, Message, SlowSync
from metaraft.server.health_reports import HealthReports, disk_full_error
from metaraft.server.proposals import BATCH_OVERHEAD_BYTES, Reply, not_leader_error
from metaraft.server.reads import PendingRead
from metaraft.server.state_clock import StateClock, suspended_time_s
from metaraft.server.step import ENTRIES_IN_FLIGHT_MAX, SECOND_BATCH_COMMANDS_MIN, DiscardedReply, MemberLogic
from metaraft.storage.applier import SLICE_BYTES_MAX, Applier, ExecutedEntry, translate_disk_errors
from metaraft.storage.database import Store
from metaraft.storage.drive_thread import DriveThread
from metaraft.storage.latency import LatencyEstimate
from metaraft.storage.preview import InMemoryPreview
from metaraft.storage.sync_watch import SlowSyncMonitor

IDLE_MARK_DELAY_S = 0.04
"""The time without writes after which the journal gets a MARK record, which proves that its last batch was synced. The
record must be written within 50 ms."""

HDD_IDLE_MARK_DELAY_S = 0.25
"""The same delay on a hard drive. It is longer than the storing of a chunk, so that a client which writes one object
after another does not wait for an additional sync each time."""

BURST_COMMANDS_MIN, BURST_MEMORY_S = 4, 0.5
BURST_WAIT_S = 0.005
"""How long a leader on a hard drive waits for the rest of a burst of commands, so that they all share one sync.

It waits only if `BURST_COMMANDS_MIN` commands were pending within the last `BURST_MEMORY_S`, so a lone client never
does.
"""

SLOW_SYNC_MEMORY_S = 20.0
"""How long a member remembers and reports a slow disk sync, because more slow syncs are likely after the first."""

STALLED_SYNC_S = 3.0
"""The sync duration above which the status reports a stalled drive. Followers with fast drives then elect another
leader."""

PREVIEW_AFTER_S = 0.5
PREVIEW_BYTES_MAX = 16 * SLICE_BYTES_MAX
"""The largest backlog of entries that is executed in memory to serve reads while a database commit is stuck.

Reads wait `PREVIEW_AFTER_S` for the commit, and longer only if the backlog exceeds this size.
"""

_SOON_S = 0.3  # a timer is postponed only if it is due within this time; longer than the idle heartbeat interval
_SOLE_VOTER_ROUND = -1  # round id for reads that a sole voter confirms itself; the core's ids are positive

_log = get_logger("driver")


class WakeEvent:
    """An event that wakes one waiting task. A `wake` before the wait is not lost, and several `wake` calls end only one
    wait."""

    def __init__(self) -> None:
        self._event = trio.Event()
        self._timer: trio.CancelScope | None = None
        self._rings = 0

    @property
    def is_waiting(self) -> bool:
        """Whether the task is waiting and has not been woken yet."""
        return self._timer is not None and not self._event.is_set()

    def wake_no_later_than(self, when: float) -> None:
        """Make the current wait end no later than `when`.

        Moving the timer costs less than a needless wake-up, but too much to do in each step. So a timer is postponed
        only if it would expire soon.
        """
        if (timer := self._timer) is not None and (
            when < (deadline := timer.deadline)
            or (when > deadline + IDLE_MARK_DELAY_S and deadline < trio.current_time() + _SOON_S)
        ):
            timer.deadline = when

    def wake(self) -> None:
        """Make the task's current `wait` return, or its next `wait` if it is not waiting."""
        self._rings += 1
        self._event.set()

    async def wait(self, until: float) -> int:
        """Wait for a `wake`, or until the time `until` on trio's clock, and return the number of `wake` calls since the
        last wait. Always a trio checkpoint."""
        if self._event.is_set():
            await trio.lowlevel.checkpoint()
        else:
            try:
                with trio.CancelScope(deadline=until) as self._timer:
                    await self._event.wait()
            finally:
                self._timer = None
        rings, self._rings, self._event = self._rings, 0, trio.Event()
        return rings


class ReadyLoop:
    """Drives a member's Raft core, applier and reads. All methods must be called from the event loop."""

    def __init__(
        self,
        core: RaftCore,
        journal: Journal,
        database: Store,
        *,
        send: Callable[[int, Message], None],
        limits: Limits,
        timings: Timings,
        is_sending: Callable[[], bool] = lambda: False,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        trusts_clock: bool = False,
        on_membership: Callable[[Membership], None] = lambda _membership: None,
        publish: Callable[[CoreStatus, int, int, float], None] = lambda _status, _applied, _keys, _stalled_s: None,
        flush_responses: Callable[[], None] = lambda: None,
        write_mirror: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the loop with its callbacks.

        * `on_membership` is called with the current membership whenever it has changed.
        * `publish` is called with the status, the applied index, `UnappliedKeys.keys` and the duration of a slow sync
          whenever one of them may have changed, before any message is sent. Like `send`, it may be called from another
          thread while the event loop is blocked.
        * `send` is called with a `SlowSync` from another thread if the event loop is blocked. That needs idle
          connections, so no sync blocks the event loop while `is_sending` returns True.
        * `flush_responses` is called between two steps of one `step_nowait`.
        * `write_mirror` is called before each journal sync and while it limits commits, and returns whether it may have
          started a write on the event loop, which a journal sync must not block.
        """
        self.is_on_hard_drive = False
        """Whether the member's drive seems to have platters, which may spin down. The member keeps this up to date."""
        self._flush_responses = flush_responses
        self._write_mirror = write_mirror
        self._is_writing_mirror = False
        self._commit_max = inf
        self._allows_direct_reads = True
        self._is_stepping = False  # True while `step_nowait` is running
        self._watch = SlowSyncMonitor(timings.heartbeat_s, self._on_slow_sync)
        self._is_sending = is_sending
        self._slow_sync_s, self._slow_sync_until = 0.0, -inf
        self._logic = MemberLogic(
            core,
            journal,
            database,
            limits,
            StateClock(suspended_time_s, is_synchronized_time, trusts_clock),
            SECOND_BATCH_COMMANDS_MIN,
        )
        self.commits = self._logic.commits
        self.reads = self._logic.reads
        self.clock = self._logic.clock
        self.unapplied = self._logic.unapplied
        self.applier = Applier(
            journal,
            database,
            on_executed=self._on_entries_executed,
            on_applied=self._on_entries_applied,
            has_space=lambda: not self.commits.is_space_low and not database.preallocated.needs_next_piece,
            is_awaited=self._logic.has_waiters_up_to,
            watched=partial(self._watch.call, stops_steps=False),
            may_block=self._may_sync_on_event_loop,
            is_alone=lambda: self._is_only_voter,
            on_full=self._on_database_commit_stuck,
            proposed=self.commits.batch_at,
            readers=database.readers,
            is_on_hard_drive=self._has_slow_hard_drive,
        )
        self._is_only_voter = core.status.membership.majority == 1
        self._thread = DriveThread()
        self._preview: InMemoryPreview | None = None
        self._is_database_stuck = False
        self._own_slow_until = self._bursts_until = -inf
        self._heard_term = 0  # term of another leader that sent an append while our drive was stalled
        self._core = core
        self._journal = journal
        self._database = database
        self._limits = limits
        self._send = send
        self._wall_ms = wall_ms
        self._on_membership = on_membership
        self._publish_to = publish
        self._wake = WakeEvent()
        self._wake_reads = WakeEvent()
        self._inbox: list[tuple[int, str, Message]] = []
        self._is_inbox_urgent = False
        # Result of a Raft step that another task began and that the loop's own task must finish.
        self._unfinished: Ready | Exception | None = None
        self._mark_due_at = 0.0  # when the journal's next MARK record is due; infinity if none is needed
        self._answered = trio.Event()
        self._unmet_bytes = 0  # journal space that a step needed but could not allocate
        self._is_dispensable = False
        self._cut_below = 0
        self._cut_done = 0
        self._changes = database.changes
        self._latency = LatencyEstimate()

    @property
    def status(self) -> CoreStatus:
        return self._logic.status

    @property
    def is_leader(self) -> bool:
        status = self._logic.status
        return status.state == "leader" and self._heard_term <= status.term

    @property
    def published_status(self) -> CoreStatus:
        """The status for direct readers."""
        status = self._logic.status
        return status if self._allows_direct_reads else msgspec.structs.replace(status, may_read=False)

    def state_time_ms(self) -> int:
        return self._logic.state_time_ms(trio.current_time(), self._wall_ms())

    # ---- slow syncs

    @property
    def typical_sync_time(self) -> TypicalSyncTimes:
        """The typical sync time of this member's disk: that of the journal or that of the database, whichever is
        longer. On a hard drive only the journal counts, because a commit of the database consists of many seeks."""
        journal = self._latency.times.typical_durations()
        return journal if self.is_on_hard_drive else max(journal, self.applier.latency.times.typical_durations())

    @property
    def journal_sync_times(self) -> SyncTimes:
        return self._latency.times

    @property
    def longest_recent_sync_s(self) -> float:
        """The duration of the longest recent disk sync on any member, or 0 if no sync was slow."""
        return self._slow_sync_s if time.monotonic() < self._slow_sync_until else 0.0

    @property
    def drive_stall_duration_s(self) -> float:
        """How long this member's current write has been waiting for the drive, or 0 if no write is slow."""
        return self._watch.longest_wait_s()

    def remember_slow_sync(self, waited_s: float) -> None:
        """Count a sync that has lasted `waited_s` so far in `longest_recent_sync_s`."""
        if self.longest_recent_sync_s / 2 <= waited_s <= DRIVE_WAIT_S:
            self._slow_sync_s = max(self.longest_recent_sync_s, waited_s)
            self._slow_sync_until = time.monotonic() + SLOW_SYNC_MEMORY_S

    def _on_slow_sync(self, waited_s: float, stops_steps: bool) -> None:
        self.remember_slow_sync(waited_s)
        for slot, message in self._core.build_slow_sync_keepalives(waited_s) if stops_steps else ():
            self._send(slot, message)
        if waited_s >= PREVIEW_AFTER_S:
            self._own_slow_until = time.monotonic() + STALLED_SYNC_S
        self._publish_status()
        if trio.lowlevel.in_trio_run():
            self._confirm_reads_as_sole_voter()
            if self._watch.longest_wait_s(stops_steps=False) >= PREVIEW_AFTER_S:
                self._on_database_commit_stuck()
            if waited_s > HUNG_SYNC_S and not self._watch.longest_wait_s(stops_steps=True):
                self._maybe_hand_over_leadership()

    def _maybe_hand_over_leadership(self) -> None:
        """Transfer leadership if commands wait for a database commit that hangs. The other members would elect no new
        leader, because this member still sends heartbeats."""
        lags = {slot: lag for slot, lag in self.replication_lag().items() if slot in self.status.membership.voters}
        if not self.is_leader:
            self.commits.handle_leadership_lost(0, self.status.leader)
        elif lags and self.commits.pending and not self._logic.changes.is_transferring_leadership:
            self.move_leader(min(lags, key=lags.__getitem__), DiscardedReply())

    def _confirm_reads_as_sole_voter(self) -> None:
        """Confirm the waiting reads without a Raft step, if this member is the only voter and is waiting for a sync.

        This is safe because its commit index comes from earlier syncs, and no other member can advance it.
        """
        if self._is_only_voter and self._watch.longest_wait_s(stops_steps=True) and self.status.may_read:
            index = self.status.commit
            self.applier.advance_commit_index(index)
            if self.reads.has_waiting_reads:
                self.reads.assign_to_read_index_round(_SOLE_VOTER_ROUND)
                self.reads.confirm_read_index_round(_SOLE_VOTER_ROUND, index)
                self.applier.apply_entries_without_delay(index)
                self.applier.record_pending_read(index)
                self._wake_reads.wake()

    def _on_database_commit_stuck(self) -> None:
        self._is_database_stuck = True
        self._wake_reads.wake()

    def _may_sync_on_event_loop(self) -> bool:
        """Return whether a disk sync may run on the event loop.

        The journal and the database share a drive, so right after a sync of either has stalled, neither is synced on
        the event loop.
        """
        return not (
            self._latency.has_last_sync_stalled or self.applier.latency.has_last_sync_stalled or self._is_sending()
        )

    def _sync_journal(self) -> None:
        self._watch.call(partial(self._latency.call_and_measure, self._journal.sync))

    # ---- events

    def receive(self, slot: int, incarnation: str, message: Message) -> None:
        """Queue a Raft message from a peer. The caller must call `step_nowait` afterwards."""
        if type(message) is SlowSync:
            if (
                message.leader == slot
                and message.waited_ms > 1000 * STALLED_SYNC_S
                and time.monotonic() > self._own_slow_until
            ):
                self._slow_sync_until = -inf
                return
            self.remember_slow_sync(message.waited_ms / 1000)
        if (waited_s := self._watch.longest_wait_s(stops_steps=True)) > STALLED_SYNC_S:
            if type(message) is AppendEntries and message.term > max(self._heard_term, self.status.term):
                if self.status.membership.is_assigned(slot, incarnation):
                    self._heard_term = message.term
                    self.commits.handle_leadership_lost(0, slot)  # the new leader has the results sooner
                    self.reads.handle_leadership_lost(slot)
            elif waited_s > HUNG_SYNC_S:
                return  # drops the message, because the drive may hang for days and the inbox would grow
        self._inbox.append((slot, incarnation, message))
        self._is_inbox_urgent = self._is_inbox_urgent or not self._core.can_defer_message(slot, message)

    def handle_connection_change(self, slot: int, connected: bool) -> None:
        """Record that the connection to a member was established or lost, and wake the loop."""
        if connected:
            self._core.peer_connected(slot)
        else:
            self._core.peer_disconnected(slot)
        record_activity()
        self._wake.wake()

    def step_nowait(self) -> None:
        """Process the queued messages, commands and reads immediately if that needs no wait, otherwise wake the loop to
        do so.

        Never raises. Must not be called from within a step, for example by `send`.
        """
        if not (self._is_inbox_urgent or self._logic.can_propose_commands or self.reads.has_waiting_reads):
            return
        if self.is_on_hard_drive and self._expects_more_commands():
            self._confirm_reads_as_sole_voter()
            self._wake.wake()
            return
        self._is_stepping = True
        try:
            while self._wake.is_waiting and self._has_journal_space(self._journal_bytes_needed(self._inbox)):
                inbox, self._inbox, self._is_inbox_urgent = self._inbox, [], False
                ready = self._begin_step(inbox)
                if not self._finish_step_nowait(ready):
                    self._unfinished = ready
                    break
                if not self._logic.can_propose_commands:
                    self._wake.wake_no_later_than(self._next_wakeup())
                    return
                # Sends responses now, because the next Raft step will block on its journal sync.
                self._flush_responses()
            self._confirm_reads_as_sole_voter()
        except Exception as error:  # noqa: BLE001 - passed to the loop's task, which raises it
            self._unfinished = error
        finally:
            self._is_stepping = False
        self._wake.wake()

    def _has_slow_hard_drive(self) -> bool:
        """Return whether syncs should be rare. Many fast virtual drives claim to rotate, so the measured syncs must
        confirm it."""
        return self.is_on_hard_drive and not self._latency.is_fast

    def _expects_more_commands(self) -> bool:
        """Return whether the waiting commands are probably the first of a burst, because bursts have just occurred."""
        if self.commits.pending >= BURST_COMMANDS_MIN and self._has_slow_hard_drive():
            self._bursts_until = trio.current_time() + BURST_MEMORY_S
        return self._logic.can_propose_commands and trio.current_time() < self._bursts_until

    def send_commit_index(self, slot: int) -> None:
        """Send the commit index to a follower now instead of with the next heartbeat, because a read there is waiting
        for it."""
        if self.is_leader and self._core.schedule_commit_index(slot):
            self._wake.wake()

    def limit_commit_index(self, index: float) -> None:
        """Commit no entry after `index`, and commit the synced entries up to it now. May be called during a step."""
        if index == self._commit_max:
            return
        before, self._commit_max = self._commit_max, index
        self._core.limit_commit_index(index)
        status = self._logic.status
        if index > before and status.commit < status.last_index:
            if not (self._is_only_voter and status.may_read):
                self._wake.wake()
            elif not self._journal.dirty:
                self._logic.commit_as_sole_voter()
                self._publish_status()
                self.applier.advance_commit_index(self._logic.status.commit)

    @property
    def replicated_index(self) -> int:
        return self._core.replicated_index

    def fail_uncommitted_commands(self) -> None:
        """Answer the commands that wait for the limit of the commit index to rise. Their outcome is unknown."""
        self.commits.handle_leadership_lost(self.status.commit, None)
        self._answered.set()

    def allow_direct_reads(self, is_allowed: bool) -> None:
        """Let direct readers use the database, or make them send their reads to the leader."""
        if is_allowed != self._allows_direct_reads:
            self._allows_direct_reads = is_allowed
            self._publish_status()

    def change_members(self, change: Change, reply: Reply) -> None:
        """Request a membership change. It is refused through `reply` unless this member is the leader."""
        if self.is_leader:
            self._logic.changes.request_change(change, reply, trio.current_time())
            self._wake.wake()
        else:
            reply.error(not_leader_error(self.status.leader))

    def maybe_promote_learner(self) -> None:
        """Promote a newly added member to a voter if it has caught up, because the CLI command that added it may have
        exited without doing so."""
        if promotion := next_learner_promotion(self.status.membership, self.replication_lag()):
            self.change_members(promotion, DiscardedReply())

    def move_leader(self, slot: int, reply: Reply) -> None:
        """Transfer leadership to the member in `slot`. The request is refused through `reply` unless this member is the
        leader."""
        if self.is_leader:
            self._logic.changes.request_leadership_transfer(slot, reply, trio.current_time())
            self._wake.wake()
        else:
            reply.error(not_leader_error(self.status.leader))

    def apply_health_decisions(self, reports: HealthReports) -> None:
        """Act on the evaluated health reports: pause replication to members that are out of disk space, and transfer
        leadership if necessary."""
        self._is_dispensable = reports.is_dispensable
        if self._logic.apply_health_decisions(reports, trio.current_time()):
            if reports.is_fit_to_lead:
                _log.info("handing_over", reason="this member transfers its leadership to a member on an SSD")
            else:
                reason = "this member is low on space, lags or lacks its mirror, so it transfers its leadership"
                _log.warning("handing_over", reason=reason)
            self._wake.wake()

    def still_lacks_journal_space(self) -> bool:
        """Retry the last preallocation that failed, and return whether the space is still lacking. Blocks."""
        if self._unmet_bytes and self._preallocate(self._unmet_bytes):
            self._unmet_bytes = 0
        return self._unmet_bytes > 0

    def replication_lag(self) -> dict[int, int]:
        """Return how many log entries each recently responding follower lags behind, keyed by slot. Empty unless this
        member is the leader."""
        return self._core.replication_lag(trio.current_time()) if self.is_leader else {}

    @property
    def first_index(self) -> int:
        """The first log index that is sure to be retained, allowing for a log compaction that is in progress."""
        cutting = self._cut_below if self._cut_below > self._cut_done else 0
        return max(self._journal.first_index, cutting)

    def schedule_log_compaction(self, below: int) -> None:
        """Schedule the deletion of the journal segments below the index `below`.

        The entries below that index must be durable in the database and on all members.
        """
        if below > self._cut_below:
            self._cut_below = below
            self._wake.wake()

    async def wait_until_commands_answered(self) -> None:
        """Wait until all pending commands have been answered."""
        while self.commits.pending:
            self._answered = trio.Event()
            await self._answered.wait()

    # ---- the loop

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the loop until cancelled.

        Raises, in exception groups, DiskFailed if the drive fails and BrokenInvariant if a rule of Raft is violated.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._watch.run)
            nursery.start_soon(self.applier.run)
            nursery.start_soon(self._run_read_task)
            task_status.started()
            with closing(self._thread):
                while True:
                    rings = await self._wake.wait(self._next_wakeup())
                    with translate_disk_errors():
                        await self._step(rings)

    def _next_wakeup(self) -> float:
        return min(self._core.next_wakeup(trio.current_time()), self._mark_due_at)

    async def _step(self, rings: int) -> None:
        unfinished, self._unfinished = self._unfinished, None
        if isinstance(unfinished, Exception):
            raise unfinished
        if unfinished is not None:
            await self._finish_step(unfinished)
            # The only wake-up was for the unfinished Raft step, so another step would have nothing to do.
            if rings == 1:
                return
        if self.is_on_hard_drive and self._expects_more_commands():
            await trio.sleep(BURST_WAIT_S)
        inbox, self._inbox, self._is_inbox_urgent = self._inbox, [], False
        await self._finish_step(self._begin_step(await self._preallocate_space_or_drop_messages(inbox)))
        await self._maintain_journal()

    def _begin_step(self, inbox: list[tuple[int, str, Message]]) -> Ready:
        """Run the part of a step of the Raft loop that comes before the journal sync, which includes sending the
        leader's appends."""
        before = self._logic.status
        # A member of an older release must keep following and reporting, because its report prevents the raise.
        self._core.set_leader_idle_mode(is_idle() and not self.commits.pending and self._database.level >= LEVEL_MIN)
        ready = self._logic.step(inbox, trio.current_time(), self._wall_ms())
        self._publish_status()
        self._handle_step_result(before, ready)
        self._is_writing_mirror = (ready.sync or self._commit_max < ready.status.last_index) and self._write_mirror()
        for slot, message in ready.appends:
            self._send(slot, message)
        return ready

    async def _finish_step(self, ready: Ready) -> None:
        if self._thread.is_busy or not self._finish_step_nowait(ready):
            await (self._thread.wait() if self._thread.is_busy else in_thread(self._sync_journal))
            self._after_journal_sync(ready)

    def _finish_step_nowait(self, ready: Ready) -> bool:
        """Finish a step of the Raft loop without awaiting. Return False if it needs a disk sync that is too slow to run
        on the event loop."""
        if ready.sync:
            self._mark_due_at = trio.current_time() + (
                HDD_IDLE_MARK_DELAY_S if self.is_on_hard_drive else IDLE_MARK_DELAY_S
            )
            if self._is_writing_mirror or not (self._latency.is_fast and self._may_sync_on_event_loop()):
                return False
            if not (self._is_only_voter or self.is_on_hard_drive):
                self._sync_journal()
            elif not self._thread.call_with_short_wait(self._sync_journal):
                return False
        self._after_journal_sync(ready)
        return True

    def _after_journal_sync(self, ready: Ready) -> None:
        assert not (ready.sync and self._journal.dirty), (
            "votes and responses must not be sent before the journal is synced"
        )
        for slot, message in ready.messages:
            self._send(slot, message)
        if self._is_only_voter and ready.proposed and ready.status.may_read:
            self._logic.commit_as_sole_voter()
            self._publish_status()
        self.applier.advance_commit_index(self._logic.status.commit)
        if self.reads.has_confirmed_reads:
            self._answer_ready_reads()

    async def _preallocate_space_or_drop_messages(
        self, inbox: list[tuple[int, str, Message]]
    ) -> list[tuple[int, str, Message]]:
        """Preallocate disk space for the next step of the Raft loop, and return the messages that fit in it.

        If there is too little space for everything, the waiting commands are refused.
        """
        while not self._has_journal_space(need := self._journal_bytes_needed(inbox)):
            if not await in_thread(self._watch.call, partial(self._preallocate, need)):
                break
            # The preallocation succeeded. Check again, because more commands may have arrived meanwhile.
        else:
            return inbox
        self._unmet_bytes = need
        refusal = not_leader_error(None) if self._is_dispensable else disk_full_error("the metadata leader")
        self.commits.refuse_waiting_commands(refusal)
        return filter_messages_that_fit(inbox, self._journal.preallocated, self._database.preallocated)

    def _journal_bytes_needed(self, inbox: list[tuple[int, str, Message]]) -> int:
        need = sum([journal_bytes_needed(message) for _, _, message in inbox])
        if waiting_bytes := self.commits.waiting_bytes:
            need += ENTRIES_IN_FLIGHT_MAX * (RECORD_BYTES + BATCH_OVERHEAD_BYTES)
            need += min(waiting_bytes, ENTRIES_IN_FLIGHT_MAX * self._limits.entry_bytes_max)
        return need

    def _has_journal_space(self, need: int) -> bool:
        if need == 0:
            return True
        journal = self._journal.preallocated
        return journal.left - journal.reserved_bytes >= need and not (
            journal.is_used_up or self._database.preallocated.is_used_up
        )

    def _preallocate(self, need: int) -> bool:
        self._journal.preallocate(need + self._journal.preallocated.reserved_bytes)
        self._database.preallocate()
        return self._has_journal_space(need)

    def _handle_step_result(self, before: CoreStatus, ready: Ready) -> None:
        """React to the status changes and the confirmed reads that a Raft step has produced. This runs before anything
        is awaited."""
        status = ready.status
        assert status.term >= before.term, "the Raft term must never decrease"
        assert before.commit <= status.commit <= status.last_index, (
            "the commit index must not decrease or exceed the last log index"
        )
        if before.state != status.state or before.term != status.term or before.leader != status.leader:
            _log.info("role_changed", role=status.state, term=status.term, leader=status.leader, commit=status.commit)
            self._answered.set()
            record_activity()
        if before.membership is not status.membership:
            record_activity()
            self._is_only_voter = status.membership.majority == 1
            self._on_membership(status.membership)
        self.applier.apply_entries_without_delay(self._logic.awaited_index)
        if ready.reads_confirmed:
            self.applier.record_pending_read(ready.reads_confirmed[-1].index)
            if ready.sync:
                self._wake_reads.wake()  # reads that Raft has confirmed need not wait for this step's journal sync

    async def _maintain_journal(self) -> None:
        if self._mark_due_at <= trio.current_time():
            self._mark_due_at = inf
            await in_thread(self._watch.call, self._journal.write_sync_proof_record)
        if self._cut_below > self._cut_done:
            below = self._cut_below
            if await in_thread(self._watch.call, partial(self._journal.compact, below, 1)):
                # Deletes one journal segment per step, because deleting many would delay Raft messages.
                self._wake.wake()
            else:
                self._cut_done = below

    # ---- callbacks of the applier, and serving reads

    def _publish_status(self) -> None:
        stalled_s = self._watch.longest_wait_s()
        self._database.pages.may_stall = stalled_s > 0 or (self.is_on_hard_drive and self._has_slow_hard_drive())
        status = self._logic.status if self._allows_direct_reads else self.published_status
        self._publish_to(status, self.applier.applied, self._logic.unapplied.keys, stalled_s)

    def _on_entries_executed(self, done: Iterable[ExecutedEntry]) -> None:
        self._logic.handle_executed_entries(done)
        if not self.commits.pending:
            self._answered.set()
        if not self._is_stepping and self._logic.can_propose_commands:
            self._wake.wake()

    def _on_entries_applied(self) -> None:
        if self._preview is not None:
            self._preview.close()
        self._preview, self._is_database_stuck = None, False
        if self._changes != self._database.changes:
            self._changes = self._database.changes
            record_drive_use()
            record_activity()
        self._logic.unapplied.record_applied_index(self.applier.applied)
        self._publish_status()
        self._answer_ready_reads()

    def _answer_ready_reads(self) -> None:
        if self._answer_reads_for_time_slice():
            self._wake_reads.wake()
        self._wake_reads.wake_no_later_than(self.reads.held_until)

    def _answer_reads_from_memory_overlay(self) -> bool:
        preview = self._preview = self._preview or self._database.open_in_memory_preview()
        if preview.applied < (commit := self.applier.commit):
            preview.apply(self._journal.entries(preview.applied + 1, commit + 1, SLICE_BYTES_MAX))
            return True
        return self.reads.serve_confirmed_reads(
            preview.applied, trio.current_time(), self.state_time_ms(), preview.run_query
        )

    def _answer_reads_for_time_slice(self) -> bool:
        is_stuck = (
            self._is_database_stuck and self.reads.has_confirmed_reads and self.applier.readable < self.applier.commit
        )
        if is_stuck and self._journal.estimate_bytes_after_index(self.applier.applied) <= PREVIEW_BYTES_MAX:
            # Run under the monitor for slow syncs, because this call may block on uncached pages.
            return self._watch.call(self._answer_reads_from_memory_overlay)
        reads, applied = self.reads, self.applier.readable
        more = self._logic.serve_reads(applied, trio.current_time(), self._wall_ms())
        for read in reads.cold:
            self._nursery.start_soon(self._answer_read_in_thread, read, applied)
        reads.cold.clear()
        return more

    async def _answer_read_in_thread(self, read: PendingRead, applied: int) -> None:
        assert read.query is not None, "only a read with a query can need uncached pages"
        found: QueryAnswer | TrilithError = Unavailable(
            "DeadlineExceeded", "the read timed out because the metadata drive was too slow"
        )
        with translate_disk_errors():
            try:
                with trio.move_on_at(read.deadline):
                    found = await self._database.read(self._database.run_query_with_reader, read.query)
            except TrilithError as error:
                found = error
            self.reads.finish_read(read, found, applied, trio.current_time(), self.state_time_ms())
            self._answer_ready_reads()

    async def _run_read_task(self) -> None:
        """Keep answering the reads that Raft has confirmed but that a step of the Raft loop had no time for. Yields to
        the event loop between time slices."""
        while True:
            await self._wake_reads.wait(self.reads.held_until)
            with translate_disk_errors():
                while self._answer_reads_for_time_slice():
                    await trio.lowlevel.checkpoint()
