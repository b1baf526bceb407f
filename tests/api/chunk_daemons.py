"""Chunk daemons, their clients, writer and reader in one trio run, on real sockets and folders, with metadata in
memory."""

import errno
import math
import shutil
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import msgspec
import trio

from api.core.data.buffers import BufferPool
from api.core.data.nodes import Nodes
from api.core.data.reader import Reader
from api.core.data.spool import SpoolFolder
from api.core.data.writer import StoredBody, Writer
from api.runtime.http.digests import ExpectedDigests
from chunkd.protocol.client import ChunkClient
from chunkd.server import ChunkServer
from chunkd.store.layout import format_disk
from cluster.config import Config
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from cluster.memory import memory_budget
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command, Done, Query
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Bucket, Chunk, Disk, Replicated, SpaceInfo, Version
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.chunks import (
    CountGarbage,
    GarbageCounted,
    GetHolders,
    GetSpace,
    HoldersFound,
    SpaceFound,
)
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.queries.stripes import GetStripes, StripesFound
from metaraft.protocol.results import Result
from tests.api.local_metadata import FakeMetadata
from tests.chunkd.daemon import make_config, node_store
from tests.chunkd.sparse_disk import SparseDisk
from tests.polling import until
from tests.replicas import Replica
from tests.steady import skipping_idle_time

BUCKET = Bucket(name="b", bucket_id=1, space=1, created_ms=0, owner="root", scheme=Replicated(3))
NOTHING_EXPECTED = ExpectedDigests()


class SpaceMetadata(FakeMetadata):
    """Only the space: its revision, disks and chunks, which tests may change."""

    def __init__(self) -> None:
        super().__init__()
        self.revision = 7
        self.disks: dict[bytes, Disk] = {}
        self.chunks: dict[bytes, Chunk] = {}
        self.late: list[AddHolders] = []
        self.reported = trio.Event()

    @property
    def space_reads(self) -> int:
        """The number of queries for the space."""
        return sum(isinstance(query, GetSpace) for query in self.queries)

    def apply(self, command: Command, key: bytes | None, **preconditions: object) -> Result:
        """Register a disk, or add late acknowledgements."""
        match command:
            case RegisterDisk():
                self.disks[command.disk.disk_id] = command.disk
            case AddHolders():
                self.late.append(command)
                for late in command.chunks:
                    chunk = self.chunks.get(late.chunk_id)
                    if chunk is None:
                        continue
                    holders = dict.fromkeys((*chunk.holders, *(ack.disk_id for ack in late.acks)))
                    self.chunks[late.chunk_id] = msgspec.structs.replace(chunk, holders=tuple(holders))
                self.reported.set()
            case _:
                raise AssertionError(command)
        return Done(self.revision)

    def run_query_with_reader(self, query: Query) -> QueryResult:
        """Return the space, or the holders of chunks."""
        match query:
            case GetSpace():
                return SpaceFound(SpaceInfo(1, self.revision, 0, tuple(self.disks.values()), level=LEVEL))
            case GetHolders():
                return HoldersFound({name: self.chunks[name] for name in query.chunk_ids if name in self.chunks})
            case CountGarbage():
                return GarbageCounted(0, None, None)
            case GetStripes():
                return StripesFound(())
            case _:
                raise AssertionError(query)

    def keep(self, stored: StoredBody) -> ObjectFound:
        """Add the chunks of a stored body, as if a version with it had been committed."""
        holders: dict[bytes, tuple[bytes, ...]] = {}
        for chunk in stored.chunks():
            holders[chunk.chunk_id] = tuple(ack.disk_id for ack in chunk.acks)
            self.chunks[chunk.chunk_id] = Chunk(chunk.size, 1, None, holders[chunk.chunk_id])
        version = Version(
            revision=self.revision,
            created_ms=0,
            size=stored.size,
            etag=stored.etag,
            content_type="",
            body=stored.body,
            checksums=stored.checksums,
        )
        return ObjectFound(BUCKET, version, holders)


class GatedFiles(SparseDisk):
    """A disk whose fsync and reads block while its gate is closed."""

    def __init__(self) -> None:
        self.gate = threading.Event()
        self.gate.set()
        self.fail = False
        self.full = False

    def total_and_free_bytes(self, path: Path) -> tuple[int, int]:
        """No free space if `full` is set."""
        total, free = super().total_and_free_bytes(path)
        return total, 0 if self.full else free

    def fdatasync(self, fd: int) -> None:
        """Wait for the gate."""
        self.gate.wait()
        if self.fail:
            raise OSError(errno.EIO, "the disk is broken")
        super().fdatasync(fd)

    def read_into(self, fd: int, view: memoryview, offset: int) -> int:
        """Wait for the gate."""
        self.gate.wait()
        return super().read_into(fd, view, offset)

    def read_nowait(self, fd: int, view: memoryview, offset: int) -> int:
        """Nothing is in the page cache while the gate is closed."""
        return super().read_nowait(fd, view, offset) if self.gate.is_set() else 0


class ChunkDaemons:
    """Some chunk daemons and the data path of one API process. `clients[i]` is that of node n(i+1).

    Its metadata is `metadata`, or `meta` if that is None.
    """

    def __init__(self, config: Config, nursery: trio.Nursery, metadata: Metadata | None, configured: int) -> None:
        self.config, self.configured = config, configured
        self.nursery = nursery
        self.meta = SpaceMetadata()
        metadata = metadata or self.meta
        self.files = [GatedFiles() for _ in config.chunkd]
        me = NodeIdentity(config.cluster_id, "tester")
        self.clients = [ChunkClient(node, config, me) for node in config.chunkd]
        known = msgspec.structs.replace(config, chunkd=config.chunkd[:configured])
        self.nodes = Nodes(self.clients[:configured], metadata, known, me)
        self.budget = BufferPool(config.limits, wait_s=memory_budget.memory_wait_s(config.timings))
        self.spools = SpoolFolder(Path(config.base), config)
        self.spools.failed_at = math.inf  # only the tests of spools use them
        self.writer = Writer(self.nodes, metadata, self.budget, config, spools=self.spools)
        self.reader = Reader(self.nodes, metadata, self.budget, config)
        self._daemons: dict[int, tuple[trio.CancelScope, trio.Event]] = {}
        self.stores = {}

    async def start(self, number: int) -> None:
        """Start a daemon and, if it is configured, wait until its client is connected."""
        await self.nursery.start(self._run_daemon, number)
        if number < self.configured:
            await self.clients[number].wait_connected()

    async def stop(self, number: int) -> None:
        """Stop a daemon; its connections break."""
        scope, ended = self._daemons.pop(number)
        scope.cancel()
        await ended.wait()

    def replace_disk(self, number: int, disk_id: bytes) -> None:
        """Replace the disk of a stopped daemon by an empty one."""
        node = self.config.chunkd[number]
        folder = self.config.path(node.directory)
        shutil.rmtree(folder)
        format_disk(folder, self.config.cluster_id, disk_id.hex(), node.name)

    async def _run_daemon(self, number: int, *, task_status: trio.TaskStatus[None]) -> None:
        node = self.config.chunkd[number]
        ended = trio.Event()
        with trio.CancelScope() as scope, node_store(self.config, node, self.files[number]) as store:
            self.stores[number] = store
            server = ChunkServer(store, node, self.config, NodeIdentity(self.config.cluster_id, node.name))
            async with trio.open_nursery() as nursery:
                await nursery.start(server.run)
                self._daemons[number] = scope, ended
                task_status.started()
        ended.set()

    def storing(
        self,
        body: AsyncIterator[bytes],
        size: int | None,
        expected: ExpectedDigests = NOTHING_EXPECTED,
        *,
        inline: bool = True,
    ) -> AbstractAsyncContextManager[StoredBody]:
        """Store a body, and leave its commit to the caller."""
        return self.writer.store(body, bucket=BUCKET, size=size, expected=expected, trace_id="", inline=inline)

    async def store_body(self, body: AsyncIterator[bytes], size: int) -> ObjectFound:
        """Store a body and commit it."""
        async with self.storing(body, size) as stored:
            found = self.meta.keep(stored)
            stored.mark_committed()
            return found

    async def store(self, data: bytes) -> ObjectFound:
        """Store these bytes and commit them."""
        return await self.store_body(packets(data), len(data))

    def found_now(self, found: ObjectFound) -> ObjectFound:
        """The version with all disks that have its chunks as holders, also those not yet reported to the metadata."""
        holders = {
            chunk_id: tuple(
                client.disk_id for n, client in enumerate(self.clients) if self.chunk_file(n, chunk_id).exists()
            )
            for chunk_id in found.holders
        }
        for chunk_id, disks in holders.items():
            self.meta.chunks[chunk_id] = msgspec.structs.replace(self.meta.chunks[chunk_id], holders=disks)
        return msgspec.structs.replace(found, holders=holders)

    async def fetch(self, found: ObjectFound, start: int = 0, stop: int | None = None) -> bytes:
        """Read a range."""
        data = bytearray()
        stop = found.version.size if stop is None else stop
        async with self.reader.open(found, start, stop, trace_id="") as pieces:
            async for piece in pieces:
                data += piece
        return bytes(data)

    def chunk_file(self, number: int, chunk_id: bytes) -> Replica:
        """The replica of a chunk on a node."""
        return Replica(self.config.path(self.config.chunkd[number].directory), chunk_id.hex())

    def flip(self, number: int, chunk_id: bytes, offset: int) -> None:
        """Flip a bit of a stored replica."""
        self.chunk_file(number, chunk_id).flip(offset)


async def all_returned(w: ChunkDaemons) -> None:
    """Wait until all buffers are returned: cancelled tasks need a moment to end."""
    await until(lambda: not w.budget.lent_bytes)


@asynccontextmanager
async def running_daemons(
    root: Path,
    *,
    nodes: int = 3,
    configured: int | None = None,
    up: Iterable[int] | None = None,
    limits: Limits | None = None,
    metadata: Metadata | None = None,
    most_s: float = 60,
    zones: str = "",
    **timings: float,
) -> AsyncGenerator[ChunkDaemons]:
    """Start daemons and wait until they are registered. Only the first `configured` ones are known at first. Raises
    TooSlowError after `most_s`."""
    config = make_config(root, zones=zones, nodes=nodes, limits=limits)
    quick = Timings(**{"reconnect_s": 0.05, "late_acks_s": 0.01} | timings)
    config = msgspec.structs.replace(config, timings=quick)
    await trio.Path(config.base, "run").mkdir(mode=0o700, exist_ok=True)
    with trio.fail_after(most_s):
        async with trio.open_nursery() as nursery:
            made = ChunkDaemons(config, nursery, metadata, nodes if configured is None else configured)
            started = list(range(nodes) if up is None else up)
            for number in started:  # first, so that no client has to retry
                await nursery.start(made._run_daemon, number)
            await nursery.start(made.nodes.run)
            await nursery.start(made.writer.run)
            await nursery.start(made.reader.run)
            try:
                for number in started:
                    if number < made.configured:
                        await made.clients[number].wait_connected()
                with skipping_idle_time():  # daemons that are down are awaited for a while
                    await made.nodes.wait_until_disks_registered()
                yield made
            finally:
                for files in made.files:
                    files.gate.set()
            nursery.cancel_scope.cancel()


async def packets(data: bytes, size: int = 65536) -> AsyncIterator[bytes]:
    """A body in packets."""
    for start in range(0, len(data), size):
        yield data[start : start + size]
        await trio.lowlevel.checkpoint()


def replace_put(monkeypatch, client, put) -> None:
    """Send all files of a client, or of the class, through `put`. Otherwise calls without a task take many of them."""
    monkeypatch.setattr(client, "put", put)
    monkeypatch.setattr(client, "maybe_put_nowait", lambda *_, **__: None)
