"""A running member: its journal, database, Raft core and Ready loop, behind the RPC service "metaraft".

* Commands and reads are handled in the connection's read loop, without a task for each. Only the leader accepts them.
* Commands are refused while no majority has free space for them (`metaraft.server.health_reports`). Membership changes
  are still accepted, so that a member whose disk cannot be enlarged can be replaced.
* Every second, the leader sends its followers a `LeaderNote` with the state time and how far they may compact the log.
  Each follower sends the leader a health report.
* A member whose rows differ from those of the other members exits (`StateDiverged`).
* Only members with the same history exchange Raft messages (`metaraft.server.peer_histories`).
"""

import os
import random
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import msgspec
import trio

from cluster.config import Address, Config, MemberConfig
from cluster.containment import contain
from cluster.disk import Disk
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, Unavailable
from cluster.identity import NodeIdentity
from cluster.idle import note_activity, tick
from cluster.limits import MAP_PERCENT_MAX, MIB, Limits
from cluster.log import get_logger
from cluster.rpc.frames import FrameError
from cluster.rpc.listening import serve_node
from cluster.rpc.logs import serve_logs
from cluster.rpc.server import Channel, Peer, Reply, Request, Responses, Service
from cluster.tasks import in_thread, move_on_after_running
from cluster.tracing.spans import open_exporter, traced
from cluster.volumes import volume_of
from metaraft.backup.backup_stream import Backups
from metaraft.journal.journal import Journal
from metaraft.journal.preallocation import can_preallocate
from metaraft.mirror.keeper import MirrorKeeper
from metaraft.protocol.addresses import listen_address
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.map_use import describe_map
from metaraft.protocol.messages import (
    SERVICE,
    CatchUp,
    LeaderNote,
    LogEnd,
    MemberReport,
    MemberStatus,
    Method,
    decode_history,
    decode_note,
    decode_report,
    encode,
)
from metaraft.raft.core import HUNG_S, Core
from metaraft.raft.log import LostEntries
from metaraft.raft.membership import LAG_MAX
from metaraft.raft.messages import SLOW_SYNC_LEVEL, Message, SlowSync, decode_message, encode_message
from metaraft.rows.schema import LEVEL
from metaraft.server import proposals
from metaraft.server.compaction import Compaction
from metaraft.server.direct_reads import DirectReads
from metaraft.server.drive_space import DriveSpace
from metaraft.server.health_reports import HealthReports, is_from_assigned
from metaraft.server.journal_reserve import JournalReserve
from metaraft.server.membership_sync import MembershipSync
from metaraft.server.peer_histories import PeerHistories
from metaraft.server.proposals import not_leader
from metaraft.server.reads import check_size
from metaraft.server.ready_loop import STALLED_S, ReadyLoop
from metaraft.server.registry_copy import copy_registry, send_host_keys
from metaraft.server.slowdown import Slowdown
from metaraft.snapshot.copier import Copier
from metaraft.snapshot.fetch import SnapshotFetcher
from metaraft.snapshot.install import finish
from metaraft.snapshot.log_retention import Allowance, LogRetention
from metaraft.snapshot.serve import SnapshotServer
from metaraft.storage.applier import DiskFailed, failing_disk
from metaraft.storage.database import Store
from metaraft.storage.divergence import DivergenceDetector, StateDiverged
from metaraft.storage.filesystem import unsafe_when_full
from metaraft.storage.member_folder import initial_membership, journal_directory, store_directory
from metaraft.storage.prefetch import PREFETCHING_MAX, needs_rehearsal, prefetch_command
from metaraft.storage.quarantine import quarantine, quarantine_if_corrupt
from metaraft.storage.scrub import scrub_forever
from trilith import __version__

NOTE_S = 1.0
"""How often the leader and the followers exchange the status information that Raft messages do not carry."""

SKEW_MS_MAX = 2000
"""The largest difference between the members' wall clocks that is tolerated without a warning in the log."""

CUT_EVERY_S = 2.0
"""The minimum interval between log compactions, each of which costs a sync of the database."""

BEHIND_BYTES, BEHIND_ENTRIES = 8 * MIB, 10_000
"""The backlog of unapplied entries above which a member counts as catching up. Applying that much takes seconds."""

_log = get_logger("metaraft")


def wall_ms() -> int:
    return time.time_ns() // 1_000_000


def _lasting(refusal: Unavailable | None) -> Unavailable | None:
    """Return the refusal, or None if it is only a NotLeader error, after which the client simply retries."""
    return None if refusal is None or refusal.code == "NotLeader" else refusal


class _Admission(msgspec.Struct, frozen=True):
    """The cached result of the checks that one command has passed, reused for commands that arrived together with
    it."""

    peer: Peer
    state_time_ms: int
    level_max: int | None
    is_cold: bool


class Member:
    """A metadata member in this process. The constructor blocks, `run` serves requests, and `close` releases the
    files."""

    def __init__(
        self,
        config: Config,
        node: MemberConfig,
        me: NodeIdentity,
        *,
        open_journal: Callable[..., Journal] = Journal.open,
        random: random.Random | None = None,
    ) -> None:
        """Open the member's journal and database. Blocks; call it in a thread.

        Raises Refused if the folder does not hold this member's files, Corrupt if they are damaged, and OSError if the
        drive fails.
        """
        self._config = config
        self._node = node
        self._me = me
        self._limits: Limits = config.limits
        self._directory = config.path(node.directory)
        self._random = random
        self._since_ms = wall_ms()
        self._callers = PeerAuthorizer(config)
        self._reports = HealthReports(node.slot, config.limits)
        self._reserve = JournalReserve(config.timings)
        self._leader_commit = 0
        self._slowdown = Slowdown()
        self._cut_at = 0.0
        self._retention = LogRetention()
        self._skewed = False
        self._draining = False
        self._prefetching = 0
        self._admission: _Admission | None = None
        self._connections = MemberChannels(config, me, self._on_connection, self._compare_history)
        self._channels = self._connections.by_slot
        self._divergence = DivergenceDetector(node.slot, [member.slot for member in config.member])
        self.journal = open_journal(
            journal_directory(config, node),
            cluster_id=config.cluster_id,
            slot=node.slot,
            limits=config.limits,
            skim=True,
        )
        with ExitStack() as opened:
            opened.callback(self.journal.close)
            self.journal.pads = not unsafe_when_full(journal_directory(config, node))
            finish(self._directory, self.journal, Disk())
            self.store = Store.open(
                store_directory(config, node),
                cluster_id=config.cluster_id,
                limits=config.limits,
                initial_membership=initial_membership(config),
            )
            opened.callback(self.store.close)
            self.journal.verify_from(self.store.applied)
            opened.pop_all()
        self._volume = volume_of(self._directory)
        self._space = DriveSpace.of(self._directory)
        self._snapshot_bytes = 0  # free space that the member needs before it can fetch a snapshot
        self._is_stuck = False  # True if entries or a snapshot did not fit on the drive
        self._refusals: dict[str, bool] = {}
        self._preallocate()
        self.copier = Copier(self.store, config.limits, lambda: self._slowdown.factor)
        self._backups = Backups(self.copier, self._directory, node.name, config, self._callers)
        self._histories = PeerHistories(
            node.slot,
            self.journal,
            self.store,
            status=lambda: self.ready_loop.status,
            on_change=lambda slot, up: self.ready_loop.peer_changed(slot, up),  # noqa: PLW0108 - `run` creates the loop
        )
        self._membership_sync = MembershipSync(
            config,
            node,
            self.journal.incarnation,
            self.store,
            self._connections,
            callers=self._callers,
            histories=self._histories,
        )
        self._snapshots = SnapshotServer(self.copier, self._directory, slot_of=self._callers.slot)
        self._direct = DirectReads(
            self.store, store_directory(config, node), node.slot, self.journal.incarnation, config.limits, self._callers
        )
        self.compaction = Compaction(config, self._directory, self.copier, self.journal, self._direct)
        self._fetcher = SnapshotFetcher(self._directory, self.journal, cluster_id=config.cluster_id, call=self._call)
        self.mirror = MirrorKeeper(
            config,
            node,
            self.journal,
            self.copier,
            commit=lambda: self.ready_loop.applier.commit,
            has_quorum=self._has_quorum,
        )

    def close(self) -> None:
        """Close the journal and the database. Call this after `run` has returned."""
        self.compaction.close()
        self.store.close()
        self.journal.close()

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and report the listening address through `task_status`.

        Raises, in exception groups: DiskFailed if the drive fails; BrokenInvariant or LostEntries if Raft's guarantees
        are violated; StateDiverged if the rows differ from the other members' rows; IsFork if a majority has another
        history; SlotLost if the member was replaced or removed; and RestartToInstall if a restart must install a
        snapshot.
        """
        config, node = self._config, self._node
        with failing_disk():  # a mismatch between journal and database is reported as a disk failure
            core = Core(
                slot=node.slot,
                incarnation=self.journal.incarnation,
                membership=self.store.membership,
                journal=self.journal,
                applied=self.store.applied,
                now=trio.current_time(),
                # Only for election timeouts, which are not secret.
                random=self._random or random.Random(secrets.randbits(64)),  # noqa: S311
                timings=config.timings,
                limits=config.limits,
            )
        responses = Responses()
        self.ready_loop = ReadyLoop(
            core,
            self.journal,
            self.store,
            send=self._send,
            limits=config.limits,
            timings=config.timings,
            is_sending=lambda: any(channel.is_sending for channel in self._channels.values()),
            wall_ms=wall_ms,
            on_membership=self._membership_sync.redial,
            publish=self._direct.publish,
            flush_responses=responses.flush,
        )
        snapshots = self._snapshots
        service = traced(
            Service(
                SERVICE,
                handlers={
                    Method.STATUS: self._status,
                    Method.READ_AT: self._direct.read_at,
                    Method.READ_AFTER: partial(self._direct.read_after, self.ready_loop, self._ask_commit),
                    Method.SCRUB_MIRROR: self._scrub_mirror,
                    Method.HOST_KEYS: partial(send_host_keys, config, self._callers),
                    Method.LOGS: partial(serve_logs, config, self._callers.refuse_chunk_daemons),
                    Method.SNAPSHOT_OFFER: snapshots.offer,
                    Method.SNAPSHOT_READ: snapshots.read,
                    Method.SNAPSHOT_DONE: snapshots.done,
                },
                inline={
                    Method.COMMIT: self._commit,
                    Method.READ: self._read,
                    Method.INDEX: self._index,
                    Method.HISTORY: self._history,
                    Method.NOTICE: partial(self._direct.send_notice, self.ready_loop),
                    Method.FIND: partial(self._direct.find, self.ready_loop),
                    **self._membership_sync.handlers(self.ready_loop),
                },
                one_way={
                    Method.RAFT: self._of_members(self._raft),
                    Method.NOTE: self._of_members(self._note),
                    Method.REPORT: self._of_members(self._report),
                    Method.SEND_COMMIT: self._of_members(lambda slot, _: self.ready_loop.send_commit(slot)),
                    Method.INTRODUCE: self._of_members(self._membership_sync.introduced),
                },
                transfers={Method.BACKUP: self._backups.send, Method.DIRECT: self._direct.serve},
                on_received=self._step,
                responses=responses,
            ),
            open_exporter("metaraft", self._me.name),
        )
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                await nursery.start(self._drive)
                self._membership_sync.redial(self.ready_loop.status.membership)
                await nursery.start(self._connections.run)
                await nursery.start(snapshots.run)
                listen = listen_address(config, node)
                listening = await nursery.start(serve_node, service, listen, self._me, config)
                nursery.start_soon(self._tend)
                nursery.start_soon(copy_registry, self.store, self._me)
                nursery.start_soon(scrub_forever, self.store.scrub, config.timings.scrub_interval_s, self._note_scrub)
                nursery.start_soon(self.mirror.run)
                nursery.start_soon(self.compaction.run, self.ready_loop.applier)
                nursery.start_soon(self._fetcher.run)
                nursery.start_soon(self._membership_sync.run)
                task_status.started(listening)
        except* DiskFailed as failures:  # a read, an apply, the scrub or a snapshot can detect the failure
            quarantine_if_corrupt(store_directory(config, node), failures)
            raise

    async def _drive(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            await self.ready_loop.run(task_status=task_status)
        except* LostEntries:
            quarantine(
                store_directory(self._config, self._node),
                "the member's Raft log lacks entries that the member had acknowledged",
            )
            raise

    def _has_quorum(self) -> bool:
        status = self.ready_loop.status
        return status.leader is not None and status.membership.votes(self._node.slot, self.journal.incarnation)

    def _note_scrub(self) -> None:
        self.store.verified_ms = wall_ms()

    async def drain(self, seconds: float) -> None:
        """Stop accepting commands, wait up to `seconds` for the pending ones, and bring the mirror up to date."""
        self._draining = True
        with move_on_after_running(seconds):
            await self.ready_loop.wait_answered()
        await self.mirror.complete()

    # ---- communication between members

    def _on_connection(self, slot: int, is_up: bool) -> None:
        if not is_up:
            self._histories.disconnected(slot)

    async def _compare_history(self, slot: int, channel: Channel) -> None:
        await self._histories.follow(slot, channel)

    def _history(self, request: Request, reply: Reply) -> None:
        reply.ok(self._histories.respond(self._callers.slot(request), request.decoded(decode_history)))

    def _send(self, slot: int, message: Message) -> None:
        if (channel := self._channels.get(slot)) is None or not self._histories.may_send(slot, message):
            return
        body = encode_message(self.journal.incarnation, message)
        if type(message) is not SlowSync:
            channel.post_nowait(Method.RAFT, body)
        elif self.store.level >= SLOW_SYNC_LEVEL:
            channel.post_unless_sending(Method.RAFT, body)

    def _ask_commit(self) -> None:
        if (channel := self._channels.get(self.ready_loop.status.leader or 0)) is not None:
            channel.post_nowait(Method.SEND_COMMIT, b"")

    async def _call(self, slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        if slot not in self._channels:
            raise Unavailable("NotConnected", f"the address of metadata member {slot} is not known")
        return await self._channels[slot].call(method, body, deadline=deadline)

    def _of_members(self, take: Callable[[int, bytes], None]) -> Callable[[Request], None]:
        """Wrap `take` in a handler that accepts messages only from other members.

        A message from any other peer, or an invalid message, closes the connection.
        """

        def handle(request: Request) -> None:
            slot = self._callers.member(request.peer)
            if slot is None:
                raise FrameError(
                    f"{request.peer.name} is not a metadata member, so it may not send messages that are reserved for "
                    "members"
                )
            try:
                take(slot, request.body)
            except (Refused, *UNDECODABLE) as error:
                raise FrameError(f"{request.peer.name}: {error}") from error

        return handle

    def _raft(self, slot: int, body: bytes) -> None:
        self.ready_loop.receive(slot, *decode_message(body, self._limits.frame_bytes_max))

    def _note(self, slot: int, body: bytes) -> None:
        note, status = decode_note(body), self.ready_loop.status
        if note.term == status.term and slot == status.leader:
            self._retention.follow(note, trio.current_time())
            self._leader_commit, self._slowdown.factor = note.commit, note.slowdown
            self.ready_loop.clock.follow(note.state_time_ms, trio.current_time())
            self._divergence.set_dispute(note.dispute, slot)
            needed = self._node.slot in note.need_snapshot and not self._own_report().room_used_up
            followers = note.sources_among([other for other, channel in self._channels.items() if channel.connected])
            index_min = note.retained.get(self._node.slot, 0)
            self._fetcher.set_needed(slot, needed=needed, followers=followers, index_min=index_min)

    def _report(self, slot: int, body: bytes) -> None:
        report, membership = decode_report(body), self.ready_loop.status.membership
        self._reports.add(slot, report, trio.current_time(), wall_ms())
        self._weigh(self._own_report())  # without delay, because any accepted command may use up the last free space
        # Only voters' checksums are compared. A learner's rows come from a snapshot of ours, so they prove nothing.
        if slot in membership.voters and is_from_assigned(membership, slot, report):
            self._divergence.add_points(slot, report.points, trio.current_time())

    async def _tend(self) -> None:
        """Run the member's maintenance every second.

        Each round preallocates space, checks the free space, exchanges status with the other members, compares row
        checksums, and compacts the log.
        """
        while True:
            async with self.compaction.lock:
                await in_thread(self._tend_files)
            self.compaction.maybe_start()
            if not self._has_quorum() or self._reports.refusal is not None:
                note_activity()
            status, ready_loop, report = self.ready_loop.status, self.ready_loop, self._own_report()
            self._divergence.set_slots(status.membership.counted)
            self._divergence.add_points(self._node.slot, report.points, trio.current_time())
            if ready_loop.leads:
                ready_loop.maybe_promote()
                note = encode(self._decide_note())
                for channel in self._channels.values():
                    channel.post_nowait(Method.NOTE, note)
            elif status.leader is not None and status.leader in self._channels:
                self._channels[status.leader].post_nowait(Method.REPORT, encode(report))
            await self._histories.require_majority(self._channels)
            self.store.acknowledged = max(self.store.acknowledged, self._retention.safe_cut)
            if (difference := self._divergence.verdict()) is not None:
                if difference.certain:
                    quarantine(store_directory(self._config, self._node), difference.text)
                raise StateDiverged(difference.text)
            self._weigh(report)
            is_full = not can_preallocate(self._space.free, self.journal.preallocated.piece)
            self._reserve.note(self.store.changes, trio.current_time(), is_full=is_full)
            await self._maybe_cut()
            await tick(NOTE_S, ticks=2)  # may skip a tick when idle, because a report stays valid for longer

    def _decide_note(self) -> LeaderNote:
        ready_loop, status, now = self.ready_loop, self.ready_loop.status, trio.current_time()
        dispute = self._divergence.decide(now)
        lags = {slot: lag for slot, lag in ready_loop.replication_lag().items() if slot not in self._reports.paused}
        self._retention.lead(status, lags, ready_loop.first_index, now)
        is_fetched = not self._retention.starts.keys().isdisjoint(status.needs_snapshot)
        self._slowdown.adjust(is_sending=is_fetched or bool(self.copier.copies) or self._reports.is_any_copying)
        return LeaderNote(
            status.term,
            status.safe_cut,
            ready_loop.state_time_ms(),
            dispute,
            status.needs_snapshot,
            self._retention.starts,
            self._retention.needed_from,
            # No sources in a dispute: wrong rows must not spread to a second member.
            () if dispute else self._reports.snapshot_sources(lags),
            self._slowdown.factor,
            status.commit,
        )

    def _own_report(self) -> MemberReport:
        journal, free = self.journal, self._space.free
        with failing_disk():
            room = journal.preallocated  # also appears used up for a moment when a new segment starts
            used_up = self.store.preallocated.used_up or (room.used_up and not can_preallocate(free, room.piece))
        store = self.store
        short_of_map = store.is_map_full or 100 * store.tree_bytes >= MAP_PERCENT_MAX * store.map_bytes
        return MemberReport(
            log_bytes=journal.bytes_from(store.applied + 1),
            short_of_space=self._space.is_low(self._limits) or short_of_map,
            wall_ms=wall_ms(),
            level=LEVEL,
            points=store.points,
            incarnation=journal.incarnation,
            room_used_up=used_up or self._is_stuck or store.is_map_full,
            short_of_map=short_of_map,
            is_behind=self._backlog > BEHIND_ENTRIES
            or (self._backlog > LAG_MAX and journal.bytes_after(store.applied) > BEHIND_BYTES),
            is_copying=bool(self.copier.copies),
        )

    @property
    def _backlog(self) -> int:
        """The number of log entries that this member has yet to receive or apply."""
        return max(self._leader_commit, self.journal.last_index) - self.store.applied

    def _weigh(self, own: MemberReport) -> None:
        reports = self._reports
        reports.weigh(own, self.ready_loop.status.membership, trio.current_time(), leads=self.ready_loop.leads)
        self.ready_loop.spare_full_members(reports)
        self.ready_loop.commits.short = own.short_of_space or reports.refusal is not None
        for refused, allowed, refusal in (
            ("growth_refused", "growth_allowed", _lasting(reports.refusal)),
            ("commands_refused", "commands_allowed", _lasting(reports.refusal_of_all)),
            ("space_short", "space_enough", self._shortage(own)),
        ):
            if bool(refusal) != self._refusals.get(refused, False):
                self._refusals[refused] = bool(refusal)
                _log.warning(refused if refusal else allowed, reason=str(refusal or ""))
        if reports.refusal_of_all is not None:
            self.ready_loop.commits.refuse_waiting(reports.refusal_of_all)
        skewed = abs(reports.skew_ms) > SKEW_MS_MAX
        if skewed != self._skewed:
            self._skewed = skewed
            _log.warning("clocks_differ" if skewed else "clocks_agree", skew_ms=reports.skew_ms)

    def _shortage(self, own: MemberReport) -> str:
        """Return a message for the operator that explains this member's lack of space, or the empty string if it has
        enough."""
        if own.short_of_map:
            store = self.store
            return describe_map(
                store.map_bytes if store.is_map_full else store.tree_bytes, store.map_bytes, self._limits
            )
        if own.short_of_space or own.room_used_up:
            return self._space.describe(self._limits, self._snapshot_bytes)
        lack = self._reports.lack_of(self._node.slot, own)
        return "" if lack is None else lack.message

    def _stall(self, waited_s_min: float) -> Unavailable | None:
        if (waited_s := self.ready_loop.stalled_s) <= waited_s_min:
            return None
        message = f"the drive of {self._directory} is frozen or hangs: a write has been waiting for {waited_s:.0f} s"
        return Unavailable("DriveHangs", message)

    def _tend_files(self) -> None:
        """Preallocate space, measure the free space, and release dead direct readers.

        Blocks; call it in a thread, because the disk may hang.
        """
        self._preallocate()
        with failing_disk():
            self._space, self._snapshot_bytes = DriveSpace.of(self._directory), self._fetcher.awaited_bytes()
            self._is_stuck = self.ready_loop.lacks_space() or self._snapshot_bytes > 0
            self._direct.check_readers()

    def _preallocate(self) -> None:
        """Preallocate journal and database space. Blocks.

        If the drive fills up, this space holds the commands that are accepted until all members refuse to add metadata.
        """
        with failing_disk():
            self.journal.preallocate()
            self.store.preallocate()

    async def _maybe_cut(self) -> None:
        """Compact the log by deleting the entries that are durable in the database and that nobody else still needs."""
        now, journal, space, applied = trio.current_time(), self.journal, self._space, self.ready_loop.applier.applied
        allowance = Allowance.of(
            self._limits,
            log_bytes=journal.bytes,
            database_bytes=self.store.tree_bytes,
            free=space.free,
            total=space.total,
        )
        needed_from = partial(self._retention.cut_below, journal, allowance, self.mirror.needed_index)
        highest = min(applied, self.mirror.kept_for_copies(space.free, allowance.most))
        if self.compaction.needed_index is not None:
            highest = min(highest, self.compaction.needed_index)
        if now < self._cut_at or journal.bytes_from(min(needed_from(), highest)) >= journal.bytes:
            return
        self._cut_at = now + CUT_EVERY_S
        with failing_disk():
            async with self.compaction.lock:
                durable = await trio.to_thread.run_sync(self.store.sync)
        # Recomputed, because someone may have started to need entries during the sync.
        self.ready_loop.cut(min(needed_from(), highest, durable))

    # ---- client requests

    def _commit(self, request: Request, reply: Reply) -> None:
        admission = self._admission if self._admission and self._admission.peer is request.peer else None
        if admission is None:
            self._callers.refuse_chunk_daemons(request)
        is_cold = self.store.pages.has_faults if admission is None else admission.is_cold
        if is_cold and needs_rehearsal(request.body) and self.ready_loop.leads and self._prefetching < PREFETCHING_MAX:
            self._prefetching += 1
            self._nursery.start_soon(self._prefetch_and_accept, request, reply)
        elif admission is None:
            self._accept(request, reply)
        else:
            self._propose(request, reply, admission)

    async def _prefetch_and_accept(self, request: Request, reply: Reply) -> None:
        with failing_disk():
            await prefetch_command(self.store.readers, request.body)
        self._prefetching -= 1
        try:
            self._accept(request, reply)
        except Exception as error:  # noqa: BLE001 - `contain` re-raises the errors that must propagate
            contain(error, "handler_failed", service=SERVICE, method=request.method)
            if reply.wanted:
                reply.error(
                    OutcomeUnknown(
                        "InternalError",
                        f"{self._node.name} had an internal error while handling a command; see its log",
                    )
                )
        self._step()

    def _step(self) -> None:
        self._admission = None
        self.ready_loop.step_nowait()

    def _accept(self, request: Request, reply: Reply) -> None:
        ready_loop = self.ready_loop
        if self._draining:
            reply.error(Unavailable("ShuttingDown", "this member is shutting down"))
        elif not ready_loop.leads:
            reply.error(not_leader(ready_loop.status.leader))
        elif refusal := self._reports.refusal_of_all or self._stall(HUNG_S):
            reply.error(refusal)
        else:
            now = trio.current_time()
            level_max = self._reports.level_max if self._callers.operates(request.peer) else None
            is_cold = self.store.pages.has_faults
            self._admission = _Admission(request.peer, ready_loop.clock.extrapolate(now), level_max, is_cold)
            self._propose(request, self._slowdown.timed(reply, now), self._admission)

    def _propose(self, request: Request, reply: proposals.Reply, admission: _Admission) -> None:
        if refusal := self._reserve.refusal(request.body):
            reply.error(refusal)
            return
        self.ready_loop.commits.add(
            request.body,
            reply,
            deadline=request.deadline,
            state_time_ms=admission.state_time_ms,
            level=self.store.level,
            level_max=admission.level_max,
            refusal=self._reports.refusal,
        )

    def _read(self, request: Request, reply: Reply) -> None:
        self._add_read(request.body, request, reply)

    def _index(self, request: Request, reply: Reply) -> None:
        self._add_read(None, request, reply)

    def _add_read(self, query: bytes | None, request: Request, reply: Reply) -> None:
        self._callers.refuse_chunk_daemons(request)
        ready_loop = self.ready_loop
        check_size(query)
        if not ready_loop.leads:
            reply.error(not_leader(ready_loop.status.leader))
        else:
            ready_loop.reads.add(query, reply, deadline=request.deadline)

    async def _scrub_mirror(self, request: Request) -> bytes:
        self._callers.refuse_but_operators(request)
        await self.mirror.scrub()
        return b""

    async def _status(self, _request: Request) -> bytes:
        await trio.lowlevel.checkpoint()
        status, reports, own = self.ready_loop.status, self._reports, self._own_report()
        refusal = _lasting(reports.refusal) if self.ready_loop.leads else reports.lack_of(self._node.slot, own)
        stall, sync = self._stall(STALLED_S), self.ready_loop.usual_sync
        refusal = stall or refusal
        facts, by_log = self.store.facts(), CatchUp("log", self._backlog) if own.is_behind else None
        return encode(
            MemberStatus(
                slot=self._node.slot,
                name=self._node.name,
                role="follower" if status.state == "leader" and not self.ready_loop.leads else status.state,
                term=status.term,
                leader=status.leader,
                commit=status.commit,
                applied=facts.applied,
                last_index=status.last_index,
                revision=facts.revision,
                set_hash=facts.set_hash,
                log_bytes=self.journal.bytes,
                free_bytes=self._space.free,
                state_time_ms=self.ready_loop.state_time_ms(),
                version=__version__,
                pid=os.getpid(),
                since_ms=self._since_ms,
                level=facts.level,
                refusal=refusal.code if refusal else "",
                skew_ms=self._reports.skew_ms,
                compared=self._divergence.compared,
                differing=self._divergence.differing() if self.ready_loop.leads else {},
                rows=facts.rows,
                walk_rows=self.store.scrub.rows,
                walked_ms=self.store.verified_ms,
                walk_s=self.store.scrub.duration_s(facts.rows),
                level_max=self._reports.level_max if self.ready_loop.leads else 0,
                drive=self._volume.drive,
                is_learner=not status.membership.votes(self._node.slot, self.journal.incarnation),
                membership_index=self.store.membership.index,
                sync_s=sync.whole_s,
                processor_s=sync.processor_s,
                drive_s=sync.drive_s,
                page_s=self.store.pages.page_s if self.store.pages.is_large else 0.0,
                mirror=self.mirror.status(),
                shortage=stall.message if stall else self._shortage(own),
                catch_up=self._fetcher.progress(self._backlog) or by_log,
                database_bytes=self.store.tree_bytes,
                map_bytes=self.store.map_bytes,
                log_end=LogEnd(self.journal.incarnation, self.journal.last_term, self.journal.last_index),
                forks=self._histories.forks,
                is_set_back=self._histories.is_set_back,
                copies=self.copier.progress(),
            )
        )
