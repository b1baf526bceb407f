"""A steward's simulated connections to the daemons and to the metadata. Each call takes time on the hardware that it
uses.

`chaos.sim.speeds` says which of the CPU times are measured.
"""

from collections.abc import AsyncIterator, Buffer, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from typing import Any
from unittest.mock import patch

import trio

from api.core.data.coding.fragments import Fragment, StripeLayout
from api.steward.repair import decoding
from chaos.sim.chunks.client import SimulatedClient, single_piece_stream
from chaos.sim.chunks.daemon import Daemon
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.world import Process, World
from chaos.sim.speeds.contents import PaddedRows
from chaos.sim.speeds.hardware import HASH_S_PER_BYTE, MESSAGE_S, TLS_S_PER_BYTE, Drive, Host, MemberCpuCores
from chunkd.protocol.budget_timeout import BEGIN_SHARE, partial_deadline
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.queries.chunks import ChunksFound, ListChunks, ListedChunk

CALL_S = 0.00015
"""The CPU time of one remote call, at each end."""

UNIX_S_PER_BYTE = 0.4e-9
DECODE_S_PER_BYTE = 1.3e-9
PLAN_S, PLAN_S_PER_DISK = 0.0002, 3e-6
"""The steward's CPU time to plan the repair of one chunk: a fixed part, and a part per disk in the cluster."""

ROW_S, FILE_S = 4e-6, 0.00005
"""A member's CPU time to scan one row, and to list or change one replica or fragment."""


@dataclass
class SharedHardware:
    """The simulated hardware and data that all stewards share.

    `sizes` has the size of each replica and fragment by id. `on_added` is called with the id of each one that a repair
    adds.
    """

    drives: Mapping[str, Drive]
    rows: PaddedRows
    on_added: Callable[[bytes], None]
    sizes: dict[bytes, int] = field(default_factory=dict)
    members: MemberCpuCores = field(default_factory=MemberCpuCores)


class TimedMetadataClient(MetadataClient):
    """The metadata client of one host's steward. Each call uses simulated CPU time on the steward and the members."""

    def __init__(
        self, world: World, process: Process, state: SimulatedMetadata, site: SharedHardware, host: Host
    ) -> None:
        super().__init__(world, process, state)
        self._site = site
        self._next_member = cycle(site.members.cores)
        self._host = host

    async def commit[R](self, command: Command[R], **options: Any) -> R:
        chunks = command.chunks if isinstance(command, AddHolders) else ()
        await trio.sleep_until(self._site.members.apply(2 * CALL_S + FILE_S * len(chunks)))
        result = await super().commit(command, **options)
        for chunk in chunks:
            self._site.on_added(chunk.chunk_id)
        return result

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A:
        site, answer = self._site, await super().read(query, deadline=deadline)
        chunks = answer.chunks if isinstance(answer, ChunksFound) else ()
        scanned, site.rows.scanned = site.rows.scanned, 0
        member = next(self._next_member) if isinstance(query, ListChunks) and query.may_lag else site.members.leader
        await member.occupy_for_seconds(CALL_S + ROW_S * scanned + FILE_S * sum(len(chunk.files) for chunk in chunks))
        self._host.steward.enqueue_work(len(chunks) * (PLAN_S + PLAN_S_PER_DISK * len(site.drives)))
        return answer

    def _message_arrival_time(self) -> float:
        return self._host.steward.enqueue_work(CALL_S) + 2 * MESSAGE_S


class TimedChunkClient(SimulatedClient):
    """The connection from one host's steward to one chunk daemon. Each call uses simulated disk, network and CPU
    time."""

    def __init__(self, world: World, process: Process, daemon: Daemon, site: SharedHardware, host: Host) -> None:
        super().__init__(world, process, daemon, daemon.node)
        self._sizes = site.sizes
        self._drive = site.drives[self.name]
        self._host = host
        self.on_this_host = self._drive.host is host
        self._socket_s_per_byte = UNIX_S_PER_BYTE if self.on_this_host else TLS_S_PER_BYTE

    async def put(
        self, chunk_id: bytes, hashes: bytes, data: Buffer, *, seen: int, deadline: float, **options: Any
    ) -> None:
        assert options["background"], "repair must send its puts as background work"
        size = self._sizes[chunk_id]
        if not self.on_this_host:
            await self._host.ceiling.wait("out", size, partial_deadline(deadline, BEGIN_SHARE))
        await self._host.steward.occupy_for_seconds(CALL_S + self._socket_s_per_byte * size)
        await self._drive.put(size, self._host, deadline)
        self._daemon.copy(chunk_id, seen, self.disk_id)

    @asynccontextmanager
    async def get(  # type: ignore[override] # callers only iterate over the pieces
        self, chunk_id: bytes, offset: int, length: int, *, deadline: float, background: bool = False
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Simulate reading a fragment. This takes the time to read the entire fragment, plus its share of the
        decoding."""
        assert background, "repair must send its reads as background work"
        size = self._sizes[chunk_id]
        if not self.on_this_host:
            await self._host.ceiling.wait("in", size, partial_deadline(deadline, BEGIN_SHARE))
        await self._deliver_message(lambda: self._daemon.read(chunk_id), deadline)
        await self._drive.get([size], self._host, deadline)
        await self._host.steward.occupy_for_seconds(
            (self._socket_s_per_byte + HASH_S_PER_BYTE + DECODE_S_PER_BYTE) * size
        )
        yield single_piece_stream(bytes(length))

    async def copy_from(self, chunk_id: bytes, source: ChunkClient, seen: int, *, deadline: float, **_: Any) -> None:
        await self._copy_batch([chunk_id], source, seen, deadline)

    async def _copy_batch(
        self, ids: Sequence[bytes], source: ChunkClient, seen: int, deadline: float
    ) -> Sequence[TrilithError | None]:
        assert isinstance(source, TimedChunkClient)
        await source._deliver_message(lambda: [*map(source._daemon.read, ids)], deadline)
        await self._drive.copy([self._sizes[chunk_id] for chunk_id in ids], source._drive, deadline)
        for chunk_id in ids:
            self._daemon.copy(chunk_id, seen, self.disk_id)
        return [None] * len(ids)

    def _message_arrival_time(self) -> float:
        return self._host.steward.enqueue_work(CALL_S) + 2 * MESSAGE_S


@contextmanager
def decoding_without_bytes() -> Iterator[None]:
    """Patch the steward's erasure decoding during the context, so that it treats each fragment as one block and skips
    the arithmetic."""

    def fragments_of(stripe: ListedChunk, _content: bytearray, indexes: Sequence[int]) -> dict[int, Fragment]:
        return {index: Fragment(stripe.fragments[index].chunk_id, b"", memoryview(b""), b"") for index in indexes}

    with patch.multiple(
        decoding,
        _stripe_shape=lambda stripe: StripeLayout(stripe.scheme, stripe.scheme.k * BLOCK_BYTES),
        compute_fragments=lambda *_: None,
        encode_fragments=fragments_of,
    ):
        yield
