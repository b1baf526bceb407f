"""Runs one seed of the rewrite simulator.

Two stewards encrypt, re-encode and move versions that clients overwrite, copy and delete. Meanwhile, garbage is
collected, stewards crash or pause, and old commands arrive again.

`simulate_bucket_snapshots` adds transactions, snapshots, bucket history, restores and clones.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import patch

import trio
from msgspec.structs import replace

from api.core.data.buffers import BufferPool
from api.core.data.nodes import Nodes
from api.core.data.writer import Writer
from api.runtime.workers.worker import Worker, run_workers
from api.steward.bucket_snapshots import SnapshotMaintenance
from api.steward.conversion import BucketConversion
from api.steward.garbage_collector import GarbageCollector
from api.steward.horizon import Horizon
from api.steward.lease import StewardLease
from api.steward.orphans import OrphanSweep
from api.steward.repair.reconciler import Reconciler
from api.steward.rewrites import version
from api.steward.rewrites.worker import rewriting_worker
from chaos.sim.bucket_snapshots.invariants import SnapshotState
from chaos.sim.bucket_snapshots.workload import SnapshotWorkload
from chaos.sim.chunks.client import SimulatedClient
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import LIMITS, TIMINGS, Process, World, node_config
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.rewrites.content import Ciphertexts, SimulatedContent
from chaos.sim.rewrites.invariants import RewriteCheckingMetadata
from chaos.sim.rewrites.replays import ReplayingClient
from chaos.sim.rewrites.workload import Workload
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_lifecycle import Play, begin_fault, run_clients, simulate_with_skewed_clock
from cluster.limits import MIB
from cluster.memory import memory_budget
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.slices import Share

OPERATIONS = 300
"""The number of client operations in one seed. They take about three simulated minutes."""

DISKS = 9

SETTLE_S = 1500
"""The time after the faults stop within which all objects must be rewritten and all garbage must be collected. It is
far longer than any backoff."""

_LATE_S = 10
"""How long to wait after the faults stop until the leader is back and all delayed commands have arrived."""


def simulate(seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the rewrite simulator. A violation is returned in the outcome, not raised."""
    return _simulate(partial(_run_scenario, RewriteCheckingMetadata, Workload), seed, operations, transcript)


def simulate_bucket_snapshots(
    seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None
) -> Outcome:
    """Run one seed of the rewrite simulator with buckets that also have snapshots and a history."""
    return _simulate(partial(_run_scenario, SnapshotState, SnapshotWorkload), seed, operations, transcript)


def _simulate(play: Play, seed: int, operations: int, transcript: Transcript | None) -> Outcome:
    # Allows one chunk per command, so that rewriting a part takes several commands.
    with patch.object(version, "staged_references_max", lambda _scheme: 1):
        return simulate_with_skewed_clock(play, seed, operations, transcript)


async def _run_scenario(
    state: type[RewriteCheckingMetadata], workload_class: type[Workload], world: World, nursery: trio.Nursery
) -> None:
    cluster = _Cluster(world, state)
    async with cluster.connect(Process(world, "api")) as (meta, nodes, content):
        workload = workload_class(world, MetaCalls(meta, TIMINGS), content)
        await nodes.wait_until_disks_registered()
        await workload.create_buckets()
        for steward in cluster.stewards:
            nursery.start_soon(steward.run, cluster.run_steward)
        await run_clients(world, workload.run_client, cluster.inject_faults, *workload.operator_tasks())
        await trio.sleep(_LATE_S)
        await workload.finish()
    cluster.state.check_reference_counts()
    until = trio.current_time() + SETTLE_S
    while reason := cluster.state.why_not_in_final_state():
        if trio.current_time() > until:
            world.fail("convergence", reason)
        await trio.sleep(10)
    cluster.state.check_reference_counts()


class _Cluster:
    """A simulated cluster with nine disks in three zones, the metadata, and two stewards. No fault destroys files, so
    repair only moves them."""

    def __init__(self, world: World, state: type[RewriteCheckingMetadata]) -> None:
        self._world = world
        self._ciphertexts: Ciphertexts = {}
        self.stewards = [Process(world, f"steward{number}") for number in (1, 2)]
        disks = [Disk(world.random.randbytes(16)) for _ in range(DISKS)]
        self.state = state(world, self._ciphertexts, disks)
        nodes = [node_config(number, disk.disk_id, f"zone{number % 3}") for number, disk in enumerate(disks)]
        pairs = zip(nodes, disks, strict=True)
        self.daemons = {node.name: Daemon(node, disk, self.state.on_file_deleted) for node, disk in pairs}
        world.config = replace(world.config, chunkd=tuple(nodes), limits=replace(LIMITS, repair_bytes_per_s=20 * MIB))

    @asynccontextmanager
    async def connect(self, process: Process) -> AsyncIterator[tuple[MetadataClient, Nodes, SimulatedContent]]:
        """Connect a process to the cluster, and yield its metadata client, daemon clients and content writer."""
        world, config = self._world, self._world.config
        meta = ReplayingClient(world, process, self.state)
        nodes = SimulatedClient.connect_to_all_daemons(world, process, self.daemons, meta)
        buffers = BufferPool(config.limits, wait_s=memory_budget.memory_wait_s(TIMINGS))
        writer = Writer(nodes, meta, buffers, config)
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await nursery.start(writer.run)
            yield meta, nodes, SimulatedContent(world, writer, buffers, self._ciphertexts)
            nursery.cancel_scope.cancel()

    async def run_steward(self, process: Process) -> None:
        """Run one steward with its workers until cancelled."""
        async with self.connect(process) as (meta, nodes, content):
            horizon = Horizon(int(1000 * TIMINGS.horizon_s))

            async def sample() -> float:
                horizon.add_revision_sample(
                    meta.state_time_ms, (await nodes.space.read(since=trio.current_time())).revision
                )
                return 1.0

            orphans = OrphanSweep(meta, nodes, TIMINGS)
            repair = Reconciler(
                meta, nodes, TIMINGS, self._world.config.limits.repair_bytes_per_s, orphans.schedule_replica_deletion
            )

            def workers(epoch: int) -> list[Worker]:
                return [
                    Worker("horizon", sample, 1.0),
                    BucketConversion(meta, nodes, TIMINGS, repair.schedule_check_of_all_chunks).worker(epoch),
                    GarbageCollector(meta, nodes, horizon, TIMINGS).worker(epoch),
                    SnapshotMaintenance(meta, TIMINGS).worker(epoch),
                    orphans.worker(),
                    orphans.surplus_deletion_worker(),
                    *repair.workers(epoch),
                ]

            def share_workers(share: Share) -> list[Worker]:
                return [rewriting_worker(meta, nodes, content, self._world.config, share)]

            lease = StewardLease(process.name, meta, TIMINGS)
            await lease.hold(lambda epoch: run_workers(workers(epoch), TIMINGS), share_workers)

    async def inject_faults(self) -> None:
        """Inject faults until cancelled."""
        world, random = self._world, self._world.random
        while True:
            await trio.sleep(random.uniform(0, 20))
            kind, now = random.choice(("kill", "pause", "no leader", "restart a daemon")), trio.current_time()
            begin_fault(world, kind, self.stewards)
            if kind == "no leader":
                self.state.available_from = now + random.uniform(0, 4)
            elif kind == "restart a daemon":
                random.choice([*self.daemons.values()]).start()
