"""The client of one chunk daemon. Its reads return only verified bytes.

A hash list is verified against the chunk's id, and each block against the hash list. Verified lists are cached, so the
next read of the chunk transfers only its blocks. Chunks are content-addressed, so every call is idempotent, and an
unknown outcome is raised as Unavailable.

The fastest way to move a chunk depends on its size and on where its daemon runs. A **call** is one message on a shared
connection, and a **transfer** has a connection to itself. Every way verifies every block. Add a new way only if you
remove one. A chunk is sent:

* in a call with its bytes, up to 256 KiB;
* in a call that passes shared memory, if it is larger and its daemon is on this host;
* in a transfer that does not wait for a reply: up to 256 KiB in the background, and up to 3 MiB to another host;
* otherwise in a transfer that first checks whether the daemon needs the bytes.

A range is fetched:

* from the page cache without the daemon, if it is cached on this host (`chunkd.protocol.cached_files`);
* in a call that returns the bytes, up to 256 KiB;
* in a transfer that passes the daemon's open file, if it is larger and on this host;
* otherwise, and for repair, in a transfer that streams the bytes.

A trio task or a timer costs more than the call for a small chunk. So calls normally use callbacks, and the daemon
answers from its read loop if the chunk is in a cached pack. Both sides fall back to tasks after a fault.
"""

from collections.abc import AsyncGenerator, Buffer, Callable, Generator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext
from functools import partial

import msgspec
import trio
from outcome import Error, Outcome

from chunkd.protocol import messages
from chunkd.protocol.budget_timeout import BEGIN_SHARE, partial_deadline
from chunkd.protocol.cached_files import CachedFiles
from chunkd.protocol.chunk_format import (
    PIECE_BYTES,
    chunk_mismatch_reason,
    covering_block_range,
    first_corrupt_block,
    truncate_to_blocks,
)
from chunkd.protocol.fingerprints import SEED
from chunkd.protocol.hash_lists import HashListCache
from chunkd.protocol.host_ceiling import Direction, host_bandwidth_limiter
from chunkd.protocol.messages import ChunkStat, Method, NodeStatus, ReplicaFile, Verdict, WorkerReport
from chunkd.protocol.pieces import (
    ChunkSource,
    PassedFileSource,
    ResponseSource,
    StreamSource,
    VerifiedPieces,
    as_retryable_error,
    corrupt_block_error,
    idempotent_call,
    piece_buffer,
)
from cluster.config import ChunkdConfig, Config, UnixAddress, parse_address
from cluster.disk import SUPPORTS_CACHE_ONLY_READS
from cluster.errors import (
    UNDECODABLE,
    Corrupt,
    OutcomeUnknown,
    TrilithError,
    Unavailable,
    WireError,
    error_from_wire,
)
from cluster.fairness import current_caller
from cluster.identity import NodeIdentity
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, KIB
from cluster.memory import memory_budget
from cluster.rpc.client import FILE_NOT_TAKEN, Call
from cluster.rpc.server import Channel, TransferPool, TransferStream
from cluster.rpc.transfer import OnBytes

__all__ = ["ChunkClient", "ChunkStat", "ChunkToPut", "NodeStatus", "Verdict", "VerifiedPieces"]

AS_FILE_BYTES_MIN = 256 * KIB
"""A read must be longer than this to request the daemon's open file instead of the bytes. For shorter ranges, passing
the file descriptor costs more than sending the bytes (measured)."""

type Bools = list[bool]

type VerifiedChunk = tuple[memoryview, bytes]
"""The verified bytes and the hash list of a chunk."""

_encode = msgspec.msgpack.Encoder().encode


class ChunkToPut(msgspec.Struct, frozen=True):
    """A replica or a fragment to store, with the fields that `ChunkClient.put` describes."""

    chunk_id: bytes
    hashes: bytes
    data: memoryview
    tail: bytes = b""
    file: int | None = None
    file_offset: int = 0
    cached: bool = True
    fingerprints: bytes = b""


class ChunkClient:
    """The client of one chunk daemon. `run` maintains the connection for calls; transfers open their own as needed.

    `connections` counts how often the call connection was established. When it changes, earlier results may be stale.

    `on_this_host` is true if the daemon was reached through a Unix socket, and so can read chunks from this process's
    shared memory.

    `disk_id` is the disk that the daemon is expected to have. If the daemon has another disk, it refuses `put`,
    `has_chunks`, `renew` and `delete` (WrongDisk); `for_disk` returns a client for that disk.

    A call with `background` set waits for the disk's budget and for the bandwidth ceilings of both hosts. If that takes
    too long, it raises Unavailable (Overloaded), which does not indicate a disk fault.

    Deadlines are times of trio's clock. All calls raise Unavailable (NotConnected, Overloaded, DeadlineExceeded,
    ConnectionLost, DiskFull, DiskFailed, DiskReadOnly, ...) if the daemon or its disk cannot serve them. The client
    stays usable after a cancellation.
    """

    connected = False
    """Whether the connection for calls (as opposed to transfers) is established."""

    cached_files: CachedFiles | None = None
    """A reader that takes the daemon's files directly from the page cache. Set only if the daemon is on this host, and
    has offered its folder in the last `status` response on the current connection."""

    def __init__(
        self, node: ChunkdConfig, config: Config, me: NodeIdentity, hash_lists: HashListCache | None = None
    ) -> None:
        self._node, self._config, self._me = node, config, me
        self.name = node.name
        self.disk_id = bytes.fromhex(node.disk_id)
        self.zone = node.zone or node.host
        self.weight = node.weight
        self._hash_lists = HashListCache() if hash_lists is None else hash_lists
        self._buffers: list[memoryview] = []
        self._buffers_max = memory_budget.count_fitting_in_budget(
            16 * PIECE_BYTES, config.limits.chunk_connections_max, 0
        )
        self.address = dial = parse_address(node.dial or node.listen, config.base)
        self.published_address = dial
        """The address at which other daemons reach this daemon. It differs from `address` if the cluster was opened to
        other hosts after this process started."""
        self.on_this_host = isinstance(dial, UnixAddress)
        self.connections = 0
        # Size limit for chunk data sent inside an RPC call (not as a transfer), on the current connection.
        self._call_bytes_max = 0
        self._accepted_bytes_max = 0  # the largest PUT_SMALL that the daemon has accepted on this connection
        self._accepts_shared_memory = False  # true if the current connection is local
        self._channel = Channel(
            dial, node.name, "chunkd", me, config.limits, config.timings, self._on_connection_change
        )
        self._pool = TransferPool(dial, node.name, "chunkd", me, config.limits, config.timings)

    def _on_connection_change(self, connected: bool) -> None:
        self.connected = connected
        self.connections += connected
        self._call_bytes_max = (
            min(messages.CALL_BYTES_MAX, self._config.limits.frame_bytes_max // 2) if connected else 0
        )
        self._accepted_bytes_max = 0
        self._accepts_shared_memory = self._channel.is_local
        self.cached_files = None
        self.on_this_host |= self._channel.is_local

    def for_disk(self, disk_id: bytes) -> ChunkClient:
        """Return a client for the same daemon that expects the disk `disk_id`."""
        node = msgspec.structs.replace(self._node, disk_id=disk_id.hex())
        return ChunkClient(node, self._config, self._me, self._hash_lists)

    async def wait_connected(self) -> None:
        """Wait until the connection for calls is established."""
        await self._channel.wait_connected()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the connection to the daemon open until cancelled. Reports itself as started without waiting to
        connect."""
        try:
            await self._channel.run(task_status=task_status)
        finally:
            self.close()

    def close(self) -> None:
        """Close the idle transfer connections, as `run` does when it exits. The client stays usable."""
        self._pool.close()

    async def put(
        self,
        chunk_id: bytes,
        hashes: bytes,
        data: Buffer,
        *,
        seen: int,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
        file: int | None = None,
        file_offset: int = 0,
        tail: bytes = b"",
        cached: bool = True,
        fingerprints: bytes = b"",
        background: bool = False,
        uploads: int = 0,
    ) -> None:
        """Store a chunk. Returns once its file and folder are synced, or an existing replica is verified and synced.

        The chunk is `data` followed by `tail`. If there is a `tail`, `data` must consist of complete blocks. The data
        must not change during the call.

        `file` is the descriptor of the shared memory that holds the data at `file_offset`, if any. After an error or a
        cancellation the daemon may still read that memory, so it must then never change again. If `cached` is false,
        the write may bypass the page cache. `uploads` is the number of similar uploads that the caller is running for
        each disk (`chunkd.put_groups`). `fingerprints` are those of `data` from before it was hashed, if any.

        Raises Refused (ChunkMismatch) if the id, the hashes and the data do not match, and Unavailable.
        """
        view = memoryview(data).cast("B")
        length = len(view) + len(tail)
        if tail and length <= messages.EAGER_BYTES_MAX:
            view, tail, file = memoryview(b"".join((view, tail))), b"", None
        if background:
            await self._wait_for_bandwidth("out", length, deadline)
        elif 0 < length <= self._call_bytes_max:
            small = messages.SmallPutRequest(chunk_id, hashes, seen, self.disk_id, view, uploads)
            await self._call_with_inline_data(Method.PUT_SMALL, small, deadline, trace_id, space)
            self._accepted_bytes_max = max(self._accepted_bytes_max, min(length, self._call_bytes_max))
            self._hash_lists.add(chunk_id, length, hashes)
            return
        elif file is not None and self._accepts_shared_memory:
            shared = self._shared_put_request(
                ChunkToPut(chunk_id, hashes, view, tail, file, file_offset, cached, fingerprints), seen, uploads
            )
            if await self._put_from_shared_memory(shared, file, deadline, trace_id, space):
                self._hash_lists.add(chunk_id, length, hashes, fingerprints)
                return
        is_sent = length <= messages.SEND_WITHOUT_WAITING_BYTES_MAX and not background
        body = messages.PutRequest(
            chunk_id,
            length,
            hashes,
            seen,
            self.disk_id,
            cached=cached,
            background=background,
            is_sent=is_sent,
            uploads=uploads,
        )
        with trio.move_on_at(deadline), idempotent_call():
            async with self._pool.open() as stream:
                if length <= messages.EAGER_BYTES_MAX:
                    await self._send_request(stream, Method.PUT, body, deadline, trace_id, space, view)
                    await stream.receive_response(waits_until_deadline=background)
                elif is_sent:
                    await self._send_request(stream, Method.PUT, body, deadline, trace_id, space, view)
                    await stream.send_raw(tail)
                    if (await self._receive_response(stream, messages.PutResponse, long_timeout=False)).needed:
                        await stream.receive_response()
                else:
                    await self._send_request(stream, Method.PUT, body, deadline, trace_id, space)
                    await self._send_bytes_if_requested(stream, view, tail, long_timeout=background)
            self._hash_lists.add(chunk_id, length, hashes, fingerprints)
            return
        raise Unavailable("DeadlineExceeded", f"{self.name} did not store the chunk before the deadline")

    def maybe_put_nowait(
        self,
        new: ChunkToPut,
        on_end: Callable[[TrilithError | None], None],
        *,
        seen: int,
        now: float,
        deadline: float,
        trace_id: str,
        space: int,
        uploads: int,
    ) -> Call | None:
        """Start a `put` of a chunk that is small or in shared memory, without a task that waits for the result. Return
        None if nothing was sent; the caller must then use `put`.

        A chunk of up to `CALL_BYTES_MAX` is copied immediately, and its call takes at most `timings.transfer_idle_s`.
        `on_end` is called later with the error or None, and must not raise. After the error FileNotTaken, the caller
        must send the bytes with `put`.
        """
        chunk_id, hashes, length, caller = new.chunk_id, new.hashes, len(new.data) + len(new.tail), current_caller.get()
        fingerprints = new.fingerprints
        if length <= self._accepted_bytes_max:
            data = memoryview(b"".join((new.data, new.tail))) if new.tail else new.data
            request = messages.SmallPutRequest(chunk_id, hashes, seen, self.disk_id, data, uploads)
            method, file = Method.PUT_SMALL, None
            deadline = min(deadline, now + self._config.timings.transfer_idle_s)
        elif length > messages.CALL_BYTES_MAX and new.file is not None and self._accepts_shared_memory:
            method, file, request = Method.PUT_SHARED, new.file, self._shared_put_request(new, seen, uploads)
        else:
            return None
        if not self._pool.slots.acquire_nowait(caller):
            return None

        def on_response(response: Outcome[bytes]) -> None:
            self._pool.slots.release(caller)
            if isinstance(response, Error):
                assert isinstance(response.error, TrilithError), "a call can only fail with a TrilithError"
                on_end(response.error)
            else:
                self._hash_lists.add(chunk_id, length, hashes, fingerprints)
                if self.cached_files is not None and (place := response.unwrap()):
                    self.cached_files.record_encoded_pack_location(chunk_id, place)
                on_end(None)

        try:
            return self._channel.start_call(
                method,
                _encode(request),
                on_response,
                deadline=deadline,
                trace_id=trace_id,
                space=space,
                file=file,
                may_linger=True,
            )
        except TrilithError:
            self._pool.slots.release(caller)
            return None

    def _shared_put_request(self, new: ChunkToPut, seen: int, uploads: int) -> messages.SharedPutRequest:
        memory = new.file_offset, len(new.data), new.cached, new.fingerprints, SEED
        return messages.SharedPutRequest(
            new.chunk_id, new.hashes, seen, self.disk_id, memoryview(new.tail), uploads, *memory
        )

    async def _put_from_shared_memory(
        self, request: messages.SharedPutRequest, file: int, deadline: float, trace_id: str, space: int
    ) -> bool:
        """Call PUT_SHARED. Return True if the daemon stored the chunk, and False if the bytes must be sent instead."""
        caller = await self._pool.acquire_slot(deadline)
        try:
            # The connection changed while this task waited for the limit on concurrent transfers.
            if not self._accepts_shared_memory:
                return False
            await self._send(Method.PUT_SHARED, request, deadline, trace_id, space, file)
        except TrilithError as error:
            if error.code != FILE_NOT_TAKEN:
                raise
            return False
        finally:
            self._pool.slots.release(caller)
        return True

    async def _call_with_inline_data(
        self, method: Method, body: msgspec.Struct, deadline: float, trace_id: str, space: int
    ) -> bytes:
        """Make a call that carries chunk data, under the same limits as a transfer, and return the response."""
        caller = await self._pool.acquire_slot(deadline)
        deadline = min(deadline, trio.current_time() + self._config.timings.transfer_idle_s)
        try:
            return await self._send(method, body, deadline, trace_id, space)
        finally:
            self._pool.slots.release(caller)

    async def _send_bytes_if_requested(
        self, stream: TransferStream, view: memoryview, tail: bytes, *, long_timeout: bool
    ) -> None:
        if (await self._receive_response(stream, messages.PutResponse, long_timeout=long_timeout)).needed:
            for start in range(0, len(view), messages.PUT_PIECE_BYTES):
                await stream.send_raw(view[start : start + messages.PUT_PIECE_BYTES])
            await stream.send_raw(tail)
            await stream.receive_response(waits_until_deadline=long_timeout)

    @asynccontextmanager
    async def get(
        self,
        chunk_id: bytes,
        offset: int,
        length: int,
        *,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
        buffer: memoryview | None = None,
        background: bool = False,
        on_bytes: OnBytes | None = None,
        is_encrypted: bool | None = None,
    ) -> AsyncGenerator[VerifiedPieces]:
        """Read a range of a chunk, and yield an iterator over its verified pieces (see `VerifiedPieces`).

        If a `buffer` of at least one block is given, the pieces are stored in it, so the last piece stays valid after
        the context exits. The context may be exited at any point. `on_bytes` counts the bytes of a transfer before they
        are verified. If `is_encrypted` is given, a transfer uses and records the fingerprints of its blocks, so that
        only the first read of a block hashes it.

        Raises Refused (NoSuchChunk, BadRange), Corrupt (BadHeader, ChunkCorrupt, ChunkShort, ReadFailed) and
        Unavailable.
        """
        if background:
            await self._wait_for_bandwidth("in", length, deadline)
        elif (blocks := await self._get_blocks(chunk_id, offset, length, deadline, trace_id, space)) is not None:
            data, start, hashes = blocks
            buffer = memoryview(bytearray(len(data))) if buffer is None else truncate_to_blocks(buffer)
            wanted = offset, offset + length
            yield VerifiedPieces(
                ResponseSource(data, start), self.name, chunk_id, hashes, buffer, wanted, start + len(data)
            )
            return
        async with self._open_range(
            chunk_id, offset, length, deadline, trace_id, space, buffer, background, on_bytes, is_encrypted
        ) as pieces:
            yield pieces

    async def get_small(
        self, chunk_id: bytes, offset: int, length: int, deadline: float, trace_id: str, space: int
    ) -> memoryview | None:
        """Read and verify a small range with a single call. Return None if the range needs a streaming transfer.

        Raises the same errors as `get`.
        """
        if (blocks := await self._get_blocks(chunk_id, offset, length, deadline, trace_id, space)) is None:
            return None
        data, start, hashes = blocks
        if (wrong := first_corrupt_block(data, hashes, start // BLOCK_BYTES)) is not None:
            raise corrupt_block_error(chunk_id, wrong, self.name)
        return data[offset - start : offset - start + length]

    async def _get_blocks(
        self, chunk_id: bytes, offset: int, length: int, deadline: float, trace_id: str, space: int
    ) -> tuple[memoryview, int, bytes] | None:
        """Fetch the blocks that cover a range with a single call. Return the unverified blocks, their offset and the
        verified hash list, or None if the range needs a streaming transfer."""
        start, stop = covering_block_range(offset, length, CHUNK_BYTES)
        if not 0 < stop - start <= self._call_bytes_max:
            return None
        known = self._hash_lists.get(chunk_id)
        request = messages.GetRequest(chunk_id, offset, length, known is None)
        body = await self._call_with_inline_data(Method.GET_SMALL, request, deadline, trace_id, space)
        found = self._decode(body, messages.SmallGetResponse)
        chunk_length, hashes = self._verify_header(chunk_id, known, found, offset, offset + length)
        stop = min(stop, chunk_length)
        if len(found.data) != stop - start:
            raise Unavailable(
                "BadAnswer", f"{self.name} sent {len(found.data)} bytes, but {stop - start} were expected"
            )
        if self.cached_files is not None and found.place is not None:
            self.cached_files.record_pack_location(chunk_id, *found.place)
        return found.data, start, hashes

    async def fetch(self, chunk_id: bytes, *, deadline: float, trace_id: str = "", space: int = 1) -> VerifiedChunk:
        """Read an entire chunk of unknown length as background work.

        Raises the same errors as `get`.
        """
        body = messages.GetRequest(chunk_id, 0, None, with_hashes=True, background=True)
        with idempotent_call():
            async with self._pool.open() as stream:
                await self._send_request(stream, Method.GET, body, deadline, trace_id, space)
                found = await self._receive_response(stream, messages.GetResponse, long_timeout=True)
                if not 0 < found.length <= CHUNK_BYTES:
                    raise Corrupt(
                        "BadHeader",
                        f"{self.name} reports an invalid length of {found.length} bytes for chunk {chunk_id.hex()}",
                    )
                data = await self._receive_throttled(stream, found.length)
        if error := self._find_chunk_corruption(chunk_id, data, found.hashes):
            raise error
        return data, found.hashes

    async def fetch_chunk_batch(
        self, ids: Sequence[bytes], *, deadline: float, space: int = 1
    ) -> Sequence[VerifiedChunk | TrilithError]:
        """Read a batch of entire chunks as background work. For each id, return the chunk or its error."""
        with idempotent_call():
            async with self._pool.open() as stream:
                await self._send_request(
                    stream, Method.GET_MANY, messages.GetManyRequest(tuple(ids)), deadline, "", space
                )
                entries = await self._receive_response(stream, list[messages.BatchEntry], long_timeout=True)
                size = sum(entry.length for entry in entries)
                if len(entries) != len(ids) or size > messages.BATCH_BYTES_MAX:
                    raise Unavailable(
                        "BadAnswer", f"{self.name} sent an invalid batch of {len(entries)} chunks with {size} bytes"
                    )
                rest = await self._receive_throttled(stream, size)
        found: list[VerifiedChunk | TrilithError] = []
        for chunk_id, entry in zip(ids, entries, strict=True):
            data, rest = rest[: entry.length], rest[entry.length :]
            error = (
                error_from_wire(entry.error)
                if entry.error
                else self._find_chunk_corruption(chunk_id, data, entry.hashes)
            )
            found.append(error or (data, entry.hashes))
        return found

    async def _receive_throttled(self, stream: TransferStream, size: int) -> memoryview:
        """Receive `size` bytes into a new buffer, then wait for the host's bandwidth ceiling.

        The wait comes after the bytes, because the sender gives up on a receiver that does not read.
        """
        data = piece_buffer(max(1, size))[:size]
        await stream.receive_raw_into(data)
        if not stream.passes_files:
            await host_bandwidth_limiter(self._config).wait("in", size, stream.deadline)
        return data

    def _find_chunk_corruption(self, chunk_id: bytes, data: memoryview, hashes: bytes) -> Corrupt | None:
        if reason := chunk_mismatch_reason(chunk_id, len(data), hashes):
            return Corrupt("BadHeader", f"{self.name}: {reason}")
        wrong = first_corrupt_block(data, hashes, 0)
        return None if wrong is None else corrupt_block_error(chunk_id, wrong, self.name)

    async def _wait_for_bandwidth(self, direction: Direction, size: int, deadline: float) -> None:
        if not self.on_this_host:
            await host_bandwidth_limiter(self._config).wait(direction, size, partial_deadline(deadline, BEGIN_SHARE))

    @asynccontextmanager
    async def _open_range(
        self,
        chunk_id: bytes,
        offset: int,
        length: int,
        deadline: float,
        trace_id: str,
        space: int,
        own: memoryview | None,
        background: bool,
        on_bytes: OnBytes | None,
        is_encrypted: bool | None,
    ) -> AsyncGenerator[VerifiedPieces]:
        async with AsyncExitStack() as transfer:

            async def request(body: messages.GetRequest) -> tuple[TransferStream, messages.GetResponse]:
                with idempotent_call():
                    stream = await transfer.enter_async_context(self._pool.open())
                    await self._send_request(stream, Method.GET, body, deadline, trace_id, space)
                    return stream, await self._receive_response(stream, messages.GetResponse, long_timeout=background)

            async def request_rest(start: int) -> ChunkSource:
                return StreamSource(
                    (await request(messages.GetRequest(chunk_id, start, end - start, False)))[0], on_bytes
                )

            known = self._hash_lists.get(chunk_id)
            as_file = SUPPORTS_CACHE_ONLY_READS and length > AS_FILE_BYTES_MIN
            body = messages.GetRequest(chunk_id, offset, length, known is None, as_file, background=background)
            stream, found = await request(body)
            source: ChunkSource = StreamSource(stream, on_bytes)
            if found.as_file:
                with idempotent_call():
                    source = PassedFileSource(await stream.receive_file(), request_rest)
            unread = 0
            try:
                if found.as_file:
                    await transfer.aclose()  # frees the connection for other transfers
                until = offset + length
                chunk_length, hashes = self._verify_header(chunk_id, known, found, offset, until)
                start, end = covering_block_range(offset, until - offset, chunk_length)
                with (
                    self._borrow_buffer(end - start) if own is None else nullcontext(truncate_to_blocks(own)) as buffer
                ):
                    verify = (
                        partial(
                            self._hash_lists.fingerprints.first_corrupt_block,
                            chunk_id,
                            chunk_length,
                            is_encrypted=is_encrypted,
                        )
                        if is_encrypted is not None
                        else None
                    )
                    pieces = VerifiedPieces(source, self.name, chunk_id, hashes, buffer, (offset, until), end, verify)
                    try:
                        yield pieces
                    finally:
                        unread = pieces.bytes_left
            finally:
                source.release(unread)

    def _verify_header(
        self,
        chunk_id: bytes,
        known: tuple[int, bytes] | None,
        found: messages.GetResponse | messages.SmallGetResponse,
        offset: int,
        until: int,
    ) -> tuple[int, bytes]:
        """Verify and cache the length and hash list of a response, and return them.

        Raises Corrupt (BadHeader) if they do not match the chunk id, or the chunk does not contain the range.
        """
        if known is None:
            reason = chunk_mismatch_reason(chunk_id, found.length, found.hashes)
            if reason is not None:
                raise Corrupt("BadHeader", f"{self.name}: {reason}")
            known = found.length, found.hashes
            self._hash_lists.add(chunk_id, *known)
        if not 0 <= offset < until <= known[0] or found.length != known[0]:
            text = (
                f"{self.name} reports a length of {found.length} bytes for chunk {chunk_id.hex()}, "
                f"but {known[0]} were expected"
            )
            raise Corrupt("BadHeader", text)
        return known

    async def has_chunks(self, ids: Sequence[bytes], *, deadline: float, space: int = 1) -> Bools:
        """Return for each id whether the daemon stores the chunk durably. The chunks' bytes are not read."""
        return await self._call_for_per_chunk_results(
            Method.HAVE, messages.HasChunksRequest(tuple(ids), self.disk_id), deadline, "", space
        )

    async def undelete(self, ids: Sequence[bytes], *, deadline: float) -> Bools:
        """Restore the deleted chunks whose bytes are still on the disk, and return for each id whether the chunk
        exists."""
        return await self._call_for_per_chunk_results(
            Method.UNDELETE, messages.HasChunksRequest(tuple(ids), self.disk_id), deadline
        )

    async def stat(self, chunk_id: bytes, *, deadline: float, trace_id: str = "", space: int = 1) -> ChunkStat:
        """Return a chunk's verified length and hash list.

        Raises Refused (NoSuchChunk) if the daemon lacks the chunk, and Corrupt (BadHeader) if its header is invalid.
        """
        stat = await self._call(Method.STAT, messages.ChunkRequest(chunk_id), ChunkStat, deadline, trace_id, space)
        reason = chunk_mismatch_reason(chunk_id, stat.length, stat.hashes)
        if reason is not None:
            raise Corrupt("BadHeader", f"{self.name}: {reason}")
        return stat

    async def renew(
        self, ids: Sequence[bytes], seen: int, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> Bools:
        """Have the daemon acknowledge existing chunks again, with `seen` as the metadata revision that the writer has
        read. This protects them from garbage collection. Return False for each missing chunk."""
        body = messages.RenewRequest(tuple(ids), seen, self.disk_id)
        return await self._call_for_per_chunk_results(Method.RENEW, body, deadline, trace_id, space)

    async def delete(self, ids: Sequence[bytes], horizon: int, *, deadline: float) -> Bools:
        """Delete each chunk whose puts and renewals all carried a metadata revision (`seen`) below the garbage
        collection `horizon`. Return False for each chunk that was kept because it was put or renewed later.

        Raises Unavailable (RevisionUnknown) if `send_current_revision` has not been called since the daemon started.
        """
        body = messages.DeleteRequest(tuple(ids), horizon, self.disk_id)
        return await self._call_for_per_chunk_results(Method.DELETE, body, deadline)

    async def send_current_revision(self, boot: bytes, revision: int, level: int = 0, *, deadline: float) -> None:
        """Send the daemon the current metadata revision, and the feature level, which only release 0.5.0 needs.

        The revision must have been read after `status` returned this `boot` id, which changes at each start of the
        daemon. For garbage collection, it stands in for the revisions (`seen`) that writers sent with earlier puts,
        which the daemon lost when it restarted. Raises Refused (StaleBoot) if the daemon has restarted again since.
        """
        await self._send(Method.PRESENT, messages.CurrentRevisionRequest(boot, revision, level), deadline)

    async def set_capacity(self, bytes_max: int, *, deadline: float) -> None:
        """Durably limit the total size of the disk's chunk files; 0 means no limit. When a limit is first set, the
        daemon adds up the sizes of its files."""
        await self._send(Method.SET_CAPACITY, messages.CapacityRequest(bytes_max, self.disk_id), deadline)

    async def list(self, after: bytes = b"", limit: int = 1000, *, deadline: float) -> tuple[tuple[bytes, ...], bool]:
        """Return up to `limit` chunk ids greater than `after`, in order, and whether more follow."""
        page = await self._call(Method.LIST, messages.ListRequest(after, limit), messages.ChunkPage, deadline)
        return page.ids, page.more

    async def replica_files(self, ids: Sequence[bytes], *, deadline: float) -> tuple[ReplicaFile | None, ...]:
        """Return the size and age of each replica, or None for a missing replica."""
        body = messages.FilesRequest(tuple(ids), self.disk_id)
        return (await self._call(Method.FILES, body, messages.ReplicaFiles, deadline)).files

    async def replica_positions(self, ids: Sequence[bytes], *, deadline: float) -> Sequence[tuple[int, int]] | None:
        """Return keys that sort the replicas in the order of their hard drive, or None for another kind of drive."""
        body = messages.FilesRequest(tuple(ids), self.disk_id)
        return (await self._call(Method.POSITIONS, body, messages.ReplicaPositions, deadline)).positions

    async def copy_from(self, chunk_id: bytes, source: ChunkClient, seen: int, *, deadline: float) -> None:
        """Have the daemon copy a chunk from the daemon `source` as background work. Returns once the copy is durable.

        Raises the errors of `get` on the source and of `put` on this daemon, and Refused (UnknownNode).
        """
        body = messages.CopyRequest(chunk_id, source.name, seen, self.disk_id, str(source.published_address))
        await self._send(Method.COPY_FROM, body, deadline)

    async def copy_many(
        self, ids: Sequence[bytes], source: ChunkClient, seen: int, *, deadline: float
    ) -> Sequence[TrilithError | None]:
        """Have the daemon copy chunks from `source`: one chunk of any size, or a batch, which is stored with one sync.

        Returns the error of each chunk or None, and does not raise.
        """
        try:
            if len(ids) > 1:
                return await self._copy_batch(ids, source, seen, deadline)
            for chunk_id in ids:
                await self.copy_from(chunk_id, source, seen, deadline=deadline)
        except TrilithError as error:
            return [error] * len(ids)
        return [None] * len(ids)

    async def _copy_batch(
        self, ids: Sequence[bytes], source: ChunkClient, seen: int, deadline: float
    ) -> Sequence[TrilithError | None]:
        body = messages.CopyManyRequest(tuple(ids), source.name, seen, self.disk_id, str(source.published_address))
        errors = await self._call(Method.COPY_MANY, body, list[WireError | None], deadline)
        if len(errors) != len(ids):
            raise Unavailable("BadAnswer", f"{self.name} returned {len(errors)} results for {len(ids)} chunks")
        return [None if error is None else error_from_wire(error) for error in errors]

    async def report_corrupt_replica(
        self, chunk_id: bytes, *, deadline: float, trace_id: str = "", space: int = 1, background: bool = False
    ) -> Verdict:
        """Report a replica that seems corrupt. The daemon verifies it, and the result is `good`, `bad` (the replica was
        quarantined) or `missing`."""
        body = messages.ChunkRequest(chunk_id, background)
        return (await self._call(Method.REPORT, body, messages.ReportResponse, deadline, trace_id, space)).verdict

    async def verify(self, ids: Sequence[bytes], *, deadline: float) -> tuple[Verdict, ...]:
        """Have the daemon verify replicas as throttled background work, and return `good`, `bad` or `missing` for each.

        The daemon verifies only as many of the first ids as fit into one time slice.
        """
        body = messages.VerifyRequest(tuple(ids), self.disk_id)
        found = (await self._call(Method.VERIFY, body, messages.Verdicts, deadline)).verdicts
        if not 0 < len(found) <= len(ids):
            raise Unavailable("BadAnswer", f"{self.name} returned {len(found)} verdicts for {len(ids)} chunks")
        return found

    async def inspect(
        self, ids: Sequence[bytes], *, deadline: float, space: int = 1
    ) -> Sequence[messages.InspectedReplica]:
        """Have the daemon verify replicas as `verify` does, and also return the file of each replica."""
        body = messages.VerifyRequest(tuple(ids), self.disk_id)
        found = await self._call(Method.INSPECT, body, list[messages.InspectedReplica], deadline, "", space)
        if not 0 < len(found) <= len(ids):
            raise Unavailable("BadAnswer", f"{self.name} returned {len(found)} results for {len(ids)} chunks")
        return found

    async def report_chunk_reads(
        self, ids: Sequence[bytes], *, spot_checks: Sequence[bytes] = (), deadline: float, space: int = 1
    ) -> None:
        """Report chunks that clients have read, so that the daemon verifies its replicas of them later. `ids` get the
        routine verification, and `spot_checks` a cheaper one (`chunkd.verifier`)."""
        body = messages.ReadReport(tuple(ids), self.disk_id, tuple(spot_checks))
        await self._send(Method.NOTE_READ, body, deadline, "", space)

    async def report_under_replicated(self, ids: Sequence[bytes], *, dropped: bool, deadline: float) -> None:
        """Report under-replicated chunks, which the daemon need not store itself. `dropped` means that the caller had
        to discard additional reports."""
        await self._send(Method.NOTE_SHORT, messages.ReportUnderReplicatedRequest(tuple(ids), dropped), deadline)

    async def next_under_replicated(
        self, done: Sequence[bytes] = (), *, dropped_before_scan: int = 0, scanned_boot: bytes = b"", deadline: float
    ) -> tuple[tuple[bytes, ...], bool]:
        """Return the oldest chunks that were reported as under-replicated, and whether more follow.

        The daemon first forgets the chunks in `done`. For `dropped_before_scan` and `scanned_boot`, see
        `messages.NextUnderReplicatedRequest`.
        """
        body = messages.NextUnderReplicatedRequest(tuple(done), dropped_before_scan, scanned_boot)
        page = await self._call(Method.NEXT_SHORT, body, messages.ChunkPage, deadline)
        return page.ids, page.more

    async def status(self, *, deadline: float, workers: bytes = b"", is_last: bool = False) -> NodeStatus:
        """Return the status of the daemon and its disk. This call is made regularly, so it also closes unused transfer
        connections."""
        self._pool.close_unused_connections()
        status = await self._call(Method.STATUS, messages.StatusRequest(workers, is_last), NodeStatus, deadline)
        self.cached_files = (
            CachedFiles(status.folder, self._hash_lists) if status.folder and self.on_this_host else None
        )
        return status

    async def worker_reports(self, *, deadline: float) -> Sequence[WorkerReport]:
        """Return the reports on background workers that the daemon has received from the processes that poll it."""
        return await self._call(Method.WORKER_REPORTS, messages.StatusRequest(), list[WorkerReport], deadline)

    async def relay(self, request: messages.RelayRequest, *, deadline: float) -> messages.RelayPage:
        """Exchange messages with other processes through the daemon's relay."""
        return await self._call(Method.RELAY, request, messages.RelayPage, deadline)

    async def logs(self, wanted: bytes, *, deadline: float) -> bytes:
        """Fetch logs from the daemon's host (see `cluster.rpc.logs.search_logs_as_json`)."""
        return await self._channel.call(Method.LOGS, wanted, deadline=deadline)

    # ---- sending requests and decoding responses

    async def _call_for_per_chunk_results(
        self,
        method: Method,
        body: messages.HasChunksRequest | messages.RenewRequest | messages.DeleteRequest,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
    ) -> Bools:
        found = (await self._call(method, body, messages.ChunkResults, deadline, trace_id, space)).results
        if len(found) != len(body.ids):
            raise Unavailable("BadAnswer", f"{self.name} returned {len(found)} results for {len(body.ids)} chunks")
        return [*found]

    async def _call[T](
        self, method: Method, body: msgspec.Struct, kind: type[T], deadline: float, trace_id: str = "", space: int = 1
    ) -> T:
        return self._decode(await self._send(method, body, deadline, trace_id, space), kind)

    async def _send(
        self,
        method: Method,
        body: msgspec.Struct,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
        file: int | None = None,
    ) -> bytes:
        try:
            return await self._channel.call(
                method, _encode(body), deadline=deadline, trace_id=trace_id, space=space, file=file
            )
        except OutcomeUnknown as error:
            raise as_retryable_error(error) from error

    async def _send_request(
        self,
        stream: TransferStream,
        method: Method,
        body: msgspec.Struct,
        deadline: float,
        trace_id: str,
        space: int,
        raw: Buffer = b"",
    ) -> None:
        remaining_s = deadline - trio.current_time()
        await stream.send_request(
            method, _encode(body), remaining_s=remaining_s, trace_id=trace_id, space=space, raw=raw
        )

    async def _receive_response[T](self, stream: TransferStream, kind: type[T], *, long_timeout: bool) -> T:
        return self._decode(await stream.receive_response(waits_until_deadline=long_timeout), kind)

    def _decode[T](self, body: bytes, kind: type[T]) -> T:
        try:
            return msgspec.msgpack.decode(body, type=kind)
        except UNDECODABLE as error:
            raise Unavailable("BadAnswer", f"{self.name} sent an invalid response: {error}") from error

    @contextmanager
    def _borrow_buffer(self, size: int) -> Generator[memoryview]:
        """Yield a buffer of `size` bytes, but at most `PIECE_BYTES`. Buffers of that maximum size are reused."""
        if size < PIECE_BYTES:
            yield memoryview(bytearray(size))
            return
        buffer = self._buffers.pop() if self._buffers else piece_buffer()
        try:
            yield buffer
        finally:
            if len(self._buffers) < self._buffers_max:
                self._buffers.append(buffer)
