"""Answers frequent queries without going through Raft, from the database of a member on this host or on another host.

This needs no messages if a majority of the members is on this host. Otherwise it uses `metaraft.direct.confirmation`.

Rules:
* Each member passes its notice (`metaraft.direct.notices`) over a Unix socket that then stays open. A notice is valid
  only if that connection is still open after the notice was read. Otherwise a new process of the member may have voted
  since.
* A listing waits until a database has applied its read index, because running it would cost the leader milliseconds.
* While the leader's drive is stalled, a follower on this host answers at the leader's commit index.
* When in doubt, the reader falls back to a READ: if no leader is confirmed, if a write to the key is not in the
  database yet, if the member runs another version, if the cluster is fenced, and after any error. So a corrupt row is
  always handled by the member.

Before it reads, the reader checks four conditions:

1. The notices of a majority of the voters show the leader's term and the committed membership.
2. The connections to these members are still open.
3. The hash of the key is not in the leader's notice. Any command other than an object write counts as a write to all
   keys. For a listing, the database must instead have applied the commit index in that notice. Lookups of buckets,
   uploads, parts and chunks need that too, but do not wait for it.
4. The notices are less than three heartbeat intervals old. Safety does not need this, but without it direct reads would
   keep succeeding in a cluster whose processes hang. A member that only waits for its drive renews its notice.

While a reader is paused inside a transaction, the database cannot reuse pages.
"""

import mmap
import os
import select
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, closing
from math import inf
from pathlib import Path
from typing import Any, cast

import lmdb
import msgspec
import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity
from cluster.idle import sleep_while_idle
from cluster.limits import DRIVE_WAIT_S
from cluster.log import get_logger
from cluster.machine import memory_bytes
from cluster.rpc.server import Channel, TransferPool, TransferStream
from cluster.rpc.shared_memory import map_passed_file, read_barrier
from metaraft.direct.confirmation import LeaderCheckRound, LeaderConfirmation, LocalMember
from metaraft.direct.notices import (
    NOT_OFFERED,
    NOTICE_BYTES,
    Answer,
    DirectReadOffer,
    Notice,
    confirmed_read_index,
    decode_notice,
    find_confirmed_leader,
    find_readable_local_member,
    has_member_applied_index,
    is_leader_answer_current,
    quorum_size_if_readable,
)
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.messages import SERVICE, Method, encode
from metaraft.protocol.queries import AnyQuery, QueryRequest, QueryResult
from metaraft.protocol.queries.buckets import GetBucket, GetBucketSetting, ListBuckets
from metaraft.protocol.queries.chunks import GetHolders
from metaraft.protocol.queries.lifecycle import GetLifecycle
from metaraft.protocol.queries.objects import FindObjects, GetObject, GetParts, ListObjects, ListVersions
from metaraft.protocol.queries.quotas import CheckQuota
from metaraft.protocol.queries.stripes import GetStripes
from metaraft.protocol.queries.uploads import GetUpload, ListParts, ListUploads
from metaraft.protocol.retry import decode_answer
from metaraft.query.objects import get_object_in_bucket
from metaraft.rows.cold_pages import MayBlock, PageFaultTracker, ReadTransactionRunner
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR
from metaraft.rows.lock_table import folder_with_lock_table
from metaraft.rows.lookups import access_changes_since, bucket_row, read_cluster_state
from metaraft.rows.page_checksums import PageChecksums
from metaraft.rows.schema import SCHEMA
from metaraft.rows.verified_pages import VerifiedTree
from metaraft.rows.verified_rows import VerifyingReader
lazy from metaraft.query.frequent import FREQUENT_QUERY_FUNCTIONS

NOTICE_AGE_HEARTBEATS_MAX = 3
"""The maximum age, in heartbeat intervals, at which a member's published Raft state is still trusted."""

RETRY_S = 10.0
"""Backoff after a member has refused direct reads, or after its database could not be opened."""

WAIT_S_MAX = 1.5
"""How long a direct read (one that bypasses Raft) waits for uncached pages or for another member. The limit leaves
enough time to send the query to the leader instead."""

SLOW_PATH_BACKOFF_S = 2.0
"""After one way of serving direct reads (reads that bypass Raft) has been too slow, it is avoided for this long."""

STALLED_LEADER_S = 0.3
"""How long a sync of a leader on this host must last before its waiting reads move to a follower on this host."""

KNOWN_VALUES_MAX = 256
"""How many rows are cached between two commits. Each query reads the cluster's state and its bucket's row again."""

LISTINGS = frozenset({ListObjects, ListVersions, FindObjects, ListUploads, ListParts})

LOOKUPS = frozenset({GetBucket, GetLifecycle, ListBuckets, GetParts, GetHolders, GetStripes, GetUpload, CheckQuota})
"""The short queries that are read directly from the local database if it is up to date, and sent to the leader while it
lags."""

type DirectReadResult = tuple[QueryResult, int, Subjects]

_log = get_logger("direct")
_decode_found = msgspec.msgpack.Decoder(Answer).decode
_decode_offer = msgspec.msgpack.Decoder(DirectReadOffer).decode


class DirectReader:
    """Serves one process's queries directly from members' databases. Implements
    `metaraft.protocol.client.DirectReads`."""

    queries = frozenset[type]({GetObject, GetBucketSetting, *LISTINGS, *LOOKUPS})

    def __init__(self, config: Config, me: NodeIdentity, clock: Callable[[], float] = time.monotonic) -> None:
        self._config = config
        self._me = me
        self._clock = clock
        self._age_s_max = NOTICE_AGE_HEARTBEATS_MAX * config.timings.heartbeat_s
        self._rows_max = max(1, config.limits.scan_rows_max)
        # Keyed by member: the time until which the member is skipped for direct reads, or else the time it was last
        # used.
        self._skipped_until: dict[str, float] = {}
        self._finds_from = self._threads_from = -inf
        self._members: list[LocalMember] = []
        self._needs_notices = False  # True if the last read needed the Raft state of members on other hosts
        self._prepared: LeaderCheckRound | None = None
        self._shared: tuple[object, bytes | None, int, Subjects] = None, None, 0, ()
        self._connections = select.poll()
        self._confirmation = LeaderConfirmation(self._local_raft_states, self._age_s_max, clock)

    def start_freshness_check(self, leader: Channel) -> bool:
        """Start checking that the leader is still current ahead of a read, if that needs calls to other hosts. Return
        whether a check was started."""
        self._prepared = self._confirmation.join_leader_check_round(leader)[0] if self._needs_notices else None
        return self._prepared is not None

    async def read(
        self, query: Query[Any], space: int, known: int = 0, leader: Channel | None = None, *, prepared: bool = False
    ) -> DirectReadResult | None:
        """Try to answer a query without going through Raft. Return None if the caller must send it to the leader
        instead."""
        kind = type(query)
        if kind not in self.queries:
            return None
        # A command that changes a bucket or its settings names all keys, so any key stands for them.
        key = query.key if type(query) is GetObject else "" if kind is GetBucketSetting else None
        members, notices = self._local_raft_states(is_checked_later=key is not None)
        majority = quorum_size_if_readable(*notices)
        self._needs_notices = majority > len(members)
        if key is not None and not majority:
            return (
                await self._query_leader(leader, query, space, known) if leader and type(query) is GetObject else None
            )
        if kind in LOOKUPS and not any(one and has_member_applied_index(one, one.commit) for one in notices):
            return None
        not_before = self._clock() - self._age_s_max
        if (self._needs_notices or not majority) and leader is not None:
            confirmed = (
                self._prepared if prepared and self._prepared else self._confirmation.join_leader_check_round(leader)[0]
            )
            await confirmed.ended.wait()
            members, notices = confirmed.members, confirmed.notices
            # For listings, the age of the members' published Raft states is measured at the start of the leader check,
            # because the listings run one after the other and those states would grow too old meanwhile.
            not_before = confirmed.not_before if kind in LISTINGS else self._clock() - self._age_s_max
        if key is not None:
            at = find_readable_local_member(notices, len(members), key, not_before)
            read: Callable[..., DirectReadResult] = self._get_object if kind is GetObject else self._run_frequent_query
            return (
                None
                if at is None
                else await self._read_local_database(members[at], notices[at], read, query, space, known)
            )
        if (index := confirmed_read_index(notices, not_before)) is None:
            return None
        if not (offered := self._best_local_member(index)):
            return await self._query_follower(leader, index, query, space, known) if kind in LISTINGS else None
        if kind in LISTINGS and not has_member_applied_index(offered[1], index):
            await self._request_read_at_index(offered[0].channel, index, b"")
            offered = self._best_local_member(index)
        if offered is None or not has_member_applied_index(offered[1], index):
            return None
        return await self._read_local_database(*offered, self._run_frequent_query, query, space, known)

    def drive_stall_s(self) -> float:
        """Return how long the drive of a member on this host has been stalled, or 0."""
        members, notices = self._local_raft_states()
        not_before = self._clock() - self._age_s_max
        syncs_s = [one.stalled_s for one in notices if one and one.at >= not_before and one.stalled_s <= DRIVE_WAIT_S]
        return max([0.0, *syncs_s, *(one.readers.stalled_s for one in members)])

    def can_bypass_stalled_leader(self) -> bool:
        """Return whether the leader waits for its drive, and another member on this host does not."""
        return self._substitute_for_stalled_leader() is not None

    async def bypass_stalled_leader(self, query: Query[Any], space: int, known: int) -> DirectReadResult | None:
        """Have a follower on this host answer a query in place of a stalled leader. Return None if that fails."""
        if (substitute := self._substitute_for_stalled_leader()) is None:
            return None
        return await self._query_member(*substitute, query, space, known)

    def _substitute_for_stalled_leader(self) -> tuple[Channel, int] | None:
        """Return a follower on this host whose drive works, and the read index, if the leader's drive is stalled."""
        members, notices = self._local_raft_states()
        at = find_confirmed_leader(notices, not_before := self._clock() - self._age_s_max)
        if at is None or (leader := notices[at]) is None or leader.stalled_s < STALLED_LEADER_S:
            return None
        for member, notice in zip(members, notices, strict=True):
            if notice and notice.term == leader.term and notice.at >= not_before and not notice.stalled_s:
                return member.channel, leader.commit
        return None

    def _best_local_member(self, index: int) -> tuple[LocalMember, Notice] | None:
        """Return the member on this host whose database is best for a read at `index`, with its published Raft state.

        The leader is preferred, so that only one copy of the database fills the page cache.
        """
        local = zip(*self._local_raft_states(), strict=True)
        offered = [(member, notice) for member, notice in local if notice and notice.applied != NOT_OFFERED]
        return max(offered, key=lambda one: (one[1].applied >= index, one[1].readable, one[1].applied), default=None)

    async def _read_local_database[*A](
        self,
        member: LocalMember,
        notice: Notice | None,
        read: Callable[[VerifyingReader, *A], DirectReadResult],
        *arguments: *A,
    ) -> DirectReadResult | None:
        """Call `read` with the rows of a local member's database. Return None if the read fails, is too slow or is
        unsafe."""
        if notice is None or member not in self._members:
            return None
        readers = member.readers
        readers.pages.is_large, readers.pages.may_stall = notice.is_large, notice.may_stall
        try:
            try:
                found = readers.read_nowait(read, *arguments)
            except MayBlock:
                if self._connections.poll(0):  # after the wait, a member that has exited may already be unregistered
                    return None
                if trio.current_time() < self._threads_from or (notice.stalled_s and self.can_bypass_stalled_leader()):
                    return None
                with trio.fail_after(WAIT_S_MAX):
                    found = await readers.read_in_thread(read, *arguments)
                if member not in self._members:
                    return None
        except trio.TooSlowError:
            if readers.are_all_threads_busy:
                self._threads_from = trio.current_time() + SLOW_PATH_BACKOFF_S
            return None
        except lmdb.MapResizedError:
            member.in_use.cancel()
            return None
        except (lmdb.Error, Corrupt, _Fenced, AssertionError, *UNDECODABLE):
            return None
        # Discard the result if a member has exited. Its notice is void, and its next process has a new LMDB lock table,
        # so it may have overwritten the pages that were being read.
        read_barrier()
        return None if self._connections.poll(0) else found

    def _get_object(self, rows: VerifyingReader, query: GetObject, space: int, known: int) -> DirectReadResult:
        # Cache the bucket's row and the access changes between reads of one bucket, until the next commit.
        shared, pages = self._shared, rows.pages
        shared_by = pages.tree.checksums, pages.commit.transaction, query.bucket, known
        if shared[0] != shared_by:
            changes = _access_changes_unless_fenced(rows, known)
            shared = self._shared = shared_by, bucket_row(rows, query.bucket), *changes
        _, stored_bucket, revision, changed = shared
        return get_object_in_bucket(rows, space, query, stored_bucket), revision, changed

    def _run_frequent_query(self, rows: VerifyingReader, query: Query[Any], space: int, known: int) -> DirectReadResult:
        changes = _access_changes_unless_fenced(rows, known)
        return FREQUENT_QUERY_FUNCTIONS[type(query)](rows, space, query, self._rows_max), *changes

    async def _query_leader(self, leader: Channel, query: GetObject, space: int, known: int) -> DirectReadResult | None:
        """Send a GetObject query to the leader, which answers it directly from its own database. Return None if that
        fails."""
        if self._finds_from > -inf and trio.current_time() < self._finds_from:
            return None
        confirmed, position = self._confirmation.join_leader_check_round(
            leader, encode(QueryRequest(space, query, known))
        )
        await confirmed.ended.wait()
        if not is_leader_answer_current(confirmed.notices, query.key, self._clock() - self._age_s_max):
            return None
        # The leader's database is not in its page cache, so avoid sending it direct reads for a while.
        if not confirmed.answers:
            self._finds_from = trio.current_time() + SLOW_PATH_BACKOFF_S
        if position >= len(confirmed.answers):
            return None
        encoded, revision, changed = confirmed.answers[position]
        return decode_answer(encoded), revision, changed

    async def _query_follower(
        self, leader: Channel | None, index: int, query: Query[Any], space: int, known: int
    ) -> DirectReadResult | None:
        """Send a listing to the least recently used follower, to be answered at read index `index`. Return None if that
        fails."""
        followers = [channel for channel in self._confirmation.channels if channel.connected and channel is not leader]
        if not followers:
            return None
        follower = min(followers, key=lambda channel: self._skipped_until.get(channel.peer, -inf))
        return await self._query_member(follower, index, query, space, known)

    async def _query_member(
        self, member: Channel, index: int, query: Query[Any], space: int, known: int
    ) -> DirectReadResult | None:
        response = await self._request_read_at_index(
            member, index, encode(QueryRequest(space, cast(AnyQuery, query), known))
        )
        if not response:
            return None
        encoded, revision, changed = _decode_found(response)
        return decode_answer(encoded), revision, changed

    async def _request_read_at_index(self, channel: Channel, index: int, request: bytes) -> bytes:
        """Send a READ_AFTER request to a member and return the response, or empty bytes if it fails or the member is
        skipped."""
        if (now := trio.current_time()) < self._skipped_until.get(channel.peer, -inf):
            return b""
        self._skipped_until[channel.peer] = now
        try:
            return await channel.call(Method.READ_AFTER, encode((index, request)), deadline=now + WAIT_S_MAX)
        except TrilithError:
            self._skipped_until[channel.peer] = trio.current_time() + SLOW_PATH_BACKOFF_S
            return b""

    def _local_raft_states(
        self, *, is_checked_later: bool = False
    ) -> tuple[Sequence[LocalMember], list[Notice | None]]:
        """Return the members on this host and their published Raft states, or nothing if the process of any of them has
        exited.

        With `is_checked_later`, the caller must pass the states to `_read_local_database` without waiting, or not
        rely on them. That method checks for exits too, and one system call is enough.
        """
        notices = [decode_notice(member.notice[:]) for member in self._members]
        read_barrier()  # the connections and the database must not be older than the notices
        return (tuple(self._members), notices) if is_checked_later or not self._connections.poll(0) else ((), [])

    async def follow(self, channel: Channel) -> None:
        """Until cancelled, use the member behind a channel for direct reads, which query a database file instead of
        sending an RPC. If the member is on this host, read its database; otherwise only request its Raft state."""
        self._confirmation.channels.append(channel)
        try:
            while self._config.limits.direct_read_bytes_max:
                await channel.wait_connected()
                pause_s = RETRY_S
                if channel.is_local:
                    try:
                        await self._keep_database_open(channel)
                        pause_s = self._config.timings.heartbeat_s
                    except (TrilithError, OSError, lmdb.Error, *UNDECODABLE) as error:
                        _log.debug("no_direct_reads", member=channel.peer, reason=str(error))
                await (trio.sleep if channel.is_local else sleep_while_idle)(pause_s)
        finally:
            self._confirmation.channels.remove(channel)

    async def _keep_database_open(self, channel: Channel) -> None:
        """Open a local member's database for direct reads, and keep it open until the member's process exits."""
        config = self._config
        with closing(
            TransferPool(channel.dial, channel.peer, SERVICE, self._me, config.limits, config.timings)
        ) as pool:
            async with pool.open() as stream:
                await stream.send_request(Method.DIRECT, b"", remaining_s=inf)
                offer = _decode_offer(await stream.receive_response())
                if (offer.schema, offer.level) != (SCHEMA, LEVEL):
                    raise Refused("NotDirect", "the member runs a different version of Trilith")
                async with AsyncExitStack() as held:
                    notice = held.enter_context(await _receive_raft_state_memory(stream))
                    held.callback(os.close, table := await stream.receive_file())
                    held.callback(os.close, checksums := await stream.receive_file())
                    opened = await trio.to_thread.run_sync(_open_member_database, offer, table, checksums)
                    member = LocalMember(
                        channel,
                        notice,
                        ReadTransactionRunner(opened, PageFaultTracker(), asks_kernel=True),
                        trio.CancelScope(),
                    )
                    held.push_async_callback(member.readers.aclose)
                    self._connections.register(connection := stream.fileno(), select.POLLIN)
                    held.callback(self._connections.unregister, connection)
                    self._members.append(member)
                    held.callback(self._members.remove, member)
                    with member.in_use:
                        await stream.wait_closed()


class _Fenced(Exception):
    """Raised when a direct read finds that a standby has fenced the cluster."""


def _access_changes_unless_fenced(rows: VerifyingReader, known: int) -> tuple[int, Subjects]:
    if (state := read_cluster_state(rows)).fenced_by:
        raise _Fenced
    return access_changes_since(rows, known, state)


async def _receive_raft_state_memory(stream: TransferStream) -> mmap.mmap:
    file = await stream.receive_file()
    try:
        return map_passed_file(file, NOTICE_BYTES)
    finally:
        os.close(file)


def _memory_map_size(offer: DirectReadOffer) -> int:
    """Return the size of the memory map for a member's database, with headroom for growth."""
    return memory_bytes() // 4 + 2 * Path(offer.directory, DATA_FILE).stat().st_size


def _open_member_database(offer: DirectReadOffer, table: int, checksums: int) -> VerifiedTree:
    """Open a member's database for reading. Blocks; call it in a thread.

    Raises Refused (NotDirect) if this process cannot read it directly, Corrupt if it is damaged, and OSError or
    lmdb.Error if it cannot be opened.
    """
    if offer.pid == os.getpid():
        raise Refused("NotDirect", "LMDB allows a process to open a database only once")
    # Keep a spare transaction, so that its LMDB reader slot stays allocated. Acquiring a slot needs a lock, which a
    # paused process could hold forever. Read-ahead is off because it makes the lookup of an uncached key take several
    # times as long (measured).
    with folder_with_lock_table(Path(offer.directory), table) as linked:
        database = lmdb.open(
            str(linked),
            map_size=_memory_map_size(offer),
            readonly=True,
            create=False,
            readahead=False,
            max_spare_txns=1,
            lib_version=LMDB_MAJOR,
        )
    with ExitStack() as undo:
        undo.callback(database.close)
        found = Path(offer.directory, DATA_FILE).stat()
        if (found.st_dev, found.st_ino) != offer.file:
            raise Refused(
                "NotDirect",
                f"the path {offer.directory} leads to a different directory in this process than in the member",
            )
        tree = VerifiedTree(database, PageChecksums.of_other_process(checksums), KNOWN_VALUES_MAX)
        undo.pop_all()
    return tree
