"""A running member: its journal, database, Raft core and Ready loop, behind the RPC service "metaraft".

* Commands and reads are handled in the connection's read loop, without a task for each. Only the leader accepts them.
* Commands are refused while no majority has free space for them (`metaraft.server.health_reports`). Membership changes
  are still accepted, so that a member whose disk cannot be enlarged can be replaced.
* Every second, the leader sends its followers a `LeaderUpdate` with the state time and how far they may compact the
  log. Each follower sends the leader a health report.
* A member whose rows differ from those of the other members exits (`StateDiverged`).
* The leader serves nothing while the metadata is known to be older than a mirror (`metaraft.server.mirror_guard`).
* Only members with the same history exchange Raft messages (`metaraft.server.peer_histories`).
"""

import os
import random
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from operator import attrgetter

import msgspec
import trio

from cluster.config import Address, Config, MemberConfig
from cluster.containment import log_or_reraise_connection_error
from cluster.disk import Disk
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, Unavailable
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity
from cluster.idle import record_activity, sleep_until_next_poll
from cluster.limits import DRIVE_WAIT_S, MAP_PERCENT_MAX, MIB, Limits
from cluster.log import get_logger
from cluster.rpc.frames import FrameError
from cluster.rpc.listening import serve_node
from cluster.rpc.logs import serve_logs
from cluster.rpc.server import Channel, Peer, Reply, Request, ResponseBatcher, Service
from cluster.tasks import in_thread, move_on_after_unfrozen_time
from cluster.tracing.spans import open_exporter, wrap_service_with_tracing
from cluster.volumes import is_on_spinning_drive, volume_of_folder
from cluster.work_folder import server_folders
from metaraft.backup.backup_stream import BackupServer
from metaraft.journal.journal import Journal
from metaraft.journal.preallocation import can_preallocate
from metaraft.mirror.keeper import MirrorKeeper
from metaraft.protocol.addresses import listen_address
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.map_use import describe_map_usage
from metaraft.protocol.messages import (
    MIRROR_UNAVAILABLE,
    SERVICE,
    CatchUp,
    LeaderUpdate,
    LogEnd,
    MemberReport,
    MemberStatus,
    Method,
    decode_history,
    decode_leader_update,
    decode_member_report,
    encode,
)
from metaraft.raft.core import RaftCore
from metaraft.raft.log import LostEntries
from metaraft.raft.membership import LAG_ENTRIES_MAX
from metaraft.raft.messages import Message, SlowSync, decode_message, encode_message
from metaraft.rows.standbys import all_standbys
from metaraft.server import proposals
from metaraft.server.compaction import Compaction
from metaraft.server.direct_reads import DirectReads
from metaraft.server.drive_space import DriveSpace
from metaraft.server.health_reports import HealthReports, is_from_current_incarnation
from metaraft.server.journal_reserve import JournalSpaceReserve
from metaraft.server.membership_sync import MembershipSync
from metaraft.server.mirror_guard import MirrorGuard
from metaraft.server.peer_histories import PeerHistories
from metaraft.server.proposals import not_leader_error
from metaraft.server.reads import check_query_size
from metaraft.server.ready_loop import STALLED_SYNC_S, ReadyLoop
from metaraft.server.registry_copy import send_host_keys, sync_key_registry_to_host
from metaraft.server.slowdown import DatabaseCopyThrottle
from metaraft.server.standbys import StandbyServer
from metaraft.server.start_wait import StartMarker, StartWait, UnloggedCopies, skip_start_wait
from metaraft.server.successor_watch import watch_for_successor
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.fetch import SnapshotFetcher
from metaraft.snapshot.install import finish_snapshot_install
from metaraft.snapshot.log_retention import LogRetention, LogRetentionLimits
from metaraft.snapshot.serve import SnapshotServer
from metaraft.storage.applier import DiskFailed, translate_disk_errors
from metaraft.storage.database import Store
from metaraft.storage.divergence import DivergenceDetector, StateDiverged
from metaraft.storage.filesystem import describe_full_disk_risk
from metaraft.storage.member_folder import initial_membership, journal_directory, store_directory
from metaraft.storage.prefetch import CONCURRENT_PREFETCHES_MAX, needs_prefetch_dry_run, prefetch_command
from metaraft.storage.quarantine import quarantine, quarantine_if_corrupt
from metaraft.storage.scrub import scrub_forever
from trilith import __version__

STATUS_EXCHANGE_INTERVAL_S = 1.0
"""How often the leader and the followers exchange the status information that Raft messages do not carry."""

SKEW_MS_MAX = 2000
"""The largest difference between the members' wall clocks that is tolerated without a warning in the log."""

LOG_COMPACTION_INTERVAL_S = 2.0
"""The minimum interval between log compactions, each of which costs a sync of the database."""

BEHIND_BYTES, BEHIND_ENTRIES = 8 * MIB, 10_000
"""The backlog of unapplied entries above which a member counts as catching up. Applying that much takes seconds."""

_log = get_logger("metaraft")


def wall_ms() -> int:
    return time.time_ns() // 1_000_000


def _ignore_not_leader_error(refusal: Unavailable | None) -> Unavailable | None:
    """Return the refusal, or None if it is only a NotLeader error, after which the client simply retries."""
    return None if refusal is None or refusal.code == "NotLeader" else refusal


class _CommandAdmissionChecks(msgspec.Struct, frozen=True):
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
        self._is_on_ssd = any(
            one.is_ssd and self._directory.is_relative_to(one.path) for one in server_folders(config.base)
        )
        self._random = random
        self._since_ms = wall_ms()
        self._callers = PeerAuthorizer(config)
        self._reports = HealthReports(node.slot, config.limits)
        self._reserve = JournalSpaceReserve(config.timings)
        self._leader_commit = 0
        self._slowdown = DatabaseCopyThrottle()
        self._cut_at = 0.0
        self._retention = LogRetention()
        self._skewed = self._draining = False
        self.upgrade_blocker = self.upgrade_failure = ""  # for the status; `metaraft.server.upgrade` sets them
        self._prefetching = 0
        self._admission: _CommandAdmissionChecks | None = None
        self._connections = MemberChannels(config, me, self._on_connection_change, self._compare_log_history_with_peer)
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
            self.journal.pads_with_zeros = not describe_full_disk_risk(journal_directory(config, node))
            finish_snapshot_install(self._directory, self.journal, Disk())
            self.store = Store.open(
                store_directory(config, node),
                cluster_id=config.cluster_id,
                limits=config.limits,
                initial_membership=initial_membership(config),
            )
            opened.callback(self.store.close)
            self.journal.verify_segments_from_index(self.store.applied)
            opened.pop_all()
        self._volume = volume_of_folder(self._directory)
        self._spins = not self._is_on_ssd and is_on_spinning_drive(self._directory)
        self._space = DriveSpace.measure(self._directory)
        self._snapshot_bytes = 0  # free space that the member needs before it can fetch a snapshot
        self._is_stuck = False  # True if entries or a snapshot did not fit on the drive
        self._refusals: dict[str, bool] = {}
        self._preallocate_journal_and_database()
        self.copier = DatabaseCopier(self.store, config.limits, lambda: self._slowdown.factor)
        self._backups = BackupServer(self.copier, self._directory, node.name, config, self._callers)
        self._start_wait = StartWait(StartMarker(config.base, node.name), UnloggedCopies(self._directory))
        self._histories = PeerHistories(
            node.slot,
            self.journal,
            self.store,
            status=lambda: self.ready_loop.status,
            # The lambda is needed because `self.ready_loop` is only created later, by `run`.
            on_change=lambda slot, up: self.ready_loop.handle_connection_change(slot, up),  # noqa: PLW0108
            start_wait=self._start_wait,
            drive=lambda: self.mirror.device,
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
        self._snapshots = SnapshotServer(self.copier, self._directory, slot_of=self._callers.require_member_slot)
        self._standbys = StandbyServer(
            self.store,
            self.journal,
            self._snapshots,
            self._callers,
            lambda: self.ready_loop.applier.commit,
            self._start_wait,
        )
        self._direct = DirectReads(
            self.store, store_directory(config, node), node.slot, self.journal.incarnation, config.limits, self._callers
        )
        self.compaction = Compaction(config, self._directory, self.copier, self.journal, self._direct)
        self._fetcher = SnapshotFetcher(
            self._directory, self.journal, cluster_id=config.cluster_id, call=self._call_member
        )
        self.mirror: MirrorKeeper = MirrorKeeper(
            config,
            node,
            self.journal,
            self.copier,
            commit=lambda: self.ready_loop.applier.commit,
            has_quorum=self._has_quorum,
            on_change=lambda: self._guard.update(),  # noqa: PLW0108 - `run` creates the guard
            drive_of=lambda slot: self._histories.drives.get(slot, ""),
        )

    def close(self) -> None:
        """Close the journal and the database. Call this after `run` has returned."""
        self.compaction.close()
        self.store.close()
        self.journal.close()

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and report the listening address through `task_status`.

        Raises, in exception groups: DiskFailed if the drive fails; BrokenInvariant or LostEntries if Raft's guarantees
        are violated; StateDiverged if the rows differ from the other members' rows; ForkDetected if a majority has
        another history; MemberRetired if the member was replaced or removed; Refused if a recovery has replaced the
        cluster; and RestartToInstall if a restart must install a snapshot.
        """
        config, node = self._config, self._node
        with translate_disk_errors():  # a mismatch between journal and database is reported as a disk failure
            core = RaftCore(
                slot=node.slot,
                incarnation=self.journal.incarnation,
                membership=self.store.membership,
                journal=self.journal,
                applied=self.store.applied,
                now=trio.current_time(),
                # This random generator is only used for election timeouts, which are not secret.
                random=self._random or random.Random(secrets.randbits(64)),  # noqa: S311
                timings=config.timings,
                limits=config.limits,
            )
        responses = ResponseBatcher()
        self.ready_loop = ReadyLoop(
            core,
            self.journal,
            self.store,
            send=self._send_raft_message,
            limits=config.limits,
            timings=config.timings,
            is_sending=lambda: any(map(attrgetter("is_sending"), self._channels.values())),
            wall_ms=wall_ms,
            trusts_clock=config.clock.trust_synchronized,
            on_membership=self._membership_sync.update_connections,
            publish=self._direct.publish_raft_state,
            flush_responses=responses.flush,
            write_mirror=self.mirror.synchronous.write_new_entries,
        )
        self.ready_loop.reads.start_wait = self._start_wait
        with translate_disk_errors():
            self._start_wait.assume_standbys(await self.store.read(all_standbys))
        self._guard = MirrorGuard(self.mirror, self.ready_loop, self._reports)
        snapshots = self._snapshots
        service = wrap_service_with_tracing(
            Service(
                SERVICE,
                handlers={
                    Method.STATUS: self._handle_status,
                    Method.READ_AT: self._direct.read_if_index_applied,
                    Method.READ_AFTER: partial(
                        self._direct.read_after_catch_up, self.ready_loop, self._request_commit_index
                    ),
                    Method.SCRUB_MIRROR: self._scrub_metadata_mirror,
                    Method.HOST_KEYS: partial(send_host_keys, config, self._callers),
                    Method.LOGS: partial(serve_logs, config, self._callers.require_client),
                    Method.SNAPSHOT_OFFER: snapshots.handle_snapshot_offer,
                    Method.SNAPSHOT_READ: snapshots.handle_snapshot_read,
                    Method.SNAPSHOT_DONE: snapshots.handle_snapshot_done,
                    Method.STANDBY: self._standbys.handle_relayed_call,
                    Method.STANDBY_CONTACTS: self._standbys.handle_contacts,
                },
                inline={
                    Method.COMMIT: self._handle_commit,
                    Method.READ: self._handle_read,
                    Method.INDEX: self._handle_read_index,
                    Method.SKIP_STANDBYS: partial(skip_start_wait, self._start_wait, self._callers),
                    Method.HISTORY: self._handle_log_history_request,
                    Method.NOTICE: partial(self._direct.send_raft_state, self.ready_loop),
                    Method.FIND: partial(self._direct.answer_queries_with_raft_state, self.ready_loop),
                    **self._membership_sync.rpc_handlers(self.ready_loop),
                },
                one_way={
                    Method.RAFT: self._members_only_handler(self._handle_raft_message),
                    Method.NOTE: self._members_only_handler(self._handle_leader_status),
                    Method.REPORT: self._members_only_handler(self._handle_health_report),
                    Method.SEND_COMMIT: self._members_only_handler(
                        lambda slot, _: self.ready_loop.send_commit_index(slot)
                    ),
                    Method.INTRODUCE: self._members_only_handler(self._membership_sync.handle_address_announcement),
                },
                transfers={
                    Method.BACKUP: self._backups.handle_backup_request,
                    Method.DIRECT: self._direct.serve_direct_reader,
                },
                on_received=self._step_ready_loop,
                responses=responses,
            ),
            open_exporter("metaraft", self._me.name),
        )
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                await nursery.start(self._run_ready_loop)
                self._membership_sync.update_connections(self.ready_loop.status.membership)
                await nursery.start(self._connections.run)
                await nursery.start(snapshots.run)
                listen = listen_address(config, node)
                listening = await nursery.start(serve_node, service, listen, self._me, config)
                nursery.start_soon(self._run_maintenance)
                nursery.start_soon(self._start_wait.keep_marker_updated)
                nursery.start_soon(watch_for_successor, config, self._directory, self._channels)
                nursery.start_soon(sync_key_registry_to_host, self.store, self._me)
                nursery.start_soon(
                    scrub_forever, self.store.scrub, config.timings.scrub_interval_s, self._record_scrub_time
                )
                nursery.start_soon(self.mirror.run)
                nursery.start_soon(self.compaction.run, self.ready_loop.applier)
                nursery.start_soon(self._fetcher.run)
                nursery.start_soon(self._membership_sync.run)
                task_status.started(listening)
        except* DiskFailed as failures:  # a read, an apply, the scrub or a snapshot can detect the failure
            quarantine_if_corrupt(store_directory(config, node), failures)
            raise

    async def _run_ready_loop(self, *, task_status: trio.TaskStatus[None]) -> None:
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
        return status.leader is not None and status.membership.is_voter(self._node.slot, self.journal.incarnation)

    def _record_scrub_time(self) -> None:
        self.store.verified_ms = wall_ms()

    async def drain(self, seconds: float) -> None:
        """Stop accepting commands, wait up to `seconds` for the pending ones, and bring the mirror (the second copy of
        this member's metadata) up to date."""
        self._draining = True
        with move_on_after_unfrozen_time(seconds):
            await self.ready_loop.wait_until_commands_answered()
        await self.mirror.flush_for_shutdown()

    # ---- communication between members

    def _on_connection_change(self, slot: int, is_up: bool) -> None:
        if not is_up:
            self._histories.handle_disconnect(slot)

    async def _compare_log_history_with_peer(self, slot: int, channel: Channel) -> None:
        await self._histories.compare_on_each_connection(slot, channel)

    def _handle_log_history_request(self, request: Request, reply: Reply) -> None:
        reply.ok(
            self._histories.handle_history_request(
                self._callers.require_member_slot(request), request.decode_body(decode_history)
            )
        )

    def _send_raft_message(self, slot: int, message: Message) -> None:
        if (channel := self._channels.get(slot)) is None or not self._histories.may_send_raft_message(slot, message):
            return
        body = encode_message(self.journal.incarnation, message)
        if type(message) is not SlowSync:
            channel.send_one_way_nowait(Method.RAFT, body)
        else:
            channel.send_one_way_if_queue_empty(Method.RAFT, body)

    def _request_commit_index(self) -> None:
        if (channel := self._channels.get(self.ready_loop.status.leader or 0)) is not None:
            channel.send_one_way_nowait(Method.SEND_COMMIT, b"")

    async def _call_member(self, slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        if slot not in self._channels:
            raise Unavailable("NotConnected", f"the address of metadata member {slot} is not known")
        return await self._channels[slot].call(method, body, deadline=deadline)

    def _members_only_handler(self, handle_message: Callable[[int, bytes], None]) -> Callable[[Request], None]:
        """Wrap `handle_message` in a handler that accepts messages only from other members.

        A message from any other peer, or an invalid message, closes the connection.
        """

        def handle(request: Request) -> None:
            slot = self._callers.member_slot(request.peer)
            if slot is None:
                raise FrameError(
                    f"{request.peer.name} is not a metadata member, so it may not send messages that are reserved for "
                    "members"
                )
            try:
                handle_message(slot, request.body)
            except (Refused, *UNDECODABLE) as error:
                raise FrameError(f"{request.peer.name}: {error}") from error

        return handle

    def _handle_raft_message(self, slot: int, body: bytes) -> None:
        self.ready_loop.receive(slot, *decode_message(body, self._limits.frame_bytes_max))

    def _handle_leader_status(self, slot: int, body: bytes) -> None:
        leader_status, status = decode_leader_update(body), self.ready_loop.status
        if leader_status.term == status.term and slot == status.leader:
            self._retention.adopt_leader_retention(leader_status, trio.current_time())
            if leader_status.is_wait_over:
                self._start_wait.end()
            self._leader_commit, self._slowdown.factor = leader_status.commit, leader_status.slowdown
            self.ready_loop.clock.adopt_leader_time(leader_status.state_time_ms, trio.current_time())
            self._divergence.set_checksum_mismatch(leader_status.dispute, slot)
            needed = self._node.slot in leader_status.need_snapshot and not self._build_health_report().room_used_up
            followers = leader_status.connected_snapshot_sources(
                [other for other, channel in self._channels.items() if channel.connected]
            )
            index_min = leader_status.retained.get(self._node.slot, 0)
            self._fetcher.set_snapshot_needed(slot, needed=needed, followers=followers, index_min=index_min)

    def _handle_health_report(self, slot: int, body: bytes) -> None:
        report, membership = decode_member_report(body), self.ready_loop.status.membership
        self._reports.add(slot, report, trio.current_time(), wall_ms())
        # Evaluate the new report immediately, because any accepted command may use up the last free space.
        self._evaluate_health(self._build_health_report())
        # Only voters' row checksums are compared. A learner's rows were copied from a voter, so they prove nothing.
        if slot in membership.voters and is_from_current_incarnation(membership, slot, report):
            self._divergence.add_row_checksums(slot, report.points, trio.current_time())

    async def _run_maintenance(self) -> None:
        """Run the member's maintenance every second.

        Each round preallocates space, checks the free space, exchanges status with the other members, compares row
        checksums, and compacts the log.
        """
        while True:
            async with self.compaction.lock:
                await in_thread(self._preallocate_and_check_drive)
            self.compaction.maybe_start()
            if not self._has_quorum() or self._reports.growth_refusal is not None:
                record_activity()
            status, ready_loop, report = self.ready_loop.status, self.ready_loop, self._build_health_report()
            ready_loop.is_on_hard_drive = self._spins or ready_loop.journal_sync_times.suggests_hard_drive
            self._divergence.set_majority_slots(status.membership.quorum_slots)
            self._divergence.add_row_checksums(self._node.slot, report.points, trio.current_time())
            self._standbys.record_role(is_leader=ready_loop.is_leader)
            if ready_loop.is_leader:
                ready_loop.maybe_promote_learner()
                leader_status = encode(self._build_leader_status())
                for channel in self._channels.values():
                    channel.send_one_way_nowait(Method.NOTE, leader_status)
            elif status.leader is not None and status.leader in self._channels:
                self._channels[status.leader].send_one_way_nowait(Method.REPORT, encode(report))
            await self._histories.raise_if_in_forked_cluster(self._channels)
            self.store.acknowledged = max(self.store.acknowledged, self._retention.safe_cut)
            if (difference := self._divergence.find_own_row_difference()) is not None:
                if difference.certain:
                    quarantine(store_directory(self._config, self._node), difference.text)
                raise StateDiverged(difference.text)
            self._evaluate_health(report)
            is_full = not can_preallocate(self._space.free, self.journal.preallocated.piece)
            self._reserve.update(self.store.changes, trio.current_time(), is_full=is_full)
            await self._maybe_compact_log()
            # An idle member may skip one status exchange interval, because its health report stays valid for longer
            # than that.
            await sleep_until_next_poll(STATUS_EXCHANGE_INTERVAL_S, ticks=2)

    def _build_leader_status(self) -> LeaderUpdate:
        ready_loop, status, now = self.ready_loop, self.ready_loop.status, trio.current_time()
        dispute = self._divergence.resolve_checksum_mismatch(now)
        lags = {
            slot: lag for slot, lag in ready_loop.replication_lag().items() if slot not in self._reports.paused_slots
        }
        self._retention.update_as_leader(status, lags, ready_loop.first_index, now)
        is_fetched = not self._retention.retention_start_by_slot.keys().isdisjoint(status.needs_snapshot)
        self._slowdown.adjust_slowdown_factor(
            is_sending=is_fetched or bool(self.copier.copies) or self._reports.is_any_member_copying_database
        )
        return LeaderUpdate(
            status.term,
            status.safe_cut,
            ready_loop.state_time_ms(),
            dispute,
            status.needs_snapshot,
            self._retention.retention_start_by_slot,
            self._retention.needed_from,
            # Offer no follower as a snapshot source while row checksums differ: wrong rows must not spread.
            () if dispute else self._reports.snapshot_sources(lags),
            self._slowdown.factor,
            status.commit,
            self._start_wait.is_over,
        )

    def _build_health_report(self) -> MemberReport:
        journal, free = self.journal, self._space.free
        with translate_disk_errors():
            # A burst of writes or a new journal segment also uses the space up, until the next piece is allocated.
            used_up = any(
                space.is_used_up and not can_preallocate(free, space.piece)
                for space in (journal.preallocated, self.store.preallocated)
            )
        store = self.store
        short_of_map = store.is_map_full or 100 * store.tree_bytes >= MAP_PERCENT_MAX * store.map_bytes
        return MemberReport(
            log_bytes=journal.bytes_after_compaction(store.applied + 1),
            short_of_space=self._space.is_low(self._limits) or short_of_map,
            wall_ms=wall_ms(),
            level=LEVEL,
            points=store.hash_points,
            incarnation=journal.incarnation,
            room_used_up=used_up or self._is_stuck or store.is_map_full,
            short_of_map=short_of_map,
            is_behind=self._backlog_entries > BEHIND_ENTRIES
            or (
                self._backlog_entries > LAG_ENTRIES_MAX
                and journal.estimate_bytes_after_index(store.applied) > BEHIND_BYTES
            ),
            is_copying=bool(self.copier.copies),
            is_on_ssd=self._is_on_ssd,
            has_reserve=self._space.has_reserve(self._limits),
            knows_newer_mirror=bool(self.mirror.newer_mirrors),
            lacks_mirror=self.mirror.second_drive.refusal() is not None,
        )

    @property
    def _backlog_entries(self) -> int:
        """The number of log entries that this member has yet to receive or apply."""
        return max(self._leader_commit, self.journal.last_index) - self.store.applied

    def _evaluate_health(self, own: MemberReport) -> None:
        reports = self._reports
        reports.evaluate(own, self.ready_loop.status.membership, trio.current_time(), leads=self.ready_loop.is_leader)
        self.ready_loop.apply_health_decisions(reports)
        self._guard.update()
        self.ready_loop.commits.is_space_low = own.short_of_space or reports.growth_refusal is not None
        for refused, allowed, refusal in (
            ("growth_refused", "growth_allowed", _ignore_not_leader_error(reports.growth_refusal)),
            ("commands_refused", "commands_allowed", _ignore_not_leader_error(reports.all_commands_refusal)),
            ("space_short", "space_enough", self._describe_space_shortage(own)),
        ):
            if bool(refusal) != self._refusals.get(refused, False):
                self._refusals[refused] = bool(refusal)
                _log.warning(refused if refusal else allowed, reason=str(refusal or ""))
        if reports.all_commands_refusal is not None:
            self.ready_loop.commits.refuse_waiting_commands(reports.all_commands_refusal)
        skewed = abs(reports.skew_ms) > SKEW_MS_MAX
        if skewed != self._skewed:
            self._skewed = skewed
            _log.warning("clocks_differ" if skewed else "clocks_agree", skew_ms=reports.skew_ms)

    def _describe_space_shortage(self, own: MemberReport) -> str:
        """Return a message for the operator that explains this member's lack of space, or the empty string if it has
        enough."""
        if own.short_of_map:
            store = self.store
            return describe_map_usage(
                store.map_bytes if store.is_map_full else store.tree_bytes, store.map_bytes, self._limits
            )
        if own.short_of_space or own.room_used_up:
            return self._space.describe_shortage(self._limits, self._snapshot_bytes)
        lack = self._reports.check_member_space(self._node.slot, own)
        return "" if lack is None else lack.message

    def _check_drive_stall(self, waited_s_min: float) -> Unavailable | None:
        if (waited_s := self.ready_loop.drive_stall_duration_s) <= waited_s_min:
            return None
        state = "is spinning up, " * (waited_s <= DRIVE_WAIT_S) + "is frozen or hangs"
        message = f"the drive of {self._directory} {state}: a write has been waiting for {waited_s:.0f} s"
        return Unavailable("DriveHangs", message)

    def _preallocate_and_check_drive(self) -> None:
        """Preallocate disk space, measure the free space, and release the read transactions of dead processes that read
        the database directly.

        Blocks; call it in a thread, because the disk may hang.
        """
        self._preallocate_journal_and_database()
        with translate_disk_errors():
            self._space, self._snapshot_bytes = (
                DriveSpace.measure(self._directory),
                self._fetcher.check_needed_free_bytes(),
            )
            self._is_stuck = self.ready_loop.still_lacks_journal_space() or self._snapshot_bytes > 0
            self._direct.release_dead_readers()

    def _preallocate_journal_and_database(self) -> None:
        """Preallocate journal and database space. Blocks.

        If the drive fills up, this space holds the commands that are accepted until all members refuse to add metadata.
        """
        with translate_disk_errors():
            self.journal.preallocate()
            self.store.preallocate()

    async def _maybe_compact_log(self) -> None:
        """Compact the log by deleting the entries that are durable in the database and that nobody else still needs."""
        now, journal, space, applied = trio.current_time(), self.journal, self._space, self.ready_loop.applier.applied
        allowance = LogRetentionLimits.compute(
            self._limits,
            log_bytes=journal.bytes,
            database_bytes=self.store.tree_bytes,
            free=space.free,
            total=space.total,
        )
        needed_from = partial(self._retention.compaction_index, journal, allowance, self.mirror.oldest_needed_index)
        highest = min(applied, self.mirror.index_retained_for_volume_copies(space.free, allowance.most))
        if self.compaction.oldest_needed_log_index is not None:
            highest = min(highest, self.compaction.oldest_needed_log_index)
        if now < self._cut_at or journal.bytes_after_compaction(min(needed_from(), highest)) >= journal.bytes:
            return
        self._cut_at = now + LOG_COMPACTION_INTERVAL_S
        highest = min(highest, await self._standbys.oldest_needed_index(allowance.most))
        if journal.bytes_after_compaction(highest) >= journal.bytes:
            return
        with translate_disk_errors():
            async with self.compaction.lock:
                durable = await trio.to_thread.run_sync(self.store.sync)
        # Recompute the oldest needed log index, because a member or a database copy may have started to need older
        # entries during the disk sync.
        self.ready_loop.schedule_log_compaction(min(needed_from(), highest, durable))

    # ---- client requests

    def _handle_commit(self, request: Request, reply: Reply) -> None:
        admission = self._admission if self._admission and self._admission.peer is request.peer else None
        if admission is None:
            self._callers.require_client(request)
        is_cold = self.store.pages.has_recent_faults if admission is None else admission.is_cold
        if (
            is_cold
            and needs_prefetch_dry_run(request.body)
            and self.ready_loop.is_leader
            and self._prefetching < CONCURRENT_PREFETCHES_MAX
        ):
            self._prefetching += 1
            self._nursery.start_soon(self._prefetch_pages_and_admit_command, request, reply)
        elif admission is None:
            self._admit_command(request, reply)
        else:
            self._propose_command(request, reply, admission)

    async def _prefetch_pages_and_admit_command(self, request: Request, reply: Reply) -> None:
        with translate_disk_errors():
            await prefetch_command(self.store.readers, request.body)
        self._prefetching -= 1
        try:
            self._admit_command(request, reply)
        # `log_or_reraise_connection_error` re-raises the errors that must propagate.
        except Exception as error:  # noqa: BLE001
            log_or_reraise_connection_error(error, "handler_failed", service=SERVICE, method=request.method)
            if reply.is_awaited:
                reply.error(
                    OutcomeUnknown(
                        "InternalError",
                        f"{self._node.name} had an internal error while handling a command; see its log",
                    )
                )
        self._step_ready_loop()

    def _step_ready_loop(self) -> None:
        self._admission = None
        self.ready_loop.step_nowait()

    def _admit_command(self, request: Request, reply: Reply) -> None:
        ready_loop = self.ready_loop
        if self._draining:
            reply.error(Unavailable("ShuttingDown", "this member is shutting down"))
        elif not ready_loop.is_leader:
            reply.error(not_leader_error(ready_loop.status.leader))
        elif refusal := (
            self._guard.check_command() or self._reports.all_commands_refusal or self._check_drive_stall(DRIVE_WAIT_S)
        ):
            reply.error(refusal)
        else:
            now = trio.current_time()
            level_max = self._reports.level_max if self._callers.is_operator(request.peer) else None
            is_cold = self.store.pages.has_recent_faults
            self._admission = _CommandAdmissionChecks(
                request.peer, ready_loop.clock.extrapolate_state_time_ms(now), level_max, is_cold
            )
            self._propose_command(request, self._slowdown.maybe_measure_reply_latency(reply, now), self._admission)

    def _propose_command(self, request: Request, reply: proposals.Reply, admission: _CommandAdmissionChecks) -> None:
        rule = self.mirror.second_drive
        if refusal := self._reserve.check_command(request.body) or (rule.applies and rule.check_command(request.body)):
            reply.error(refusal)
            return
        self.ready_loop.commits.add(
            request.body,
            reply,
            deadline=request.deadline,
            state_time_ms=admission.state_time_ms,
            level=self.store.level,
            level_max=admission.level_max,
            refusal=self._reports.growth_refusal,
            allows_small=self._reports.allows_small_writes,
            client_refusal=self._start_wait.refusal(),
        )

    def _handle_read(self, request: Request, reply: Reply) -> None:
        self._enqueue_read(request.body, request, reply)

    def _handle_read_index(self, request: Request, reply: Reply) -> None:
        self._enqueue_read(None, request, reply)

    def _enqueue_read(self, query: bytes | None, request: Request, reply: Reply) -> None:
        self._callers.require_client(request)
        ready_loop = self.ready_loop
        check_query_size(query)
        if not ready_loop.is_leader:
            reply.error(not_leader_error(ready_loop.status.leader))
        elif refusal := self._guard.check_read():
            reply.error(refusal)
        else:
            ready_loop.reads.add(query, reply, deadline=request.deadline)

    async def _scrub_metadata_mirror(self, request: Request) -> bytes:
        self._callers.require_operator(request)
        await self.mirror.scrub()
        return b""

    async def _handle_status(self, _request: Request) -> bytes:
        await trio.lowlevel.checkpoint()
        status, reports, own = self.ready_loop.status, self._reports, self._build_health_report()
        refusal = (
            _ignore_not_leader_error(reports.growth_refusal)
            if self.ready_loop.is_leader
            else reports.check_member_space(self._node.slot, own)
        )
        stall, sync = self._check_drive_stall(STALLED_SYNC_S), self.ready_loop.typical_sync_time
        if stall is None and (fault := self._guard.check_mirror_drive(STALLED_SYNC_S)):
            stall = Unavailable(MIRROR_UNAVAILABLE, fault.message)  # its own code would blame the member's drive
        refusal = stall or refusal
        summary, by_log = self.store.summarize(), CatchUp("log", self._backlog_entries) if own.is_behind else None
        return encode(
            MemberStatus(
                slot=self._node.slot,
                name=self._node.name,
                role="follower" if status.state == "leader" and not self.ready_loop.is_leader else status.state,
                term=status.term,
                leader=status.leader,
                commit=status.commit,
                applied=summary.applied,
                last_index=status.last_index,
                revision=summary.revision,
                set_hash=summary.set_hash,
                log_bytes=self.journal.bytes,
                free_bytes=self._space.free,
                state_time_ms=self.ready_loop.state_time_ms(),
                version=__version__,
                pid=os.getpid(),
                since_ms=self._since_ms,
                level=summary.level,
                refusal=refusal.code if refusal else "",
                skew_ms=self._reports.skew_ms,
                compared=self._divergence.last_agreed_index,
                differing=self._divergence.describe_differing_members() if self.ready_loop.is_leader else {},
                rows=summary.rows,
                walk_rows=self.store.scrub.rows,
                walked_ms=self.store.verified_ms,
                walk_s=self.store.scrub.estimate_duration_s(summary.rows),
                level_max=self._reports.level_max if self.ready_loop.is_leader else 0,
                drive=self._volume.drive,
                is_learner=not status.membership.is_voter(self._node.slot, self.journal.incarnation),
                membership_index=self.store.membership.index,
                sync_s=sync.total_s,
                processor_s=sync.processor_s,
                drive_s=sync.drive_s,
                page_s=self.store.pages.page_read_s if self.store.pages.is_large else 0.0,
                mirror=self.mirror.status(),
                shortage=stall.message if stall else self._describe_space_shortage(own),
                catch_up=self._fetcher.progress(self._backlog_entries) or by_log,
                database_bytes=self.store.tree_bytes,
                map_bytes=self.store.map_bytes,
                log_end=LogEnd(self.journal.incarnation, self.journal.last_term, self.journal.last_index),
                forks=self._histories.slots_with_forked_history,
                is_set_back=self._histories.has_lost_entries,
                copies=self.copier.progress(),
                upgrade_blocker=self.upgrade_blocker,
                upgrade_failure=self.upgrade_failure,
            )
        )
