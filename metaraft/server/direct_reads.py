"""A member's side of direct reads (`metaraft.direct`), in which an API process reads the member's database itself.

The member publishes a **notice** with its Raft state in shared memory, and serves the RPC methods that need no Raft
step. It does not offer its database for direct reads:
* before it has had a leader, because the database may belong to a fork (`metaraft.server.peer_histories`);
* while the database is larger than `limits.direct_read_bytes_max`;
* on a network or FUSE file system, because a reader would hang with that file system's server, and so would all the
  reader's other requests;
* for `DIRECT_READS_SUSPENDED_S` after a reader has died during a read. A corrupt page can cause that. The next read of
  that page must then happen in this member, which can handle the crash (`metaraft.server.crash_marker`).
"""

import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf
from pathlib import Path
from typing import Annotated

import msgspec
import trio

from cluster.errors import Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL
from cluster.limits import Limits
from cluster.log import get_logger
from cluster.rpc.server import Reply, Request, TransferStream
from cluster.rpc.shared_memory import SharedMemory, memory_barrier
from metaraft.direct.notices import NOTICE_BYTES, QUERIES_MAX, Answer, DirectReadOffer, FindResponse, NoticeEncoder
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.messages import QUERY_BYTES_MAX, encode
from metaraft.raft.core import CoreStatus
from metaraft.rows.cold_pages import MayBlock
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.schema import SCHEMA
from metaraft.server.reads import SERVE_TIME_SLICE_S
from metaraft.server.ready_loop import ReadyLoop
from metaraft.storage.database import Store
from metaraft.storage.filesystem import is_network_or_fuse

DIRECT_READS_SUSPENDED_S = 600.0
"""How long direct reads (an API process reading the member's database itself) stay off after a reader has died during a
read. This is far longer than clients retry."""

CATCH_UP_TIMEOUT_S = 0.25
"""How long a read waits for a lagging local database to catch up, before the read is sent to the leader."""

_log = get_logger("direct")
_decode_index = msgspec.msgpack.Decoder(Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]).decode
_decode_read_at = msgspec.msgpack.Decoder(tuple[int, Annotated[bytes, msgspec.Meta(max_length=QUERY_BYTES_MAX)]]).decode
_decode_queries = msgspec.msgpack.Decoder(
    Annotated[list[Annotated[bytes, msgspec.Meta(max_length=QUERY_BYTES_MAX)]], msgspec.Meta(max_length=QUERIES_MAX)]
).decode


class DirectReads:
    """Lets API processes on this host read the member's database directly, and publishes the Raft state that they
    need."""

    def __init__(
        self, store: Store, directory: Path, slot: int, incarnation: str, limits: Limits, callers: PeerAuthorizer
    ) -> None:
        self._store = store
        self._directory = directory
        self._has_server = is_network_or_fuse(directory)
        self._readers: list[TransferStream] = []
        self._offering = trio.Lock()
        self._writer = NoticeEncoder(slot, incarnation)
        self._callers = callers
        self._bytes_max = limits.direct_read_bytes_max
        self._answer_bytes_max = limits.frame_bytes_max // 2
        self._suspended_until = -inf
        self._had_leader = False
        self._notice: SharedMemory | None = None
        with suppress(OSError):  # a sandbox may forbid shared memory, and an old C library may lack it
            self._notice = SharedMemory(NOTICE_BYTES)

    def publish_raft_state(self, status: CoreStatus, applied: int, unapplied_keys: int, stalled_s: float) -> None:
        """Write the member's current Raft state to shared memory (the "notice"), where direct readers on this host see
        it.

        Call this before any Raft message is sent, and whenever more entries have been applied.
        """
        self._had_leader = self._had_leader or status.leader is not None
        if self._notice is None:
            return
        now, pages = time.monotonic(), self._store.pages
        offered = self._had_leader and now >= self._suspended_until and self._store.used_bytes <= self._bytes_max
        memory_barrier()  # whoever sees the notice also sees the database at `applied`
        self._notice[:] = self._writer.encode(
            status,
            applied,
            unapplied_keys,
            now,
            offered=offered,
            is_large=pages.is_large,
            may_stall=pages.may_stall,
            stalled_s=stalled_s,
        )
        memory_barrier()  # whoever sees the effect of a later message also sees the notice

    def send_raft_state(self, ready_loop: ReadyLoop, request: Request, reply: Reply) -> None:
        """Respond with this member's Raft state, which lets the caller check that the database on its own host is
        current.

        Raises Refused if the caller is a chunk daemon (NotAClient) or the request is malformed (BadRequest).
        """
        self._callers.require_client(request)
        reply.ok(self._encode_raft_state(ready_loop, request.decode_body(_decode_index)))

    def answer_queries_with_raft_state(self, ready_loop: ReadyLoop, request: Request, reply: Reply) -> None:
        """Respond with this member's Raft state and, if it is the leader, with the results of the queries that finish
        quickly.

        The caller resends unanswered queries as a READ, which also handles uncached pages, errors and a fence. Raises
        Refused if the caller is a chunk daemon (NotAClient) or the request is malformed (BadRequest).
        """
        self._callers.require_client(request)
        queries = request.decode_body(_decode_queries)
        notice = self._encode_raft_state(ready_loop, ready_loop.applier.readable)
        answers: list[Answer] = []
        bytes_left, stop = self._answer_bytes_max, time.perf_counter() + SERVE_TIME_SLICE_S
        with suppress(TrilithError, OSError, MayBlock):
            for query in queries if ready_loop.is_leader else ():
                found = self._store.run_query_nowait(query)
                if found.is_fenced or (bytes_left := bytes_left - len(found.encoded)) < 0:
                    break
                answers.append((found.encoded, found.access_revision, found.access_changes))
                if time.perf_counter() > stop:
                    break
        reply.ok(encode(FindResponse(notice, answers)))

    async def read_if_index_applied(self, request: Request) -> bytes:
        """Answer a query if this database has applied the requested index, otherwise return empty bytes.

        See `metaraft.protocol.shared_reads`. Raises the same errors as `answer_queries_with_raft_state`.
        """
        self._callers.require_client(request)
        index, query = request.decode_body(_decode_read_at)
        with suppress(TrilithError, OSError):
            if self._had_leader and self._store.readable >= index:
                return (await self._store.read(self._store.run_query_with_reader, query)).encoded
        return b""

    async def read_after_catch_up(
        self, ready_loop: ReadyLoop, request_commit_index: Callable[[], None], request: Request
    ) -> bytes:
        """Apply the entries up to the requested index without delay, and then answer the query, if there is one.

        `request_commit_index` requests the commit index from the leader. Raises Unavailable (NotDirect) if the member
        does not catch up in time, and the same errors as `answer_queries_with_raft_state`.
        """
        self._callers.require_client(request)
        index, query = request.decode_body(_decode_read_at)
        if ready_loop.status.commit < index:
            request_commit_index()
        with trio.move_on_after(CATCH_UP_TIMEOUT_S):
            await ready_loop.applier.wait_until_index_applied(index)
        with suppress(TrilithError, OSError):
            if self._had_leader and ready_loop.applier.readable >= index:
                if not query:
                    return b""
                found = await self._store.read(self._store.run_query_with_reader, query)
                if not found.is_fenced:  # only the response to a READ can report a fence
                    return encode(found[:3])
        raise Unavailable("NotDirect", f"this member cannot serve a read at log index {index} right now")

    def _encode_raft_state(self, ready_loop: ReadyLoop, applied: int) -> bytes:
        keys = ready_loop.unapplied.keys_changed_after_index(applied)
        return self._writer.encode(ready_loop.published_status, applied, keys, inf, offered=True)

    async def serve_direct_reader(self, request: Request, stream: TransferStream) -> None:
        """Send a direct reader the database's location and the shared memory with this member's Raft state, and keep
        the connection open until either side exits.

        Raises Refused if the caller is a chunk daemon (NotAClient) or direct reads are not possible here (NotDirect).
        """
        self._callers.require_client(request)
        async with self._offering:
            self._readers.append(stream)
        try:
            table, checksums = self._store.lock_table, self._store.page_checksums
            if not self._notice or table is None or checksums is None or self._has_server or not stream.passes_files:
                raise Refused("NotDirect", "direct reads need shared memory, a local file system and a Unix socket")
            found = (self._directory / DATA_FILE).stat()
            offer = DirectReadOffer(
                os.getpid(), SCHEMA, LEVEL, str(self._directory.absolute()), (found.st_dev, found.st_ino)
            )
            await stream.send_response(encode(offer))
            await stream.send_file(self._notice.file)
            await stream.send_file(table)
            await stream.send_file(checksums)
            await stream.wait_closed()
        finally:
            self._readers.remove(stream)

    @asynccontextmanager
    async def readers_disconnected(self) -> AsyncIterator[None]:
        """Disconnect all direct readers, and keep them out until the context exits, so that the database file can be
        replaced."""
        async with self._offering:
            for stream in self._readers:
                stream.close()
            yield

    def release_dead_readers(self) -> None:
        """Release the read transactions of reader processes that have died, and suspend direct reads if there were any.

        Until such a transaction is released, the database cannot reuse any page.
        """
        if self._store.release_dead_readers():
            self._suspended_until = time.monotonic() + DIRECT_READS_SUSPENDED_S
            _log.warning(
                "direct_reads_suspended",
                reason="a process died while it was reading the database",
                seconds=DIRECT_READS_SUSPENDED_S,
            )
