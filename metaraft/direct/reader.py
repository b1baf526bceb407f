"""Finds an object in the leader's database without a message, if a majority of the members is on this host.

Rules:
* Each member passes its notice (`metaraft.direct.notices`) over a Unix socket that then stays open. A notice counts
  only if that connection is still open after the notice was read. Otherwise a successor of the member's process may
  have voted since.
* In any doubt the reader falls back to an RPC: if no leader is confirmed, if a write to the key is not in the leader's
  database yet, if the member runs another program version, and after any error. So a corrupt row is always handled by
  the member.
"""

import mmap
import os
import select
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from math import inf
from pathlib import Path
from typing import NamedTuple

import lmdb
import msgspec
import trio

from cluster.config import Address, Config, UnixAddress
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.identity import NodeIdentity
from cluster.log import get_logger
from cluster.rpc.server import Channel, TransferPool, TransferStream
from cluster.rpc.shared_memory import map_passed_file
from metaraft.direct.notices import NOTICE_BYTES, Offer, confirmed_leader, decode_notice
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.messages import SERVICE, Method, encode
from metaraft.protocol.queries.objects import GetObject
from metaraft.query.objects import get_object
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR, LmdbReader
from metaraft.rows.lookups import access_news
from metaraft.rows.schema import LEVEL, SCHEMA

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


class _Member(NamedTuple):
    notice: mmap.mmap
    database: lmdb.Environment


class DirectReader:
    """`metaraft.protocol.client.Direct` for one process."""

    def __init__(self, config: Config, me: NodeIdentity, clock: Callable[[], float] = time.monotonic) -> None:
        self._config = config
        self._me = me
        self._clock = clock
        self._age_s_max = HEARTBEATS_MAX * config.timings.heartbeat_s
        self._paused_until = -inf
        self._members: list[_Member] = []
        self._connections = select.poll()

    def get_object(self, query: GetObject, space: int, known: int = 0) -> tuple[bytes, int, Subjects] | None:
        """The encoded result, the access revision and what has changed after the revision `known`, read linearizably;
        or None if the leader must be asked."""
        members, now = self._members, self._clock()
        if not members or now < self._paused_until:
            return None
        notices = [decode_notice(member.notice[:]) for member in members]
        leader = confirmed_leader(notices, query.key, now - self._age_s_max)
        if leader is None or self._connections.poll(0):
            return None
        try:
            with members[leader].database.begin() as transaction:
                rows = LmdbReader(transaction)
                found = encode(get_object(rows, space, query, 0)), *access_news(rows, known)
        except (lmdb.Error, Corrupt, AssertionError, *UNDECODABLE):
            return None
        if (ended := self._clock()) > now + SLOW_S:
            self._paused_until = ended + SLOW_PAUSE_S
        return found

    async def follow(self, channel: Channel) -> None:
        """Use the member behind a channel for direct reads whenever that member is on this host, until cancelled."""
        while self._config.limits.direct_read_bytes_max:
            await channel.wait_connected()
            pause_s = RETRY_S
            if isinstance(channel.dial, UnixAddress):
                try:
                    await self._use(channel.dial, channel.peer)
                    pause_s = self._config.timings.heartbeat_s
                except (TrilithError, OSError, lmdb.Error, *UNDECODABLE) as error:
                    _log.debug("no_direct_reads", member=channel.peer, reason=str(error))
            await trio.sleep(pause_s)

    async def _use(self, dial: Address, name: str) -> None:
        """Use one member for direct reads, and return when its process has ended."""
        config = self._config
        with closing(TransferPool(dial, name, SERVICE, self._me, config.limits, config.timings)) as pool:
            async with pool.open() as stream:
                await stream.send_request(Method.DIRECT, b"", remaining_s=inf)
                offer = _decode_offer(await stream.receive_response())
                with ExitStack() as held:
                    notice = held.enter_context(await _receive_notice(stream))
                    opened = await trio.to_thread.run_sync(_open, offer, config.limits.direct_read_bytes_max)
                    member = _Member(notice, held.enter_context(closing(opened)))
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


def _open(offer: Offer, bytes_max: int) -> lmdb.Environment:
    """Open a member's database to read. Blocking. Raises Refused (NotDirect), OSError, lmdb.Error."""
    if (offer.schema, offer.level) != (SCHEMA, LEVEL):
        raise Refused("NotDirect", "the member runs another version of the program")
    if offer.pid == os.getpid():
        raise Refused("NotDirect", "LMDB allows a process to open a database only once")
    # The spare transaction keeps its reader slot. Taking a slot needs a lock, which a paused process could hold
    # forever.
    database = lmdb.open(
        offer.directory, map_size=bytes_max, readonly=True, create=False, max_spare_txns=1, lib_version=LMDB_MAJOR
    )
    with ExitStack() as undo:
        undo.callback(database.close)
        found = Path(offer.directory, DATA_FILE).stat()
        if (found.st_dev, found.st_ino) != offer.file:
            raise Refused("NotDirect", f"{offer.directory} is another folder here than for the member")
        undo.pop_all()
    return database
