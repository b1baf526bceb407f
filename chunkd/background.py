"""The transfers of repair: copies between daemons, and the steward's reads and writes of fragments.

They keep to the disk's budget and to the host's ceiling. A transfer holds its chunks in memory and reads or writes each
in one turn, so a spinning disk does not seek within a chunk, and no turn waits for the network.
"""

from collections.abc import Sequence
from contextlib import closing
from itertools import batched

import msgspec

from chunkd.protocol import messages
from chunkd.protocol.budget_timeout import WAIT_SHARE, part_of
from chunkd.protocol.chunk_format import PIECE_BYTES, invalid
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.hash_lists import HashLists
from chunkd.protocol.host_ceiling import Direction, host_ceiling
from chunkd.protocol.pieces import piece_buffer
from chunkd.requests import check_disk, chunk_name, chunk_names, covered_range, decode
from chunkd.store.seen_revisions import Name
from chunkd.store.store import Store
from chunkd.store.writer import NewChunk
from chunkd.threads import Threads
from cluster.config import ChunkdConfig, Config, address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.rpc.server import Request, TransferStream

READS_PER_TURN = 32
"""Chunks of a batch that are read in one turn (0.2 s on a spinning disk)."""

FILES_PER_TURN = 8
"""The same for writing, on a disk without packs."""

_encode = msgspec.msgpack.Encoder().encode


class BackgroundTransfers:
    """The background transfers of one store."""

    def __init__(self, store: Store, node: ChunkdConfig, config: Config, me: NodeIdentity, threads: Threads) -> None:
        self._store = store
        self._node = node
        self._config = config
        self._me = me
        self._threads = threads
        self._budget = threads.budget
        self._sources: dict[str, ChunkClient] = {}

    def close(self) -> None:
        """Close the connections to other daemons, each after its present transfer. A later copy opens a new one."""
        while self._sources:
            self._sources.popitem()[1].close()

    # ---- into this disk

    async def copy_from(self, request: Request) -> bytes:
        """COPY_FROM."""
        body = decode(request, messages.CopyRequest)
        check_disk(self._node, self._store, body.disk_id)
        name = chunk_name(request, body.chunk_id)
        source = self._source(body.source, body.address)
        async with self._budget.transfer("in", request.deadline) as until:
            data, hashes = await source.fetch(name[1], deadline=until, trace_id=request.trace_id, space=name[0])
            await self._threads.in_turn(self._write, name, data, hashes, body.seen, until=until)
        return b""

    async def copy_many(self, request: Request) -> bytes:
        """COPY_MANY."""
        body = decode(request, messages.CopyManyRequest)
        check_disk(self._node, self._store, body.disk_id)
        names = chunk_names(request, body.ids)
        source = self._source(body.source, body.address)
        async with self._budget.transfer("in", request.deadline) as until:
            found = await source.fetch_many(body.ids, deadline=until, space=request.space)
            pairs = zip(names, found, strict=True)
            chunks = [NewChunk(name, *one) for name, one in pairs if not isinstance(one, TrilithError)]
            stored = iter(await self._put_many(chunks, body.seen, until))
        errors = [one if isinstance(one, TrilithError) else next(stored) for one in found]
        return _encode([None if error is None else error.to_wire() for error in errors])

    async def _put_many(self, chunks: Sequence[NewChunk], seen: int, until: float) -> list[TrilithError | None]:
        errors: list[TrilithError | None] = []
        per_turn = messages.BATCH_CHUNKS_MAX if self._store.packs.is_enabled else FILES_PER_TURN
        try:
            for some in batched(chunks, per_turn, strict=False):
                errors += await self._threads.in_turn(self._store.put_many, some, seen, until=until)
        except Unavailable as error:
            errors += [error] * (len(chunks) - len(errors))
        return errors

    async def put(self, request: Request, stream: TransferStream, body: messages.PutRequest) -> None:
        """PUT with `background`."""
        name = chunk_name(request, body.chunk_id)
        if reason := invalid(body.chunk_id, body.length, body.hashes):
            raise Refused("ChunkMismatch", reason)
        data = piece_buffer(body.length)  # takes no memory until it is filled
        if is_eager := body.length <= messages.EAGER_BYTES_MAX:
            await stream.receive_raw_into(data)
        async with self._budget.transfer("in", request.deadline) as until:
            await self._pass_ceiling(stream, "in", body.length, until)
            if not is_eager:
                await stream.send_response(_encode(messages.PutResponse(needed=True)))
                await stream.receive_raw_into(data)
            await self._threads.in_turn(self._write, name, data, body.hashes, body.seen, until=until)
        await stream.send_response(b"")

    def _write(self, name: Name, data: memoryview, hashes: bytes, seen: int) -> None:
        self._store.put(name, data, hashes, seen, len(data) < PIECE_BYTES)  # repair must not displace what clients read

    def _source(self, name: str, where: str) -> ChunkClient:
        """The client for another daemon, at the address `where` or else at the configured address. With TLS the client
        connects only to a peer whose certificate has this name. Raises Refused (UnknownNode, BadAddress)."""
        found = ChunkdConfig(name=name, disk_id="", listen=where, directory="") if where else self._config.role(name)
        if not isinstance(found, ChunkdConfig) or name == self._node.name:
            raise Refused("UnknownNode", f"{name} is not another chunk daemon")
        known = self._sources.get(name)
        if known is None or known.address != address(found.dial or found.listen, self._config.base):
            self._sources[name] = ChunkClient(found, self._config, self._me, HashLists(0))  # reads each chunk once
            if known is not None:
                known.close()
        return self._sources[name]

    # ---- out of this disk

    async def get(self, request: Request, stream: TransferStream, body: messages.GetRequest) -> None:
        """GET with `background`."""
        name = chunk_name(request, body.chunk_id)
        async with self._budget.transfer("out", request.deadline) as until:
            response, data, fault = await self._threads.in_turn(self._read, name, body, until=until)
            await self._pass_ceiling(stream, "out", len(data), until)
            await stream.send_response(_encode(response), data)
        if fault is not None:
            raise fault

    def _read(
        self, name: Name, body: messages.GetRequest
    ) -> tuple[messages.GetResponse, memoryview, TrilithError | None]:
        """Read a range. After an error, the pieces before it are still of use for decoding."""
        with closing(self._store.open_chunk(name)) as chunk:
            start, stop = covered_range(body, chunk.length)
            response, data = messages.GetResponse(chunk.length, chunk.hashes), piece_buffer(stop - start)
            chunk.read_ahead(start, stop - start)
            for done in range(0, len(data), PIECE_BYTES):
                try:
                    chunk.read_into(data[done : done + PIECE_BYTES], start + done)
                except TrilithError as error:
                    return response, data[:done], error
            return response, data, None

    async def get_many(self, request: Request, stream: TransferStream) -> None:
        """GET_MANY."""
        names = chunk_names(request, decode(request, messages.GetManyRequest).ids)
        found: list[messages.BatchEntry] = []
        data = bytearray()
        async with self._budget.transfer("out", request.deadline) as until:
            # The target needs the rest of its time to write what was read.
            reading_until = part_of(until, WAIT_SHARE)
            try:
                for some in batched(names, READS_PER_TURN, strict=False):
                    found += await self._threads.in_turn(self._read_many, some, data, until=reading_until)
            except Unavailable as error:
                found += [messages.BatchEntry(error=error.to_wire())] * (len(names) - len(found))
            size = sum(entry.length for entry in found)
            await self._pass_ceiling(stream, "out", size, until)
            await stream.send_response(_encode(found), memoryview(data)[:size])

    def _read_many(self, names: Sequence[Name], data: bytearray) -> list[messages.BatchEntry]:
        return [self._append(name, data) for name in names]

    def _append(self, name: Name, data: bytearray) -> messages.BatchEntry:
        try:
            with closing(self._store.open_chunk(name)) as chunk:
                if len(data) + chunk.length > messages.BATCH_BYTES_MAX:
                    refusal = Refused("BadRequest", f"a batch has at most {messages.BATCH_BYTES_MAX} bytes")
                    return messages.BatchEntry(error=refusal.to_wire())
                chunk.read_into(content := memoryview(bytearray(chunk.length)), 0)
        except TrilithError as error:
            return messages.BatchEntry(error=error.to_wire())
        data += content
        return messages.BatchEntry(chunk.length, chunk.hashes)

    async def _pass_ceiling(self, stream: TransferStream, direction: Direction, size: int, until: float) -> None:
        if not stream.passes_files:
            await host_ceiling(self._config).wait(direction, size, until)
