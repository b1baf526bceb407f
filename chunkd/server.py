"""The RPC service of a chunk daemon: calls the store in threads.

Reads and writes have separate threads, so writers that wait for an fsync never block readers. At most
`limits.transfers_max` transfers run at once; the next is refused. A put is split into pieces: one is hashed and written
in a thread while the next is received, unless the client shares its memory. A cancelled request leaves no file behind.

Other chunk daemons may only read chunks here, to copy them: the stolen keys of one daemon must not suffice to delete
the data of all.
"""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import msgspec
import trio

from chunkd.protocol import messages
from chunkd.protocol.chunk_format import PIECE_BYTES, cover
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import Method
from chunkd.protocol.pieces import piece_buffer
from chunkd.store.layout import SPACE_MAX
from chunkd.store.reader import OpenChunk
from chunkd.store.scrub import IDLE_S, Scrub
from chunkd.store.seen_revisions import Name
from chunkd.store.short_chunks import ShortChunks
from chunkd.store.store import Store
from chunkd.store.writer import ChunkWriter
from cluster.config import Address, ChunkdConfig, Config, address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.log import get_logger
from cluster.rpc.roles import ChunkDaemons
from cluster.rpc.server import Request, Service, TransferStream, serve
from cluster.rpc.shared_memory import map_passed_file
from cluster.rpc.tracing import open_exporter, traced

READ_THREADS = 8
"""Chosen: enough to keep a disk's queue busy."""

WRITE_THREADS = 24
"""Chosen: most of them wait in fsync, which the file system groups."""

WATCH_S = 1.0
"""Interval of the check that the disk is still mounted."""

UPKEEP_S = 60.0
"""Interval of emptying the trash."""

DRAIN_SHARE = 0.3
"""Share of the time after which the supervisor kills the process."""

QUARANTINED_SHOWN_MAX = 1000

_log = get_logger("chunkd")
_encode = msgspec.msgpack.Encoder().encode


class DiskGone(Exception):
    """The folder is no longer a disk. The next start logs what to do."""


class ChunkServer:
    """Serves one store."""

    def __init__(self, store: Store, node: ChunkdConfig, config: Config, me: NodeIdentity) -> None:
        self._store = store
        self._node = node
        self._config = config
        self._me = me
        self._limits = config.limits
        self._reads = trio.CapacityLimiter(READ_THREADS)
        self._writes = trio.CapacityLimiter(WRITE_THREADS)
        self._transfers = 0
        self._transfer_ended = trio.Event()
        self._draining = False
        self._buffers: list[memoryview] = []
        self._scrub: Scrub | None = None
        self._short = ShortChunks()
        self._sources: dict[str, ChunkClient] = {}

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled; reports its address when ready. Raises DiskGone."""
        listen = address(self._node.listen, self._config.base)
        calls = {
            Method.HAVE: self._have,
            Method.STAT: self._stat,
            Method.RENEW: self._renew,
            Method.DELETE: self._delete,
            Method.LIST: self._list,
            Method.COPY_FROM: self._copy_from,
            Method.REPORT: self._report,
            Method.STATUS: self._status,
            Method.PRESENT: self._present,
            Method.FILES: self._files,
            Method.SET_CAPACITY: self._set_capacity,
            Method.NOTE_SHORT: self._note_short,
            Method.NEXT_SHORT: self._next_short,
        }
        service = traced(
            Service(
                "chunkd",
                handlers={method: self._not_for_daemons(call) for method, call in calls.items()},
                transfers={Method.PUT: self._not_for_daemons(self._put), Method.GET: self._get},
            ),
            open_exporter("chunkd", self._me.name),
        )
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._upkeep)
                nursery.start_soon(self._scrub_forever)
                nursery.start_soon(self._watch_disk)
                await serve(service, listen, self._me, self._limits, self._config.timings, task_status=task_status)
        finally:
            for source in self._sources.values():
                source.close()

    def _not_for_daemons[*A, T](
        self, call: Callable[[Request, *A], Awaitable[T]]
    ) -> Callable[[Request, *A], Awaitable[T]]:
        """A handler that refuses other chunk daemons: Refused (NotAClient)."""
        daemons = ChunkDaemons(self._config)

        async def handle(request: Request, *rest: *A) -> T:
            if request.peer in daemons:
                raise Refused("NotAClient", f"{request.peer.name} is a chunk daemon and may only read chunks here")
            return await call(request, *rest)

        return handle

    async def drain(self) -> None:
        """Refuse new transfers and wait a limited time for running ones."""
        self._draining = True
        with trio.move_on_after(self._config.timings.shutdown_s * DRAIN_SHARE):
            while self._transfers:
                await self._transfer_ended.wait()

    # ---- transfers

    async def _put(self, request: Request, stream: TransferStream) -> None:
        body = _decode(request, messages.PutRequest)
        self._check_disk(body.disk_id)
        name = _name(request, body.chunk_id)
        with self._transfer():
            if body.length <= messages.EAGER_BYTES_MAX:
                await self._put_small(stream, name, body)
                return
            writer = await self._write(self._store.begin, name, body.length, body.hashes, body.seen)
            if writer is None:
                await stream.send_response(_encode(messages.PutResponse(needed=False)))
                return
            writer.cached = body.cached
            try:
                # if all threads are busy, the chunk's memory would be held until one is free
                as_file = body.as_file and stream.passes_files and self._writes.available_tokens > 0
                await stream.send_response(_encode(messages.PutResponse(needed=True, as_file=as_file)))
                await (self._receive_shared if as_file else self._receive)(stream, writer, body.seen)
            finally:
                await self._discard(writer)
            await stream.send_response(b"")

    async def _put_small(self, stream: TransferStream, name: Name, body: messages.PutRequest) -> None:
        with self._buffer() as buffer:
            piece = buffer[: body.length]
            await stream.receive_raw_into(piece)
            await self._write(self._store.put, name, piece, body.hashes, body.seen)
        await stream.send_response(b"")

    async def _receive(self, stream: TransferStream, writer: ChunkWriter, seen: int) -> None:
        """Receive each piece while the one before is hashed and written; the thread of the last one also finishes."""
        with self._buffer() as first, self._buffer() as second:
            piece = first[: min(PIECE_BYTES, writer.length)]
            left = writer.length - len(piece)
            await stream.receive_raw_into(piece)
            while left:
                other = second if piece.obj is first.obj else first
                coming = other[: min(PIECE_BYTES, left)]
                failures: list[TrilithError] = []
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._write_piece, writer, piece, failures)
                    try:
                        await stream.receive_raw_into(coming)
                    except TrilithError as error:
                        failures.append(error)
                if failures:
                    raise failures[0]
                left -= len(coming)
                piece = coming
            await self._write(self._write_last, writer, piece, seen)

    async def _receive_shared(self, stream: TransferStream, writer: ChunkWriter, seen: int) -> None:
        """Receive the client's memory, and write from it in one thread."""
        file = await stream.receive_file()
        try:
            await self._write(self._write_shared, writer, file, seen)
        finally:
            os.close(file)

    async def _write_piece(self, writer: ChunkWriter, piece: memoryview, failures: list[TrilithError]) -> None:
        try:
            await self._write(writer.write, piece)
        except TrilithError as error:
            failures.append(error)

    def _write_shared(self, writer: ChunkWriter, file: int, seen: int) -> None:
        """Write a chunk from the client's memory."""
        data = memoryview(map_passed_file(file, writer.length))
        step = PIECE_BYTES if writer.cached else writer.length  # each direct write waits for the disk
        for start in range(0, writer.length, step):
            writer.write(data[start : start + step])
        self._store.finish(writer, seen)

    def _write_last(self, writer: ChunkWriter, piece: memoryview, seen: int) -> None:
        writer.write(piece)
        self._store.finish(writer, seen)

    async def _discard(self, writer: ChunkWriter) -> None:
        """Shielded from cancellation: it takes no longer than the removal of one file."""
        if not writer.open:
            self._store.discard(writer)
            return
        with trio.CancelScope(shield=True):
            await self._write(self._store.discard, writer)

    async def _get(self, request: Request, stream: TransferStream) -> None:
        body = _decode(request, messages.GetRequest)
        name = _name(request, body.chunk_id)
        with self._transfer():
            chunk = self._store.open_nowait(name)
            if chunk is None:
                chunk = await self._read(self._store.open_chunk, name)
            try:
                length = chunk.length - body.offset if body.length is None else body.length
                if length < 1 or body.offset + length > chunk.length:
                    raise Refused(
                        "BadRange", f"{length} bytes from {body.offset} are not within a chunk of {chunk.length} bytes"
                    )
                start, stop = cover(body.offset, length, chunk.length)
                hashes = chunk.hashes if body.with_hashes else b""
                as_file = body.as_file and stream.passes_files
                response = _encode(messages.GetResponse(chunk.length, hashes, as_file))
                if as_file:
                    await stream.send_response(response)
                    await stream.send_file(chunk.descriptor)
                else:
                    await self._send(stream, response, chunk, start, stop)
            finally:
                chunk.close()

    async def _send(self, stream: TransferStream, response: bytes, chunk: OpenChunk, start: int, stop: int) -> None:
        """Respond with a range: from the page cache directly, and from the disk in a thread, with read-ahead."""
        read_ahead = False
        with self._buffer() as buffer:
            for offset in range(start, stop, PIECE_BYTES):
                view = buffer[: min(PIECE_BYTES, stop - offset)]
                if not chunk.read_nowait(view, offset):
                    if not stream.responded:
                        await stream.send_response(response)
                    if not read_ahead:
                        chunk.read_ahead(offset, stop - offset)
                        read_ahead = True
                    await self._read(chunk.read_into, view, offset)
                await (stream.send_raw(view) if stream.responded else stream.send_response(response, view))

    # ---- calls

    async def _have(self, request: Request) -> bytes:
        body = _decode(request, messages.HaveRequest)
        self._check_disk(body.disk_id)
        return _results(await self._read(self._store.have, _names(request, body.ids)))

    async def _stat(self, request: Request) -> bytes:
        name = _name(request, _decode(request, messages.ChunkRequest).chunk_id)

        def stat() -> messages.ChunkStat:
            chunk = self._store.open_chunk(name)
            chunk.close()
            return messages.ChunkStat(chunk.length, chunk.hashes)

        return _encode(await self._read(stat))

    async def _renew(self, request: Request) -> bytes:
        body = _decode(request, messages.RenewRequest)
        self._check_disk(body.disk_id)
        return _results(await self._write(self._store.renew, _names(request, body.ids), body.seen))

    async def _delete(self, request: Request) -> bytes:
        body = _decode(request, messages.DeleteRequest)
        self._check_disk(body.disk_id)
        return _results(await self._write(self._store.delete, _names(request, body.ids), body.horizon))

    def _check_disk(self, expected: bytes | None) -> None:
        """Raises Refused (WrongDisk) if the caller expects another disk."""
        if expected is not None and expected != self._store.disk_id:
            raise Refused("WrongDisk", f"{self._node.name} has disk {self._store.disk_id.hex()}, not {expected.hex()}")

    async def _list(self, request: Request) -> bytes:
        body = _decode(request, messages.ListRequest)
        ids, more = await self._read(self._store.page, _space(request), body.after, body.limit)
        return _encode(messages.ChunkPage(tuple(ids), more))

    async def _files(self, request: Request) -> bytes:
        body = _decode(request, messages.FilesRequest)
        self._check_disk(body.disk_id)
        files = await self._read(self._store.files, _names(request, body.ids))
        return _encode(messages.ReplicaFiles(tuple(files)))

    async def _report(self, request: Request) -> bytes:
        name = _name(request, _decode(request, messages.ChunkRequest).chunk_id)
        verdict = await self._write(self._store.report, name)
        if verdict == "missing":
            self._store.note_missing(name)
        if verdict != "good":
            _log.warning(
                "replica_reported", chunk=name[1].hex(), space=name[0], verdict=verdict, peer=request.peer.name
            )
        return _encode(messages.ReportResponse(verdict))

    async def _note_short(self, request: Request) -> bytes:
        body = _decode(request, messages.NoteShortRequest)
        self._short.add(body.ids, dropped=body.dropped)
        return b""

    async def _next_short(self, request: Request) -> bytes:
        return _encode(messages.ChunkPage(*self._short.next_page(_decode(request, messages.NextShortRequest).done)))

    async def _present(self, request: Request) -> bytes:
        body = _decode(request, messages.PresentRequest)
        self._store.seen.set_current_revision(_space(request), body.boot, body.revision)
        return b""

    async def _set_capacity(self, request: Request) -> bytes:
        body = _decode(request, messages.CapacityRequest)
        self._check_disk(body.disk_id)
        try:
            await self._write(self._store.capacity.set, body.bytes_max)
        except OSError as error:
            raise self._store.health.classify_error(error, "storing the capacity") from error
        return b""

    async def _status(self, request: Request) -> bytes:
        _decode(request, messages.StatusRequest)
        state, reason, total, free = await self._read(self._store.state)
        bad = self._store.quarantined()
        return _encode(
            messages.NodeStatus(
                name=self._node.name,
                disk_id=self._store.disk_id,
                boot=self._store.seen.boot,
                state=state,
                reason=reason,
                bytes_total=total,
                bytes_free=free,
                chunks=self._store.count,
                transfers=self._transfers,
                bad=tuple(messages.CorruptReplica(*name) for name in bad[:QUARANTINED_SHOWN_MAX]),
                bad_count=len(bad),
                missing=tuple(messages.CorruptReplica(*name) for name in self._store.missing()),
                nearly_full=await self._read(self._store.is_nearly_full),
                scrubbed_ms=0 if self._scrub is None else self._scrub.done_ms,
                scrub_share=0.0 if self._scrub is None else self._scrub.share,
                bad_bytes=self._store.quarantined_bytes,
                errors=self._store.health.errors,
                short=len(self._short),
                short_dropped=self._short.dropped,
            )
        )

    async def _copy_from(self, request: Request) -> bytes:
        body = _decode(request, messages.CopyRequest)
        self._check_disk(body.disk_id)
        name = _name(request, body.chunk_id)
        source = self._source(body.source, body.address)
        with self._transfer():
            async with source.fetch(
                body.chunk_id, deadline=request.deadline, trace_id=request.trace_id, space=request.space
            ) as found:
                writer = await self._write(self._store.begin, name, found.length, found.hashes, body.seen)
                if writer is None:
                    return b""
                writer.cached = found.length < PIECE_BYTES  # repair must not displace what clients read
                try:
                    async for piece in found.pieces:
                        await self._write(writer.write, piece)
                    await self._write(self._store.finish, writer, body.seen)
                finally:
                    await self._discard(writer)
        return b""

    def _source(self, name: str, where: str) -> ChunkClient:
        """The client of another daemon, at the given address or at the configured one. With TLS it connects only to a
        peer whose certificate has the name. Raises Refused (UnknownNode, BadAddress)."""
        found = ChunkdConfig(name=name, disk_id="", listen=where, directory="") if where else self._config.role(name)
        if not isinstance(found, ChunkdConfig) or name == self._node.name:
            raise Refused("UnknownNode", f"{name} is not another chunk daemon")
        known = self._sources.get(name)
        if known is None or known.address != address(found.dial or found.listen, self._config.base):
            self._sources[name] = ChunkClient(found, self._config, self._me)
            if known is not None:
                known.close()
        return self._sources[name]

    # ---- upkeep

    async def _watch_disk(self) -> None:
        while not await self._read(self._store.is_gone):  # noqa: ASYNC110 - no event reports an unmount
            await trio.sleep(WATCH_S)
        raise DiskGone(f"{self._config.path(self._node.directory)} is no longer a disk")

    async def _upkeep(self) -> None:
        while True:
            try:
                count = await self._write(self._store.empty_trash)
                if count:
                    _log.info("trash_emptied", files=count)
            except Unavailable as error:
                _log.error("trash_not_emptied", reason=error.message)
            await trio.sleep(UPKEEP_S)

    async def _scrub_forever(self) -> None:
        directory = self._config.path(self._node.directory)
        self._scrub = scrub = await self._read(Scrub, self._store, directory, self._config.timings.chunk_scrub_s)
        wait_s = IDLE_S
        while True:
            await trio.sleep(wait_s)
            try:
                wait_s = await self._read(scrub.step)
            except Unavailable as error:
                _log.warning("scrub_interrupted", reason=error.message)
                wait_s = IDLE_S

    @contextmanager
    def _transfer(self) -> Iterator[None]:
        """Count a running transfer. Raises Unavailable (Overloaded, ShuttingDown)."""
        if self._draining:
            raise Unavailable("ShuttingDown", "the daemon is shutting down")
        if self._transfers >= self._limits.transfers_max:
            raise Unavailable(
                "Overloaded",
                f"{self._transfers} transfers are running",
                retry_after_s=1.0,
                limit={"transfers_max": self._limits.transfers_max},
            )
        self._transfers += 1
        try:
            yield
        finally:
            self._transfers -= 1
            if self._draining:
                self._transfer_ended.set()
                self._transfer_ended = trio.Event()

    @contextmanager
    def _buffer(self) -> Iterator[memoryview]:
        """A buffer for one piece, from a pool; there are at most two per transfer."""
        buffer = self._buffers.pop() if self._buffers else piece_buffer()
        try:
            yield buffer
        finally:
            self._buffers.append(buffer)

    async def _read[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> T:
        return await self._in_thread(self._reads, call, *arguments)

    async def _write[*A, T](self, call: Callable[[*A], T], *arguments: *A) -> T:
        return await self._in_thread(self._writes, call, *arguments)

    async def _in_thread[*A, T](self, limiter: trio.CapacityLimiter, call: Callable[[*A], T], *arguments: *A) -> T:
        """A call that has begun is awaited even if cancelled, so that its result (an open file) is never lost."""
        try:
            return await trio.to_thread.run_sync(call, *arguments, limiter=limiter)
        except OSError as error:
            raise Unavailable("DiskError", f"disk error: {error.strerror or error}") from error


def _decode[T](request: Request, kind: type[T]) -> T:
    """Decode a request's body. Raises Refused (BadRequest)."""
    return request.decoded(lambda body: msgspec.msgpack.decode(body, type=kind))


def _space(request: Request) -> int:
    if request.space > SPACE_MAX:
        raise Refused("BadSpace", f"space {request.space} is not one of 0 to {SPACE_MAX}")
    return request.space


def _name(request: Request, chunk_id: bytes) -> Name:
    return _space(request), chunk_id


def _names(request: Request, ids: tuple[bytes, ...]) -> list[Name]:
    space = _space(request)
    return [(space, chunk_id) for chunk_id in ids]


def _results(results: list[bool]) -> bytes:
    return _encode(messages.Results(tuple(results)))
