"""A member whose drive rejects writes. It takes no part in Raft, because it can store neither a vote nor an entry.

* While the other members can form a majority, it only reports its state.
* If a majority of the voters is read-only, nothing can be committed. As in an election, the most up-to-date log of that
  majority has every committed entry. The member with that log answers the reads, and refuses all commands with an error
  that states the cause.
* Before each read, that member checks the other members' state again. So it misses no write after their drives have
  become writable.
* It executes in memory the entries that its database lacks, up to the last entry that a majority of the drives has.
  Later entries were never acknowledged, and may be lost. If the log of an unreachable member could change which entry
  that is, it answers no reads.
"""

import math
import os
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.config import Address, Config, MemberConfig
from cluster.disk import DISK_FULL_ERRNOS, lock_folder
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.idle import is_idle
from cluster.rpc.listening import serve_node
from cluster.rpc.logs import serve_logs
from cluster.rpc.server import Channel, Reply, Request, Service
from cluster.tasks import in_thread
from cluster.volumes import missing_durability_error, volume_of_folder
from metaraft.backup.backup_stream import BackupServer
from metaraft.journal.journal import Journal
from metaraft.protocol.addresses import config_with_membership, dial_address, listen_address
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.messages import SERVICE, LogEnd, MembersResponse, MemberStatus, Method, decode_status, encode
from metaraft.protocol.standbys import RelayedCall, StandbyContacts
from metaraft.raft.membership import Membership, MembershipHistory
from metaraft.rows.lmdb import DATA_FILE, open_file_read_only, translate_lmdb_errors
from metaraft.server.drive_space import DriveSpace
from metaraft.server.proposals import not_leader_error
from metaraft.server.reads import ReadQueue, check_query_size
from metaraft.server.ready_loop import WakeEvent
from metaraft.server.registry_copy import send_host_keys
from metaraft.server.start_wait import StartMarker, StartWait, UnloggedCopies, skip_start_wait
from metaraft.server.state_clock import StateClock
from metaraft.snapshot.install import MARKER_FILE
from metaraft.storage.applier import SLICE_BYTES_MAX, translate_disk_errors
from metaraft.storage.inspect import check_database_cluster_id
from metaraft.storage.member_folder import initial_membership, journal_directory, store_directory
from metaraft.storage.page_tracker import PageTracker
from metaraft.storage.preview import InMemoryPreview
from metaraft.storage.quarantine import raise_if_quarantined
from trilith import __version__

STATUS_POLL_S = 1.0
"""How often the other members' status is requested while no read arrives. This is also the timeout of each request."""


def find_readable_log_index(
    own: MemberStatus, others: Iterable[MemberStatus], membership: Membership, term_at: Callable[[int], int | None]
) -> int | None:
    """Return the log index at which this read-only member may answer reads, or None if it must not answer any."""
    ends = {
        one.slot: one.log_end
        for one in (*others, own)
        if one.log_end is not None and membership.is_voter(one.slot, one.log_end.incarnation)
    }
    fixed = {slot: (end.term, end.index, -slot) for slot, end in ends.items() if end.is_read_only}
    if len(fixed) < membership.majority or fixed.get(own.slot) != max(fixed.values()):
        return None
    last = ends[own.slot].index
    possible = {slot: min(last, ends[slot].index) if slot in ends else last for slot in membership.quorum_slots}
    certain = [index if slot in ends and term_at(index) == ends[slot].term else 0 for slot, index in possible.items()]
    least, most = (sorted(indexes)[-membership.majority] for indexes in (certain, possible.values()))
    # Answer reads only at a log index at or after the last membership change, because earlier entries may have been
    # committed by a different majority.
    return least if least == most >= membership.index else None


def unwritable_drive_error(folder: Path, cause: OSError) -> Unavailable:
    """Build the error with which a member refuses all commands because the drive of `folder` rejects writes."""
    if refusal := missing_durability_error(folder):
        return Unavailable("DriveReadOnly", f"{refusal.strerror}: stop Trilith, and move its folder there")
    why = os.strerror(cause.errno) if cause.errno else cause
    message = f"the drive of {folder} is not writable ({why}); writes resume automatically once it is writable again"
    return Unavailable("NoSpace" if cause.errno in DISK_FULL_ERRNOS else "DriveReadOnly", message)


class ReadOnlyMember:
    """A metadata member that serves only reads, and writes nothing, because its drive is not writable.

    The constructor blocks, `run` serves requests, and `close` releases the files.
    """

    def __init__(self, config: Config, node: MemberConfig, me: NodeIdentity, cause: OSError) -> None:
        """Open the journal and the database for reading. `cause` is the write error that made the member read-only.

        Raises Refused if the files are missing, in use or another member's; Corrupt if they are damaged; and OSError if
        they cannot be read.
        """
        self._config = config
        self._node = node
        self._me = me
        folder, store = config.path(node.directory), store_directory(config, node)
        self.refusal = unwritable_drive_error(folder, cause)
        self._callers = PeerAuthorizer(config)
        self._reads = ReadQueue(config.limits)
        self._reads.start_wait = self._start_wait = StartWait(
            StartMarker(config.base, node.name), UnloggedCopies(folder)
        )
        self._wake = WakeEvent()
        self._channels = MemberChannels(config, me, lambda _slot, _up: self._wake.wake())
        self._clock = StateClock()
        self._since_ms = _wall_ms()
        self._leader: int | None = None
        self._term = 0
        self._drive, self._free_bytes = volume_of_folder(folder).drive, DriveSpace.measure(folder).free
        raise_if_quarantined(store)
        with ExitStack() as opened:
            opened.callback(
                os.close,
                lock_folder(store, busy=Refused("StoreInUse", f"another process has the database in {store} open")),
            )
            self._journal = journal = Journal.open_read_only(
                journal_directory(config, node), cluster_id=config.cluster_id, slot=node.slot, limits=config.limits
            )
            opened.callback(journal.close)
            with translate_lmdb_errors(store):
                env = opened.enter_context(closing(open_file_read_only(store / DATA_FILE, readahead=False)))
                tree = PageTracker(env, store / DATA_FILE, saves=False).tree
                self._rows = InMemoryPreview(tree, store, config.limits, initial_membership(config))
                check_database_cluster_id(self._rows.rows, store, config.cluster_id)
            applied, self._committed_membership = self._rows.applied, self._rows.membership
            self._journal_matches_database = journal.first_index - 1 <= applied <= journal.last_index
            # If the install marker exists, a mismatch of journal and database only means that a snapshot is half
            # installed.
            if not self._journal_matches_database and not (folder / MARKER_FILE).exists():
                code = "JournalBehindState" if applied > journal.last_index else "StateBehindJournal"
                has = f"entries {journal.first_index} to {journal.last_index}"
                raise Corrupt(code, f"the database has applied log entry {applied}, but the journal has {has}")
            self.membership = MembershipHistory(self._committed_membership, journal, applied).current
            self._backups = BackupServer(self._rows, folder, node.name, config, self._callers)
            self._opened = opened.pop_all()

    def close(self) -> None:
        self._opened.close()

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and report the listening address through `task_status`.

        Raises, in exception groups, DiskFailed if the drive cannot be read, and UnknownMeaning if a later release wrote
        the log.
        """
        config, started = self._config, trio.current_time()
        service = Service(
            SERVICE,
            handlers={
                Method.HOST_KEYS: partial(send_host_keys, config, self._callers),
                Method.LOGS: partial(serve_logs, config, self._callers.require_client),
            },
            inline={
                Method.STATUS: lambda _request, reply: reply.ok(encode(self._build_status())),
                Method.MEMBERS: self._handle_membership_request,
                Method.READ: lambda request, reply: self._handle_read(request.body, request, reply),
                Method.INDEX: partial(self._handle_read, None),
                Method.READ_AT: lambda _request, reply: reply.ok(b""),
                **dict.fromkeys((Method.COMMIT, Method.CHANGE, Method.MOVE_LEADER), self._refuse_command),
                Method.SCRUB_MIRROR: lambda _request, reply: reply.error(self.refusal),
                Method.STANDBY: self._refuse_standby,
                Method.SKIP_STANDBYS: partial(skip_start_wait, self._start_wait, self._callers),
                Method.STANDBY_CONTACTS: lambda _request, reply: reply.ok(
                    encode(StandbyContacts(trio.current_time() - started, {}))
                ),
            },
            one_way=dict.fromkeys((Method.RAFT, Method.NOTE, Method.REPORT, Method.INTRODUCE), lambda _request: None),
            transfers={Method.BACKUP: self._backups.handle_backup_request},
        )
        for member in config_with_membership(config, self.membership).member:
            if member.slot != self._node.slot:
                self._channels.connect(member.slot, member.name, dial_address(config, member, self.membership))
        async with trio.open_nursery() as nursery:
            await nursery.start(self._channels.run)
            nursery.start_soon(self._start_wait.keep_marker_updated)
            await self._check_peers_and_answer_reads()
            listen = listen_address(config, self._node)
            task_status.started(await nursery.start(serve_node, service, listen, self._me, config))
            while True:
                ask_at = trio.current_time() + STATUS_POLL_S if self._channels.by_slot else math.inf
                await self._wake.wait(min(ask_at, self._reads.held_until))
                await self._check_peers_and_answer_reads()

    @property
    def _is_acting_leader(self) -> bool:
        return self._leader == self._node.slot

    async def _check_peers_and_answer_reads(self) -> None:
        reads, rows = self._reads, self._rows
        reads.assign_to_read_index_round(0)
        others = await self._fetch_peer_statuses()
        term_at = self._journal.term_at
        index = (
            find_readable_log_index(self._build_status(), others, self.membership, term_at)
            if self._journal_matches_database
            else None
        )
        self._term = max([self._term, *(one.term for one in others)])
        if index is None:
            self._leader = next((one.slot for one in others if one.role == "leader"), None)
            reads.handle_leadership_lost(self._leader)
            return
        with translate_disk_errors():
            while rows.applied < index:
                rows.apply(await in_thread(self._journal.entries, rows.applied + 1, index + 1, SLICE_BYTES_MAX))
            if not self._is_acting_leader:
                self._leader = self._node.slot
                self._clock.start_leading(rows.machine.state_time_ms, trio.current_time(), _wall_ms())
            reads.confirm_read_index_round(0, rows.applied)
            while reads.serve_confirmed_reads(rows.applied, trio.current_time(), self._state_time_ms(), rows.run_query):
                await trio.lowlevel.checkpoint()

    async def _fetch_peer_statuses(self) -> list[MemberStatus]:
        found: list[MemberStatus] = []

        async def fetch_status(channel: Channel) -> None:
            with suppress(TrilithError, *UNDECODABLE):
                body = await channel.call(Method.STATUS, b"", deadline=trio.current_time() + STATUS_POLL_S)
                found.append(decode_status(body))

        async with trio.open_nursery() as nursery:
            for channel in self._channels.by_slot.values():
                if channel.connected:
                    nursery.start_soon(fetch_status, channel)
        return found

    def _state_time_ms(self) -> int:
        return self._clock.advance_state_time_ms(trio.current_time(), _wall_ms()) if self._is_acting_leader else 0

    # ---- requests

    def _handle_read(self, query: bytes | None, request: Request, reply: Reply) -> None:
        self._callers.require_client(request)
        check_query_size(query)
        if not self._is_acting_leader:
            reply.error(not_leader_error(self._leader))
        elif self._reads.add(query, reply, deadline=request.deadline):
            self._wake.wake()

    def _refuse_command(self, request: Request, reply: Reply) -> None:
        self._callers.require_client(request)
        reply.error(self.refusal if self._is_acting_leader else not_leader_error(self._leader))

    def _refuse_standby(self, request: Request, reply: Reply) -> None:
        """Refuse a standby's call, which still shows that the standby has not replaced this cluster."""
        self._callers.require_client(request)
        call = request.decode_body(msgspec.msgpack.Decoder(RelayedCall).decode)
        self._start_wait.record_call(call.credential)
        reply.error(self.refusal)

    def _handle_membership_request(self, _request: Request, reply: Reply) -> None:
        applied, in_force = self._committed_membership, self.membership
        slot, incarnation = self._node.slot, self._journal.incarnation
        rests = is_idle() and not self._channels.by_slot
        answer = MembersResponse(slot, incarnation, self._leader, applied, in_force, applied == in_force, is_idle=rests)
        reply.ok(encode(answer))

    def _build_status(self) -> MemberStatus:
        journal, rows = self._journal, self._rows
        return MemberStatus(
            slot=self._node.slot,
            name=self._node.name,
            role="leader" if self._is_acting_leader else "follower",
            term=max(journal.term, self._term),
            leader=self._leader,
            commit=rows.applied,
            applied=rows.applied,
            last_index=journal.last_index,
            revision=rows.machine.revision(),
            log_bytes=journal.bytes,
            free_bytes=self._free_bytes,
            state_time_ms=self._state_time_ms(),
            version=__version__,
            pid=os.getpid(),
            since_ms=self._since_ms,
            level=rows.machine.level,
            refusal=self.refusal.code,
            drive=self._drive,
            is_learner=not self.membership.is_voter(self._node.slot, journal.incarnation),
            membership_index=self._committed_membership.index,
            shortage=self.refusal.message,
            log_end=LogEnd(journal.incarnation, journal.last_term, journal.last_index, is_read_only=True),
        )


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
