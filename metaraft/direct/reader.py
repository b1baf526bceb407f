"""Finds an object without a step of Raft: in the database of a member on this host, or else in the leader's.

That needs no message if a majority of the members is on this host, and else `metaraft.direct.confirmation`.

Rules:
* Each member passes its notice (`metaraft.direct.notices`) over a Unix socket that then stays open. A notice counts
  only if that connection is still open after the notice was read. Otherwise a successor of the member's process may
  have voted since.
* In any doubt the reader falls back to a READ: if no leader is confirmed, if a write to the key is not in the
  database yet, if the member runs another program version, and after any error. So a corrupt row is always handled by
  the member.
"""

import mmap
import os
import select
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from math import inf
from pathlib import Path

import lmdb
import msgspec
import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.identity import NodeIdentity
from cluster.log import get_logger
from cluster.rpc.server import Channel, TransferPool, TransferStream
from cluster.rpc.shared_memory import map_passed_file
from metaraft.direct.confirmation import Confirmation, LocalMember, Round
from metaraft.direct.notices import (
    NOTICE_BYTES,
    Answer,
    Notice,
    Offer,
    answers_hold,
    decode_notice,
    offered_majority,
    readable_member,
)
from metaraft.direct.size_limit import direct_bytes_max
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.messages import SERVICE, Method, encode
from metaraft.protocol.queries import QueryRequest
from metaraft.protocol.queries.objects import GetObject
from metaraft.query.objects import get_in_bucket
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR
from metaraft.rows.lock_table import linked_folder
from metaraft.rows.lookups import access_changes_since, bucket_row
from metaraft.rows.schema import APPLIED_KEY, LEVEL, SCHEMA
from metaraft.rows.verified_gaps import GapVerifyingReader

HEARTBEATS_MAX = 3
"""Greatest age of a notice that still counts, in heartbeats (chosen)."""

RETRY_S = 10.0
"""Backoff after a member has refused direct reads, or after its database could not be opened."""

SLOW_S = 0.05
SLOW_PAUSE_S = 1.0
"""A direct read that takes longer than `SLOW_S` has waited for the disk, and has blocked all other requests of the
process. Reads then go to the leader for `SLOW_PAUSE_S` (chosen)."""

_log = get_logger("direct")
_decode_offer = msgspec.msgpack.Decoder(Offer).decode


class DirectReader:
    """`metaraft.protocol.client.Direct` for one process."""

    def __init__(self, config: Config, me: NodeIdentity, clock: Callable[[], float] = time.monotonic) -> None:
        self._config = config
        self._me = me
        self._clock = clock
        self._age_s_max = HEARTBEATS_MAX * config.timings.heartbeat_s
        self._paused_until = -inf
        self._members: list[LocalMember] = []
        self._needs_notices = False  # of other hosts, at the last read
        self._prepared: Round | None = None
        self._shared_by: object = None
        self._shared: tuple[bytes | None, int, Subjects] = None, 0, ()
        self._connections = select.poll()
        self._confirmation = Confirmation(self._local_notices, self._age_s_max, clock)

    def prepare(self, leader: Channel) -> bool:
        """See `Direct`."""
        self._prepared = self._confirmation.join(leader)[0] if self._needs_notices else None
        return self._prepared is not None

    async def get_object(
        self, query: GetObject, space: int, known: int = 0, leader: Channel | None = None, *, prepared: bool = False
    ) -> Answer | None:
        """See `Direct`."""
        now = self._clock()
        members, notices = self._local_notices()
        majority = offered_majority(*notices)
        self._needs_notices = majority > len(members)
        if not majority or now < self._paused_until:
            return None if leader is None else await self._ask(leader, query, space, known)
        if self._needs_notices and leader is not None:
            confirmed = self._prepared if prepared and self._prepared else self._confirmation.join(leader)[0]
            await confirmed.ended.wait()
            members, notices, now = confirmed.members, confirmed.notices, self._clock()
        position = readable_member(notices, len(members), query.key, now - self._age_s_max)
        if position is None or members[position] not in self._members:
            return None
        try:
            with members[position].database.begin() as transaction:
                rows = GapVerifyingReader(transaction)
                # Reads of one bucket share these rows until the applied index or the hash of all rows changes.
                if (shared_by := (transaction.get(APPLIED_KEY), query.bucket, known)) != self._shared_by:
                    self._shared = bucket_row(rows, query.bucket), *access_changes_since(rows, known)
                    self._shared_by = shared_by
                stored_bucket, revision, changed = self._shared
                found = encode(get_in_bucket(rows, space, query, stored_bucket)), revision, changed
        except (lmdb.Error, Corrupt, AssertionError, *UNDECODABLE):
            return None
        if (ended := self._clock()) > now + SLOW_S:
            self._paused_until = ended + SLOW_PAUSE_S
        return None if self._connections.poll(0) else found  # a successor has another lock table, and reuses pages

    async def _ask(self, leader: Channel, query: GetObject, space: int, known: int) -> Answer | None:
        """Let the leader read its own database."""
        confirmed, position = self._confirmation.join(leader, encode(QueryRequest(space, query, known)))
        await confirmed.ended.wait()
        holds = answers_hold(confirmed.notices, query.key, self._clock() - self._age_s_max)
        return confirmed.answers[position] if holds and position < len(confirmed.answers) else None

    def _local_notices(self) -> tuple[Sequence[LocalMember], list[Notice | None]]:
        """The members on this host with their notices; none if the process of one has ended."""
        notices = [decode_notice(member.notice[:]) for member in self._members]
        return ((), []) if self._connections.poll(0) else (tuple(self._members), notices)

    async def follow(self, channel: Channel) -> None:
        """Use the member behind a channel, until cancelled: its database if it is local, and else its notices."""
        self._confirmation.channels.append(channel)
        try:
            while self._config.limits.direct_read_bytes_max:
                await channel.wait_connected()
                pause_s = RETRY_S
                if channel.is_local:
                    try:
                        await self._use(channel)
                        pause_s = self._config.timings.heartbeat_s
                    except (TrilithError, OSError, lmdb.Error, *UNDECODABLE) as error:
                        _log.debug("no_direct_reads", member=channel.peer, reason=str(error))
                await trio.sleep(pause_s)
        finally:
            self._confirmation.channels.remove(channel)

    async def _use(self, channel: Channel) -> None:
        """Use one member for direct reads, and return when its process has ended."""
        config = self._config
        with closing(
            TransferPool(channel.dial, channel.peer, SERVICE, self._me, config.limits, config.timings)
        ) as pool:
            async with pool.open() as stream:
                await stream.send_request(Method.DIRECT, b"", remaining_s=inf)
                offer = _decode_offer(await stream.receive_response())
                with ExitStack() as held:
                    notice = held.enter_context(await _receive_notice(stream))
                    held.callback(os.close, table := await stream.receive_file())
                    opened = await trio.to_thread.run_sync(_open, offer, table, direct_bytes_max(config.limits))
                    member = LocalMember(channel, notice, held.enter_context(closing(opened)))
                    self._connections.register(connection := stream.fileno(), select.POLLIN)
                    held.callback(self._connections.unregister, connection)
                    self._members.append(member)
                    held.callback(self._members.remove, member)
                    await stream.wait_closed()


async def _receive_notice(stream: TransferStream) -> mmap.mmap:
    file = await stream.receive_file()
    try:
        return map_passed_file(file, NOTICE_BYTES)
    finally:
        os.close(file)


def _open(offer: Offer, table: int, bytes_max: int) -> lmdb.Environment:
    """Open a member's database to read. Blocking. Raises Refused (NotDirect), OSError, lmdb.Error."""
    if (offer.schema, offer.level) != (SCHEMA, LEVEL):
        raise Refused("NotDirect", "the member runs another version of the program")
    if offer.pid == os.getpid():
        raise Refused("NotDirect", "LMDB allows a process to open a database only once")
    # The spare transaction keeps its reader slot. Taking a slot needs a lock, which a paused process could hold
    # forever. Read-ahead makes the lookup of a key that is not cached take several times as long (measured).
    with linked_folder(Path(offer.directory), table) as linked:
        database = lmdb.open(
            str(linked),
            map_size=bytes_max,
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
            raise Refused("NotDirect", f"{offer.directory} is another folder here than for the member")
        undo.pop_all()
    return database
