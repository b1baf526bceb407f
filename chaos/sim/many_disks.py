"""Measures the cost of requests, idle processes and the steward's background tasks in a cluster with many disks.

The API's data path, the steward and the state machine are the product's own code. They run in one process and in
virtual time, with the daemons and the network of `chaos.sim.chunks`. So the CPU time excludes HTTP, TLS, Raft and file
I/O: it shows the part of each cost that depends on the number of disks.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.writer import StoredBody
from api.steward.garbage_collector import GarbageCollector
from api.steward.garbage_round import GarbageRoundCounts
from api.steward.horizon import Horizon
from api.steward.orphans import OrphanSweep
from api.steward.process import run_maintenance_workers
from api.steward.repair.reconciler import Reconciler
from chaos.sim.chunks.client import SimulatedClient
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.contents import CHUNK_BYTES
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.damage import DamageInjector
from chaos.sim.chunks.invariants import InvariantChecker
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.uploads import Uploader
from chaos.sim.chunks.world import Process, World, node_config
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate_chunks import run_world
from cluster.limits import Timings
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries import AnyQuery, QueryResult
from metaraft.protocol.queries.objects import GetObject

HOST_DISKS = 10
"""The number of disks per host. Each host is a zone, and there are at least three hosts."""

IDLE_S = 20.0
SCHEME = Replicated(3)


class Cost(msgspec.Struct, kw_only=True):
    """The cost of one `unit` of some work: CPU time, calls to chunk daemons, and bytes of metadata responses."""

    work: str
    unit: str
    disks: int
    cpu_ms: float
    calls: float
    metadata_bytes: float


class _CallCountingClient(SimulatedClient):
    async def _deliver_message[T](
        self, message: Callable[[], T], deadline: float, duplicate_probability: float = 0
    ) -> T:
        self._world.counts["calls"] += 1
        return await super()._deliver_message(message, deadline, duplicate_probability)


class _ByteCountingMetadata(SimulatedMetadata):
    def answer_query(self, query: AnyQuery) -> QueryResult:
        found = super().answer_query(query)
        self._world.counts["metadata bytes"] += len(msgspec.msgpack.encode(found))
        return found


class ManyDisksCluster:
    """A simulated cluster with `disks` chunk daemons and the metadata. It uses the product's default timings."""

    def __init__(self, world: World, disks: int) -> None:
        self.world = world
        self.state = _ByteCountingMetadata(world, lambda _keys, _command: None)
        self.daemons: dict[str, Daemon] = {}
        for number in range(disks):
            disk = Disk(world.random.randbytes(16))
            node = node_config(number, disk.disk_id, f"host{number % max(3, disks // HOST_DISKS)}")
            self.daemons[node.name] = Daemon(node, disk, lambda _disk, _chunk_id: None)
        configured = tuple(daemon.node for daemon in self.daemons.values())
        world.config = msgspec.structs.replace(world.config, chunkd=configured, timings=Timings())

    @asynccontextmanager
    async def start_process(self, name: str) -> AsyncIterator[tuple[MetadataClient, Nodes, trio.Nursery]]:
        """Start an API process or a steward, and yield its metadata client, daemon clients and nursery once it has
        polled all daemons."""
        process, config = Process(self.world, name), self.world.config
        meta = MetadataClient(self.world, process, self.state)
        nodes = _CallCountingClient.connect_to_all_daemons(self.world, process, self.daemons, meta)
        nodes.polls.allows_skipping = True
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await nodes.wait_until_disks_registered()
            await trio.sleep(3 * config.timings.reconnect_s)
            yield meta, nodes, nursery
            nursery.cancel_scope.cancel()


def run_on_simulated_cluster(disks: int, play: Callable[[ManyDisksCluster], Awaitable[None]]) -> None:
    """Run `play` in virtual time on a new simulated cluster with `disks` disks."""
    world = World(0, Transcript(), VirtualClock())
    run_world(world, lambda _nursery: play(ManyDisksCluster(world, disks)))


def measure_costs(disks: int, objects: int) -> list[Cost]:
    """Measure all costs in a cluster with `disks` disks and `objects` objects of one chunk each.

    Raises RuntimeError if a background task of the steward leaves work undone.
    """
    costs: list[Cost] = []
    run_on_simulated_cluster(disks, lambda site: _CostMeasurement(site, objects, costs).run())
    return costs


class _CostMeasurement:
    def __init__(self, site: ManyDisksCluster, objects: int, costs: list[Cost]) -> None:
        self._site = site
        self._keys = [f"{number:08}" for number in range(objects)]
        self._costs = costs

    async def run(self) -> None:
        async with self._site.start_process("api") as (meta, nodes, nursery):
            with self._measure("idle API process", "second", IDLE_S):
                await trio.sleep(IDLE_S)
            await self._measure_requests(meta, nodes, nursery)
        async with self._site.start_process("steward") as (meta, nodes, _):
            await self._measure_steward_tasks(meta, nodes)
        async with self._site.start_process("steward") as (meta, nodes, nursery):
            nursery.start_soon(run_maintenance_workers, self._site.world.config, "steward", meta, nodes)
            await trio.sleep(IDLE_S / 2)
            with self._measure("idle steward", "second", IDLE_S):
                await trio.sleep(IDLE_S)

    async def _measure_requests(self, meta: MetadataClient, nodes: Nodes, nursery: trio.Nursery) -> None:
        world = self._site.world
        uploader = Uploader(world, nodes, meta, DamageInjector(InvariantChecker(world), {}))
        await nursery.start(uploader.run)
        bucket = (await _commit(meta, CreateBucket("b", "owner", SCHEME))).bucket

        async def put(key: str) -> None:
            def build(stored: StoredBody) -> PutObject:
                return PutObject("b", bucket.bucket_id, key, CHUNK_BYTES, "", "", stored.body, chunks=stored.chunks())

            await uploader.upload([world.random.randbytes(32)], SCHEME, build)

        async def get(key: str) -> None:
            found = await meta.read(GetObject("b", key), deadline=trio.current_time() + 30)
            for chunk_id, holders in found.holders.items():
                await nodes.candidate_daemons_for_read(holders)[0].has_chunks(
                    [chunk_id], deadline=trio.current_time() + 30
                )

        for work, request in (("PUT", put), ("GET", get)):
            with self._measure(work, "request", len(self._keys)):
                await self._send_request_for_each_key(request)
        await trio.sleep(1)  # waits for the chunk daemons' acknowledgements that arrive after a write has returned

    async def _measure_steward_tasks(self, meta: MetadataClient, nodes: Nodes) -> None:
        timings, chunks = self._site.world.config.timings, len(self._keys)
        epoch = (await _commit(meta, AcquireLease("steward", 0))).epoch
        reconciler = Reconciler(meta, nodes, timings)
        with self._measure("check of all replicas", "chunk", chunks):
            found = await reconciler.scan_replicas(epoch)
        _require(
            found.chunks == chunks and not found.remaining_repair_work,
            f"the replica scan returned an unexpected result: {found}",
        )
        with self._measure("search for orphans", "chunk", chunks):
            for node in nodes.up():
                await OrphanSweep(meta, nodes, timings).delete_orphans_on_disk(node)
        await self._send_request_for_each_key(lambda key: _commit(meta, DeleteObject("b", key)))
        horizon, tally = Horizon(0), GarbageRoundCounts()
        collector = GarbageCollector(meta, nodes, horizon, timings)
        with self._measure("garbage collection", "chunk", chunks):
            # Two garbage collection rounds are needed to delete the chunks, because the first only removes the
            # references to them.
            for name in ("first", "second"):
                # Creates a later metadata revision, so that the garbage collection horizon (the revision before which
                # unreferenced chunks may be deleted) can advance past the deletions.
                await _commit(meta, CreateBucket(name, "owner", SCHEME))
                horizon.add_revision_sample(meta.state_time_ms, self._site.state.revision())
                await collector.run_round(epoch, tally)
        _require(tally.deleted == SCHEME.n * chunks, f"garbage collection did not delete all replicas: {tally}")

    async def _send_request_for_each_key(self, request: Callable[[str], Awaitable[object]], clients: int = 64) -> None:
        keys = iter(self._keys)

        async def client() -> None:
            for key in keys:
                await request(key)

        async with trio.open_nursery() as nursery:
            for _ in range(clients):
                nursery.start_soon(client)

    @contextmanager
    def _measure(self, work: str, unit: str, units: float) -> Iterator[None]:
        counts = self._site.world.counts
        counts.clear()
        began = time.process_time()
        yield
        cost = Cost(
            work=work,
            unit=unit,
            disks=len(self._site.daemons),
            cpu_ms=1000 * (time.process_time() - began) / units,
            calls=counts["calls"] / units,
            metadata_bytes=counts["metadata bytes"] / units,
        )
        self._costs.append(cost)


async def _commit[R](meta: MetadataClient, command: Command[R]) -> R:
    return await meta.commit(command, deadline=trio.current_time() + 30)


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise RuntimeError(message)
