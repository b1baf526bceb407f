"""Transfers chunks between clients and a daemon's store. The transfers for repair are in `chunkd.background`.

At most `limits.transfers_max` transfers run concurrently, and additional transfers are refused. Gets may always use
half that number, because puts never finish on a frozen file system. A thread hashes and writes the bytes of a put, from
a buffer or from the client's shared memory. Chunks that arrive in one piece are stored in groups (`chunkd.put_groups`).
A cancelled request leaves no temporary file behind.
"""

import mmap
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial

import msgspec
import trio

from chunkd.background import BackgroundTransfers
from chunkd.protocol import messages
from chunkd.protocol.chunk_format import PIECE_BYTES
from chunkd.protocol.pieces import piece_buffer
from chunkd.put_groups import PutGroups
from chunkd.requests import block_aligned_range, check_disk_id, chunk_name, decode_request
from chunkd.store.reader import FileChunk, OpenChunk
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.store.writer import ChunkWriter, UnverifiedChunk
from chunkd.threads import ClientThreads, StoreThreads
from cluster.config import ChunkdConfig, Config
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from cluster.memory import memory_budget
from cluster.rpc.client import FILE_NOT_TAKEN
from cluster.rpc.server import Reply, Request, TransferStream
from cluster.rpc.shared_memory import map_passed_file
from cluster.tasks import move_on_after_unfrozen_time

DRAIN_SHARE = 0.3
"""The share of `timings.shutdown_s` for which a shutdown waits for running transfers. After `shutdown_s` the supervisor
kills the process."""

LOAD_WAIT_S = 0.1
"""How long a get waits for its range to be in the page cache before it passes the file. It is far below
`timings.slow_replica_s`, so that the wait does not make a disk count as slow."""

_MADV_HUGEPAGE = 14  # from linux/mman.h; a Python built for old systems may lack the constant

_encode = msgspec.msgpack.Encoder().encode


class Transfers:
    """Handles the clients' puts and gets for one store. `count` is the number of running transfers."""

    def __init__(
        self, store: Store, node: ChunkdConfig, config: Config, threads: StoreThreads, background: BackgroundTransfers
    ) -> None:
        self.count = 0
        self._gets = 0
        self._store = store
        self._node = node
        self._config = config
        self._limits = config.limits
        self._threads = ClientThreads(threads)
        self._all_threads = threads
        self._small = PutGroups(store, threads)
        # Large puts have their own groups, so that a small put never waits for a large put.
        self._large = PutGroups(store, threads)
        self._background = background
        self._transfer_ended = trio.Event()
        self._draining = False
        self._large_bytes = memory_budget.count_fitting_in_budget(16 * MIB, messages.PUT_PIECE_BYTES // MIB) * MIB
        self._large_left = memory_budget.count_fitting_in_budget(4 * self._large_bytes, 2 * self._limits.transfers_max)
        self._buffers: list[memoryview] = []
        # Limit the mapped shared memory: a stalled disk keeps it mapped even after the client has given up and
        # allocated a replacement.
        self._mappable_bytes = memory_budget.bytes_for_budget_share(
            1 / 2, self._limits.transfers_max * CHUNK_BYTES, CHUNK_BYTES
        )

    async def drain(self) -> None:
        """Refuse new transfers, and wait a limited time for the running transfers to finish."""
        with move_on_after_unfrozen_time(self._config.timings.shutdown_s * DRAIN_SHARE):
            await self.wait_all_finished()

    async def wait_all_finished(self) -> None:
        """Refuse new transfers, and wait for all running transfers to finish."""
        self._draining = True
        while self.count:
            await self._transfer_ended.wait()

    async def put(self, request: Request, stream: TransferStream) -> None:
        """Handle PUT: receive a chunk over a transfer stream, and store it."""
        body = decode_request(request, messages.PutRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        if body.background:
            await self._background.put(request, stream, body)
            return
        name = chunk_name(request, body.chunk_id)
        with self._counting_transfer():
            if body.length <= messages.EAGER_BYTES_MAX:
                await self._put_in_one_piece(stream, name, body, request.peer.name)
                await stream.send_response(b"")
                return
            if body.is_sent and self._large_left and body.length <= self._large_bytes:
                await self._put_in_one_piece(stream, name, body, request.peer.name)
                await stream.send_response(_encode(messages.PutResponse(needed=False)))
                return
            writer = await self._threads.write(self._store.begin_put, name, body.length, body.hashes, body.seen)
            if writer is None:
                await stream.send_response(_encode(messages.PutResponse(needed=False)))
                return
            writer.cached = body.cached
            try:
                await stream.send_response(_encode(messages.PutResponse(needed=True)))
                await self._receive_chunk(stream, writer, body.seen)
            finally:
                await self._discard(writer)
            await stream.send_response(b"")

    def put_small_nowait(self, request: Request, reply: Reply) -> None:
        """Handle PUT_SMALL by adding the chunk to a group of puts. Raises WouldBlock if no thread is free."""
        name, body = self._decode_small_put(request)
        self._check_transfer_admission()
        on_end = partial(self._finish_put_and_reply, reply, 0, name)
        self._small.put_nowait(
            UnverifiedChunk(name, body.data, body.hashes), body.seen, request.peer.name, body.uploads, on_end
        )
        self.count += 1

    def put_shared_nowait(self, request: Request, reply: Reply) -> None:
        """Handle PUT_SHARED: store a chunk from the client's shared memory.

        If the put would have to wait, raises Unavailable (FileNotTaken) instead of holding on to that memory.
        """
        body = decode_request(request, messages.SharedPutRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        name, size = chunk_name(request, body.chunk_id), body.length
        self._check_transfer_admission()
        if not 0 < size <= CHUNK_BYTES or (body.data and size % BLOCK_BYTES):
            raise Refused(
                "BadMemory",
                f"invalid shared memory size of {size} bytes: it must be a valid chunk size, "
                "and a multiple of the block size if more data follows",
            )
        if request.file is None or size > self._mappable_bytes or not self._threads.has_free_write_thread:
            raise Unavailable(
                FILE_NOT_TAKEN, "the daemon cannot accept a chunk in shared memory now; send the bytes instead"
            )
        data = memoryview(map_passed_file(request.file, size, body.offset))
        chunk, on_end = (
            UnverifiedChunk(name, data, body.hashes, body.cached, body.data, body.fingerprints, body.seed),
            partial(self._finish_put_and_reply, reply, size, None),
        )
        self._large.put_nowait(chunk, body.seen, request.peer.name, body.uploads, on_end)
        self._mappable_bytes -= size
        self.count += 1

    def _finish_put_and_reply(
        self, reply: Reply, mapped_bytes: int, to_locate: ChunkName | None, error: TrilithError | None
    ) -> None:
        self._mappable_bytes += mapped_bytes
        self._record_transfer_finished()
        if error is None:
            place = None if to_locate is None else self._store.packs.location_of(to_locate)
            reply.ok(b"" if place is None else _encode(place))
        else:
            reply.error(error)

    async def put_small(self, request: Request) -> bytes:
        """Handle PUT_SMALL as a single write, outside a group of puts."""
        name, body = self._decode_small_put(request)
        with self._counting_transfer():
            await self._threads.write(self._store.put, name, body.data, body.hashes, body.seen)
        return b""

    def _decode_small_put(self, request: Request) -> tuple[ChunkName, messages.SmallPutRequest]:
        body = decode_request(request, messages.SmallPutRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        _check_call_size(len(body.data))
        return chunk_name(request, body.chunk_id), body

    async def _put_in_one_piece(
        self, stream: TransferStream, name: ChunkName, body: messages.PutRequest, peer: str
    ) -> None:
        """Receive a chunk that fits into one buffer, and store it in one thread call."""
        cached = body.cached or body.length <= messages.EAGER_BYTES_MAX
        with self._borrow_buffer(is_direct=not cached) as buffer:
            piece = buffer[: body.length]
            await stream.receive_raw_into(piece)
            try:
                await self._large.put(UnverifiedChunk(name, piece, body.hashes, cached), body.seen, peer, body.uploads)
            except trio.WouldBlock:
                await self._threads.write(self._store.put, name, piece, body.hashes, body.seen, cached)

    async def _receive_chunk(self, stream: TransferStream, writer: ChunkWriter, seen: int) -> None:
        """Receive a chunk piece by piece, and hash and write each piece in a thread. The kernel keeps receiving during
        the writes."""
        with self._borrow_buffer(is_direct=not writer.cached) as buffer:
            left = writer.length
            while left > len(buffer):
                await stream.receive_raw_into(buffer)
                await self._threads.write(writer.write, buffer)
                left -= len(buffer)
            await stream.receive_raw_into(buffer[:left])
            await self._threads.write(self._write_last_piece, writer, buffer[:left], seen)

    def _write_last_piece(self, writer: ChunkWriter, piece: memoryview, seen: int) -> None:
        writer.write(piece)
        self._store.finish_put(writer, seen)

    async def _discard(self, writer: ChunkWriter) -> None:
        """Clean up after a put. This is shielded from cancellation, since it takes no longer than removing one file."""
        if not writer.open:
            self._store.discard_writer(writer)
            return
        with trio.CancelScope(shield=True):
            await self._threads.write(self._store.discard_writer, writer)

    async def get(self, request: Request, stream: TransferStream) -> None:
        """Handle GET: send a range of a chunk, or pass its open file to a local reader."""
        body = decode_request(request, messages.GetRequest)
        if body.background:
            await self._background.get(request, stream, body)
            return
        with self._counting_transfer(is_get=True), closing(await self._open_chunk(request, body)) as chunk:
            start, stop = block_aligned_range(body, chunk.length)
            hashes = chunk.hashes if body.with_hashes else b""
            if not (isinstance(chunk, FileChunk) and body.as_file and stream.passes_files):
                await self._send_range(stream, _encode(messages.GetResponse(chunk.length, hashes)), chunk, start, stop)
                return
            # A local reader asks for the file after it has missed the page cache. Sending the bytes would copy them two
            # more times. On a hard drive that is still faster, because the reader need not wait for the entire range.
            if self._store.cached_folder and not self._store.is_on_hard_drive:
                await self._threads.read(chunk.load_into_cache, start, stop, LOAD_WAIT_S)
            await stream.send_response(_encode(messages.GetResponse(chunk.length, hashes, as_file=True)))
            await stream.send_file(chunk.descriptor)

    def get_small_nowait(self, request: Request, reply: Reply) -> None:
        """Handle GET_SMALL without blocking if the chunk is packed and in the page cache. Raises WouldBlock for any
        other chunk."""
        body = decode_request(request, messages.GetRequest)
        self._check_transfer_admission(is_get=True)
        chunk = self._store.packs.open_nowait(chunk_name(request, body.chunk_id))
        if chunk is None:
            raise trio.WouldBlock
        start, stop = block_aligned_range(body, chunk.length)
        hashes = chunk.hashes if body.with_hashes else b""
        reply.ok(_encode(messages.SmallGetResponse(chunk.length, hashes, chunk.data[start:stop], chunk.location)))

    async def get_small(self, request: Request) -> bytes:
        """Handle GET_SMALL for any chunk, reading in a thread if necessary."""
        body = decode_request(request, messages.GetRequest)
        with (
            self._counting_transfer(is_get=True),
            closing(await self._open_chunk(request, body)) as chunk,
            self._borrow_buffer() as buffer,
        ):
            start, stop = block_aligned_range(body, chunk.length)
            _check_call_size(stop - start)
            view = buffer[: stop - start]
            if not chunk.read_nowait(view, start):
                await self._threads.read(chunk.read_into, view, start)
            return _encode(messages.SmallGetResponse(chunk.length, chunk.hashes if body.with_hashes else b"", view))

    async def _open_chunk(self, request: Request, body: messages.GetRequest) -> OpenChunk:
        name = chunk_name(request, body.chunk_id)
        if (chunk := self._store.open_nowait(name)) is not None:
            return chunk
        return await self._threads.read(self._store.open_chunk, name)

    async def _send_range(
        self, stream: TransferStream, response: bytes, chunk: OpenChunk, start: int, stop: int
    ) -> None:
        """Send a range of a chunk. Cached bytes are read directly, and other bytes in a thread, with read-ahead."""
        read_ahead = False
        with self._borrow_buffer() as buffer:
            step = min(PIECE_BYTES, len(buffer))
            for offset in range(start, stop, step):
                view = buffer[: min(step, stop - offset)]
                if not chunk.read_nowait(view, offset):
                    if not stream.responded:
                        await stream.send_response(response)
                    if not read_ahead:
                        await self._threads.read(chunk.read_ahead, offset, stop - offset)
                        read_ahead = True
                    await self._threads.read(chunk.read_into, view, offset)
                await (stream.send_raw(view) if stream.responded else stream.send_response(response, view))

    @contextmanager
    def _counting_transfer(self, *, is_get: bool = False) -> Iterator[None]:
        """Count a transfer as running for the duration of the `with` block. Raises Unavailable (Overloaded,
        ShuttingDown) if it cannot be admitted."""
        self._check_transfer_admission(is_get=is_get)
        self.count += 1
        self._gets += is_get
        try:
            yield
        finally:
            self._gets -= is_get
            self._record_transfer_finished()

    def _check_transfer_admission(self, *, is_get: bool = False) -> None:
        if self._draining:
            raise Unavailable("ShuttingDown", "the daemon is shutting down")
        if not is_get and self._all_threads.write_stall_duration_s > self._config.timings.transfer_idle_s / 2:
            # Refuse the put: while waiting, it would occupy one of the connections that its API process needs for gets.
            raise Unavailable("Overloaded", "the disk is stalled: its writes are not completing", retry_after_s=1.0)
        if self.count >= self._limits.transfers_max and not (is_get and self._gets < self._limits.transfers_max // 2):
            raise Unavailable(
                "Overloaded",
                f"the chunk daemon is overloaded: {self.count} transfers are running",
                retry_after_s=1.0,
                limit={"transfers_max": self._limits.transfers_max},
            )

    def _record_transfer_finished(self) -> None:
        self.count -= 1
        if self._draining:
            self._transfer_ended.set()
            self._transfer_ended = trio.Event()

    @contextmanager
    def _borrow_buffer(self, *, is_direct: bool = False) -> Iterator[memoryview]:
        """Yield a buffer for a transfer: a large buffer from the pool, or a small one if the memory budget allows no
        more large ones.

        If `is_direct`, the buffer uses huge pages. A direct write from huge pages takes half the time, because it has
        fewer segments (measured).
        """
        if not self._large_left:
            yield piece_buffer(max(messages.EAGER_BYTES_MAX, messages.CALL_BYTES_MAX))
            return
        buffer = self._buffers.pop() if self._buffers else piece_buffer(self._large_bytes)
        if is_direct and isinstance(buffer.obj, mmap.mmap):
            with suppress(OSError):  # fails on a kernel without huge pages
                buffer.obj.madvise(_MADV_HUGEPAGE)
        self._large_left -= 1
        try:
            yield buffer
        finally:
            self._large_left += 1
            self._buffers.append(buffer)


def _check_call_size(size: int) -> None:
    if size > messages.CALL_BYTES_MAX:
        raise Refused("BadRequest", f"a call may carry at most {messages.CALL_BYTES_MAX} bytes of a chunk, not {size}")
