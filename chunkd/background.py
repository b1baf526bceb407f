"""Background transfers for repair: copies between daemons, and the steward's reads and writes of fragments.

These transfers are limited by the disk's time budget and by the host's bandwidth ceiling. A transfer keeps its chunks
in memory, and reads or writes each chunk within one turn (one time slice of the budget). So a spinning disk does not
seek within a chunk, and no turn waits for the network.

A repair follows the order of the chunk ids, so a source drive needs a seek for each chunk. The order of a drive would
instead cost a random read and a random write in the metadata for each chunk.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import batched

import msgspec

from chunkd.protocol import messages
from chunkd.protocol.budget_timeout import WAIT_SHARE, partial_deadline
from chunkd.protocol.chunk_format import PIECE_BYTES, chunk_mismatch_reason
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.hash_lists import HashListCache
from chunkd.protocol.host_ceiling import Direction, host_bandwidth_limiter
from chunkd.protocol.pieces import piece_buffer
from chunkd.requests import block_aligned_range, check_disk_id, chunk_name, chunk_names, decode_request
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.store.writer import UnverifiedChunk
from chunkd.threads import StoreThreads
from cluster.config import ChunkdConfig, Config, parse_address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import CHUNK_BYTES
from cluster.rpc.server import Request, TransferStream

READS_PER_TURN = 32
"""How many chunks of a batch are read in one time slice of the disk budget (0.2 s on a spinning disk)."""


_encode = msgspec.msgpack.Encoder().encode


@dataclass(eq=False)
class _WaitingPut:
    chunk: UnverifiedChunk
    seen: int
    is_done: bool = False
    error: TrilithError | None = None


class BackgroundTransfers:
    """Handles the background (repair) transfers into and out of one store."""

    def __init__(
        self, store: Store, node: ChunkdConfig, config: Config, me: NodeIdentity, threads: StoreThreads
    ) -> None:
        self._store = store
        self._node = node
        self._config = config
        self._me = me
        self._threads = threads
        self._budget = threads.budget
        self._sources: dict[str, ChunkClient] = {}
        self._waiting_puts: list[_WaitingPut] = []

    def close(self) -> None:
        """Close each connection to another daemon once its current transfer ends. A later copy opens a new
        connection."""
        while self._sources:
            self._sources.popitem()[1].close()

    # ---- transfers into this disk

    async def copy_from(self, request: Request) -> bytes:
        """Handle COPY_FROM: fetch one chunk from another daemon and store it."""
        body = decode_request(request, messages.CopyRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        name = chunk_name(request, body.chunk_id)
        source = self._client_for_source_daemon(body.source, body.address)
        async with self._budget.admit_transfer("in", request.deadline) as until:
            data, hashes = await source.fetch(name[1], deadline=until, trace_id=request.trace_id, space=name[0])
            await self._write_chunk(name, data, hashes, body.seen, until)
        return b""

    async def copy_many(self, request: Request) -> bytes:
        """Handle COPY_MANY: fetch a batch of chunks from another daemon, store them, and return each chunk's error."""
        body = decode_request(request, messages.CopyManyRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        names = chunk_names(request, body.ids)
        source = self._client_for_source_daemon(body.source, body.address)
        async with self._budget.admit_transfer("in", request.deadline) as until:
            found = await source.fetch_chunk_batch(body.ids, deadline=until, space=request.space)
            pairs = zip(names, found, strict=True)
            chunks = [UnverifiedChunk(name, *one) for name, one in pairs if not isinstance(one, TrilithError)]
            stored = iter(await self._put_chunk_batch(chunks, body.seen, until))
        errors = [one if isinstance(one, TrilithError) else next(stored) for one in found]
        return _encode([None if error is None else error.to_wire() for error in errors])

    async def _put_chunk_batch(
        self, chunks: Sequence[UnverifiedChunk], seen: int, until: float
    ) -> Sequence[TrilithError | None]:
        try:
            return await self._threads.run_background(self._store.put_many, chunks, seen, until=until) if chunks else []
        except Unavailable as error:
            return [error] * len(chunks)

    async def put(self, request: Request, stream: TransferStream, body: messages.PutRequest) -> None:
        """Handle a PUT with `background` set: receive and store a chunk within the disk's budget."""
        name = chunk_name(request, body.chunk_id)
        if reason := chunk_mismatch_reason(body.chunk_id, body.length, body.hashes):
            raise Refused("ChunkMismatch", reason)
        data = piece_buffer(body.length)  # uses no physical memory until it is written to
        if is_eager := body.length <= messages.EAGER_BYTES_MAX:
            await stream.receive_raw_into(data)
        async with self._budget.admit_transfer("in", request.deadline) as until:
            await self._wait_for_bandwidth(stream, "in", body.length, until)
            if not is_eager:
                await stream.send_response(_encode(messages.PutResponse(needed=True)))
                await stream.receive_raw_into(data)
            await self._write_chunk(name, data, body.hashes, body.seen, until)
        await stream.send_response(b"")

    async def _write_chunk(self, name: ChunkName, data: memoryview, hashes: bytes, seen: int, until: float) -> None:
        """Store a chunk. The puts that wait for a time slice together share one time slice and its syncs."""
        # Keep repair data from evicting client data from the page cache.
        chunk = UnverifiedChunk(name, data, hashes, cached=len(data) < PIECE_BYTES)
        self._waiting_puts.append(put := _WaitingPut(chunk, seen))
        try:
            await self._threads.run_background(self._write_waiting_puts, put, until=until)
        finally:
            self._waiting_puts.remove(put)
        if put.error is not None:
            raise put.error

    def _write_waiting_puts(self, own: _WaitingPut) -> None:
        if own.is_done:
            return
        puts = [own, *(put for put in self._waiting_puts.copy() if put is not own and not put.is_done)]
        while len(puts) > 1 and sum(len(put.chunk.data) for put in puts) > CHUNK_BYTES:
            puts.pop()
        # A revision that is too high is safe: it only delays garbage collection.
        errors = self._store.put_many([put.chunk for put in puts], max(put.seen for put in puts))
        for put, error in zip(puts, errors, strict=True):
            put.is_done, put.error = True, error

    def _client_for_source_daemon(self, name: str, where: str) -> ChunkClient:
        """Return the client for another daemon, at the address `where`, or at the configured address if `where` is
        empty.

        With TLS, the client only connects to a peer whose certificate has this name. Raises Refused if the name is not
        another chunk daemon (UnknownNode) or the address is invalid (BadAddress).
        """
        found = (
            ChunkdConfig(name=name, disk_id="", listen=where, directory="") if where else self._config.node_named(name)
        )
        if not isinstance(found, ChunkdConfig) or name == self._node.name:
            raise Refused("UnknownNode", f"cannot copy from {name}: it is not another chunk daemon")
        known = self._sources.get(name)
        if known is None or known.address != parse_address(found.dial or found.listen, self._config.base):
            # No hash list cache, since each chunk is read once.
            self._sources[name] = ChunkClient(found, self._config, self._me, HashListCache(0))
            if known is not None:
                known.close()
        return self._sources[name]

    # ---- transfers out of this disk

    async def get(self, request: Request, stream: TransferStream, body: messages.GetRequest) -> None:
        """Handle a GET with `background` set: read and send a range of a chunk within the disk's budget."""
        name = chunk_name(request, body.chunk_id)
        async with self._budget.admit_transfer("out", request.deadline) as until:
            response, data, fault = await self._threads.run_background(self._read_range, name, body, until=until)
            await self._wait_for_bandwidth(stream, "out", len(data), until)
            await stream.send_response(_encode(response), data)
        if fault is not None:
            raise fault

    def _read_range(
        self, name: ChunkName, body: messages.GetRequest
    ) -> tuple[messages.GetResponse, memoryview, TrilithError | None]:
        """Read a range of a chunk, and return the response, the data and the read error, if any.

        After an error, the data read so far is returned, because it is still useful for erasure decoding.
        """
        with closing(self._store.open_chunk(name)) as chunk:
            start, stop = block_aligned_range(body, chunk.length)
            response, data = messages.GetResponse(chunk.length, chunk.hashes), piece_buffer(stop - start)
            chunk.read_ahead(start, stop - start)
            for done in range(0, len(data), PIECE_BYTES):
                try:
                    chunk.read_into(data[done : done + PIECE_BYTES], start + done)
                except TrilithError as error:
                    return response, data[:done], error
            return response, data, None

    async def get_many(self, request: Request, stream: TransferStream) -> None:
        """Handle GET_MANY: read a batch of chunks within the disk's budget, and send them."""
        names = chunk_names(request, decode_request(request, messages.GetManyRequest).ids)
        found: list[messages.BatchEntry] = []
        data = bytearray()
        async with self._budget.admit_transfer("out", request.deadline) as until:
            # Stop reading early, because the receiving daemon needs the remaining time to write the chunks.
            reading_until = partial_deadline(until, WAIT_SHARE)
            try:
                for some in batched(names, READS_PER_TURN, strict=False):
                    found += await self._threads.run_background(self._read_chunk_batch, some, data, until=reading_until)
            except Unavailable as error:
                found += [messages.BatchEntry(error=error.to_wire())] * (len(names) - len(found))
            size = sum(entry.length for entry in found)
            await self._wait_for_bandwidth(stream, "out", size, until)
            await stream.send_response(_encode(found), memoryview(data)[:size])

    def _read_chunk_batch(self, names: Sequence[ChunkName], data: bytearray) -> list[messages.BatchEntry]:
        return [self._append_chunk(name, data) for name in names]

    def _append_chunk(self, name: ChunkName, data: bytearray) -> messages.BatchEntry:
        try:
            with closing(self._store.open_chunk(name)) as chunk:
                if len(data) + chunk.length > messages.BATCH_BYTES_MAX:
                    refusal = Refused(
                        "BadRequest", f"a batch of chunks must not exceed {messages.BATCH_BYTES_MAX} bytes"
                    )
                    return messages.BatchEntry(error=refusal.to_wire())
                chunk.read_into(content := memoryview(bytearray(chunk.length)), 0)
        except TrilithError as error:
            return messages.BatchEntry(error=error.to_wire())
        data += content
        return messages.BatchEntry(chunk.length, chunk.hashes)

    async def _wait_for_bandwidth(self, stream: TransferStream, direction: Direction, size: int, until: float) -> None:
        if not stream.passes_files:
            await host_bandwidth_limiter(self._config).wait(direction, size, until)
