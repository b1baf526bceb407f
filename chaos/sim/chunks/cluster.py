"""The simulated cluster: chunk daemons, metadata, API processes with their clients, and stewards."""

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.steward.process import run_maintenance_workers
from chaos.sim.chunks.client import SimulatedClient
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.damage import DamageInjector
from chaos.sim.chunks.invariants import InvariantChecker
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.stripe_invariants import StripeChecker
from chaos.sim.chunks.uploads import Uploader
from chaos.sim.chunks.workload import ARCHIVE, Workload
from chaos.sim.chunks.world import Process, World, node_config
from cluster.config import ChunkdConfig
from metaraft.protocol.calls import MetaCalls

BUCKETS = {"two": 2, "three": 3, ARCHIVE: 3}
"""The names of the buckets, each with its initial number of copies."""

CLIENTS_PER_API = 14
"""The number of clients of each API process."""

ZONES = 3
"""The number of zones. It is small so that most zones have several disks, and removing a disk can leave only two
zones."""


class Cluster:
    """All processes of the simulated cluster. The `apis` and `stewards` are restarted when they are killed."""

    def __init__(self, world: World, size: int) -> None:
        self.world = world
        self.checker = InvariantChecker(world) if world.stripes is None else StripeChecker(world, world.stripes)
        self.damage = DamageInjector(self.checker, {} if world.stripes is None else world.stripes.stripe_of)
        self.state = SimulatedMetadata(
            world, lambda keys, command: self.checker.on_rows_changed(self.state.rows, keys, command)
        )
        self.daemons: dict[str, Daemon] = {}
        self.apis = [Process(world, f"api{number}") for number in (1, 2)]
        self.stewards = [Process(world, f"steward{number}") for number in (1, 2)]
        world.config = msgspec.structs.replace(world.config, chunkd=tuple(self.add_daemon() for _ in range(size)))

    def add_daemon(self) -> ChunkdConfig:
        """Start a daemon on an empty disk."""
        number = len(self.daemons) + 1
        disk = self.new_disk()
        node = node_config(number, disk.disk_id, f"zone{number % ZONES}")
        self.daemons[node.name] = Daemon(node, disk, self.checker.on_replica_deleted)
        return node

    def new_disk(self) -> Disk:
        """Create an empty disk, and register it with the invariant checker."""
        disk = Disk(self.world.random.randbytes(16))
        self.checker.disks[disk.disk_id] = disk
        return disk

    def discard_disk(self, disk: Disk) -> None:
        """Mark a removed disk as permanently lost, and check that no chunk depended on it."""
        disk.lost = True
        self.checker.check_all_chunks()

    def create_clients(self, process: Process) -> tuple[MetadataClient, Nodes]:
        """Return a metadata client and chunk daemon clients for the process."""
        meta = MetadataClient(self.world, process, self.state)
        return meta, SimulatedClient.connect_to_all_daemons(self.world, process, self.daemons, meta)

    async def run(self) -> None:
        """Run all processes until cancelled."""
        async with trio.open_nursery() as nursery:
            for api in self.apis:
                nursery.start_soon(api.run, self._run_api_process)
            for steward in self.stewards:
                nursery.start_soon(steward.run, self._run_steward)

    async def _run_api_process(self, process: Process) -> None:
        """Run an API process and its clients until cancelled."""
        meta, nodes = self.create_clients(process)
        uploader = Uploader(self.world, nodes, meta, self.damage)
        workload = Workload(
            self.world, MetaCalls(meta, self.world.config.timings), uploader, self.checker, ("two", "three")
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await nursery.start(uploader.run)
            for _ in range(CLIENTS_PER_API):
                nursery.start_soon(workload.run_client)

    async def _run_steward(self, process: Process) -> None:
        meta, nodes = self.create_clients(process)
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await run_maintenance_workers(self.world.config, process.name, meta, nodes)
