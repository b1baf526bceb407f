"""Measures how long the stewards take to repair the data of a lost disk, and how much the repair delays clients.

The stewards, the state machine, the disk budgets and the bandwidth limits are the product's own code. They run in
virtual time, on the simulated hardware of `chaos.sim.speeds`.
"""

from collections.abc import Sequence
from random import Random

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.steward.process import run_maintenance_workers
from api.steward.repair.repair import COMMIT_INTERVAL_S
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.world import Process, World, node_config
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate_chunks import run_world
from chaos.sim.speeds.clients import SharedHardware, TimedChunkClient, TimedMetadataClient, decoding_without_bytes
from chaos.sim.speeds.contents import CODED_MIX, DISK_FILES, REPLICATED_MIX, PaddedRows, fill_cluster
from chaos.sim.speeds.hardware import Device, Drive, Host
from chaos.sim.speeds.load import Load
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from metaraft.protocol import model
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RegisterDisk, RemoveDisk

HOST_DISKS = 12
"""The number of disks per host. Each host is a zone and runs a steward, and there are at least three hosts."""

SETTLE_S = 20.0
"""How long to wait at the start for the stewards to divide the work among themselves."""

BASELINE_DISK_S = 3000.0
"""How long client latency is measured before the disk is lost, in seconds summed over all disks."""

STUCK_S = 120.0


class RepairTime(msgspec.Struct, kw_only=True):
    """Measurements of the repair of a lost disk that held `files` files.

    `hours` extrapolates the rate to a disk with `DISK_FILES` files, counted from the moment at which the disk fails.
    `busy` has the average utilization of each kind of hardware.
    """

    disks: int
    coded: bool
    files: int
    first_copy_s: float
    files_per_s: float
    hours: float
    p99_before_ms: dict[str, float]
    p99_during_ms: dict[str, float]
    busy: dict[str, float]
    link_wait_ms_max: float


def measure_repair_time(disks: int, files: int, *, coded: bool) -> RepairTime:
    """Simulate the loss of one disk, and measure its repair. Raises RuntimeError if the repair gets stuck."""
    world = World(0, Transcript(), VirtualClock())
    loss = _DiskLossRun(world, disks, files, coded=coded)
    with decoding_without_bytes():
        run_world(world, loss.play)
    if loss.result is None:
        raise RuntimeError(
            f"the repair in a cluster of {disks} disks is stuck: it has recreated no file for {STUCK_S:.0f} s"
        )
    return loss.result


class _DiskLossRun:
    def __init__(self, world: World, disks: int, files: int, *, coded: bool) -> None:
        self.result: RepairTime | None = None
        self._world = world
        self._files = files
        self._mix = CODED_MIX if coded else REPLICATED_MIX
        self._hosts = [Host() for _ in range(max(3, disks // HOST_DISKS))]
        self._daemons: list[Daemon] = []
        drives = {}
        for number in range(disks):
            disk, host = Disk(world.random.randbytes(16)), number % len(self._hosts)
            node = node_config(number, disk.disk_id, f"host{host}")
            self._daemons.append(Daemon(node, disk, lambda _disk, _chunk_id: None))
            drives[node.name] = Drive(self._hosts[host])
        configured = tuple(daemon.node for daemon in self._daemons)
        world.config = msgspec.structs.replace(world.config, chunkd=configured, timings=Timings(), limits=Limits())
        self._site = SharedHardware(drives, PaddedRows(), self._record_copy)
        self._state = SimulatedMetadata(world, lambda _keys, _command: None, rows=self._site.rows)
        self._lacking: set[bytes] = set()
        self._added_at: list[float] = []

    async def play(self, nursery: trio.Nursery) -> None:
        world, site, lost = self._world, self._site, self._daemons[0]
        operator = MetaCalls(MetadataClient(world, Process(world, "operator"), self._state), world.config.timings)
        for node in world.config.chunkd:
            disk = model.Disk(disk_id=bytes.fromhex(node.disk_id), node=node.name, zone=node.zone, weight=node.weight)
            await operator.commit(RegisterDisk(disk))
        for number, host in enumerate(self._hosts):
            nursery.start_soon(self._run_steward, Process(world, f"steward{number}"), host)
        await trio.sleep(SETTLE_S)
        survivors = self._group_by_host([*site.drives.values()])
        del survivors[0][0]
        load = Load(survivors, self._mix, site.members, Random(world.seed))
        nursery.start_soon(load.run)
        await trio.sleep(BASELINE_DISK_S / len(site.drives))

        lost.stop()
        await operator.commit(RemoveDisk(lost.disk.disk_id))
        site.sizes |= fill_cluster(site.rows, self._group_by_host(self._daemons), self._mix, self._files, world.random)
        self._lacking.update(lost.disk.replicas)
        await self._measure_repair(load)

    async def _measure_repair(self, load: Load) -> None:
        """Measure the repair, and store the measurements in `result`.

        The rate is computed from the commit of the first copy to the commit of the last, so it includes the slow end of
        the repair.
        """
        lost_at, before = trio.current_time(), load.read_and_reset_p99_ms()
        if not await self._wait_for_copies(1):
            return
        load.read_and_reset_p99_ms()
        first_at, busy_s = self._added_at[0], self._hardware_busy_times_s()
        if not await self._wait_for_copies(files := len(self._added_at) + len(self._lacking)):
            return
        # The first replica copies started `COMMIT_INTERVAL_S` before they were committed to the metadata, so that
        # interval is added.
        took_s = trio.current_time() - first_at + COMMIT_INTERVAL_S
        links = [link for host in self._hosts for link in (host.inbound, host.outbound)]
        self.result = RepairTime(
            disks=len(self._daemons),
            coded=self._mix is CODED_MIX,
            files=files,
            first_copy_s=first_at - lost_at,
            files_per_s=files / took_s,
            hours=(self._world.config.timings.absent_after_s + took_s * DISK_FILES / files) / 3600,
            p99_before_ms=before,
            p99_during_ms=load.read_and_reset_p99_ms(),
            busy={kind: (seconds - busy_s[kind]) / took_s for kind, seconds in self._hardware_busy_times_s().items()},
            link_wait_ms_max=1000 * max(link.wait_s_max for link in links),
        )

    async def _wait_for_copies(self, count: int) -> bool:
        began = trio.current_time()
        while len(self._added_at) < count:
            if trio.current_time() > max([began, *self._added_at[-1:]]) + STUCK_S:
                return False
            await trio.sleep(0.05)
        return True

    def _record_copy(self, chunk_id: bytes) -> None:
        if chunk_id in self._lacking:
            self._lacking.remove(chunk_id)
            self._added_at.append(trio.current_time())

    def _hardware_busy_times_s(self) -> dict[str, float]:
        kinds: dict[str, list[Device]] = {
            "disks": [drive.disk for drive in self._site.drives.values()][1:],
            "links": [host.inbound for host in self._hosts],
            "stewards": [host.steward for host in self._hosts],
            "leader": [self._site.members.leader],
        }
        return {kind: sum(one.busy_s for one in some) / len(some) for kind, some in kinds.items()}

    def _group_by_host[T](self, of_disks: Sequence[T]) -> list[list[T]]:
        return [[*of_disks[host :: len(self._hosts)]] for host in range(len(self._hosts))]

    async def _run_steward(self, process: Process, host: Host) -> None:
        world = self._world
        await trio.sleep(world.random.uniform(0, SETTLE_S / 10))  # hosts do not start at the same moment
        meta = TimedMetadataClient(world, process, self._state, self._site, host)
        clients = [TimedChunkClient(world, process, daemon, self._site, host) for daemon in self._daemons]
        nodes = Nodes(clients, meta, world.config, NodeIdentity(world.config.cluster_id, process.name))
        async with trio.open_nursery() as nursery:
            await nursery.start(nodes.run)
            await run_maintenance_workers(world.config, process.name, meta, nodes)
