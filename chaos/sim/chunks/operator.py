"""A simulated operator who changes disks and buckets with the product's admin commands while the cluster runs."""

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from api.core.data.space import disks_in_use
from api.operator.admin.action import Admin
from api.operator.admin.disks.add import apply_disk_addition, plan_disk_addition
from api.operator.admin.disks.change import apply_disk_change, plan_disk_change, plan_drain
from api.operator.admin.disks.movement import why_disks_cannot_hold_schemes
from api.operator.admin.disks.remove import apply_disk_removal, plan_removal
from api.operator.admin.disks.replace import apply_disk_replacement, plan_disk_replacement
from chaos.sim.chunks.cluster import BUCKETS, ZONES, Cluster
from chaos.sim.chunks.world import TIMINGS, Process
from cluster.config import ChunkdConfig
from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.protocol.commands.buckets import CreateBucket, SetScheme
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.model import Disk, Replicated
from metaraft.protocol.queries.buckets import GetBucket

ACTIVE_DISKS_MIN = 4
"""The minimum number of disks that accept new chunks. It is one more than the number of copies of a bucket."""

NODES_MAX = 8

RETRY_S = 5.0

MISTAKEN_DRAIN_S = 60.0
"""The time after which the simulated operator cancels a disk drain that was started by mistake. The steward has moved
some replicas by then."""


class Operator:
    """A simulated operator who runs admin commands one at a time, and retries the commands that fail."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._coding = None if cluster.world.stripes is None else cluster.world.stripes.scheme
        self._admin = Admin(cluster.world.config, *cluster.create_clients(Process(cluster.world, "operator")))

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the operator's connections open until cancelled.

        The task reports that it has started once all disks are registered and the buckets exist.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self._admin.nodes.run)
            await self._admin.nodes.wait_until_disks_registered()
            for name, copies in BUCKETS.items():
                await self._admin.meta.commit(CreateBucket(name, "root", self._coding or Replicated(copies)))
                # The quota is never reached. It is set so that the checker can verify the usage that the quota tracks.
                await self._admin.meta.commit(SetQuota("bucket", name, 1 << 60))
            task_status.started()

    async def change_nodes(self) -> None:
        """Add, remove, replace or reconfigure a disk at random intervals, for as long as faults are injected."""
        changes: list[Callable[[], Awaitable[None]]] = [
            self._add_node,
            self._remove_node,
            self._replace_disk,
            self._replace_disk,
            self._change_weight,
            self._change_zone,
        ]
        while self._world.is_faulty:
            await trio.sleep(10 * self._world.random.random())
            change = self._world.random.choice(changes)
            with suppress(TrilithError):
                await change()
                self._world.counts[f"operator: {change.__name__.strip('_').replace('_', ' ')}"] += 1
        # This is the operator's last change, because draining most of the disks stops all writes.
        if self._world.chance(0.3):
            await self._retry_until_success(self._drain_too_much)
            self._world.counts["operator: drain too much"] += 1

    async def change_copies(self) -> None:
        """Change a bucket's number of copies at random intervals, for as long as faults are injected."""
        while self._world.is_faulty and self._coding is None:
            await trio.sleep(12 * self._world.random.random())
            with suppress(TrilithError):
                await self._change_copies()
                self._world.counts["operator: change copies"] += 1

    # ---- changes

    async def _add_node(self) -> None:
        if len(disks_in_use(await self._admin.read_space())) >= NODES_MAX:
            return
        node = self._cluster.add_daemon()
        disk = Disk(bytes.fromhex(node.disk_id), node.name, node.zone, node.weight, address=node.listen)
        await self._retry_until_success(lambda: self._register(disk))

    async def _register(self, disk: Disk) -> None:
        await apply_disk_addition(
            self._admin.meta, plan_disk_addition(self._world.config, (await self._admin.read_space()).disks, disk)
        )

    async def _remove_node(self) -> None:
        """Drain a node, and remove it when it has no chunks left."""
        disk, disks = await self._pick_dispensable_disk(ACTIVE_DISKS_MIN), (await self._admin.read_space()).disks
        if disk is None or await why_disks_cannot_hold_schemes(self._admin, disks, replace(disk, state="removed")):
            return
        # Also checks that erasure coding stays possible during the drain, while the draining disk still counts for its
        # zone.
        if await why_disks_cannot_hold_schemes(self._admin, disks, replace(disk, weight=0)):
            return
        plan = await plan_drain(self._admin, disk.node)
        # Forces the drain, because simulated disks report no free bytes, so the drained chunks would not seem to fit on
        # the other disks.
        await self._retry_until_success(lambda: apply_disk_change(self._admin, plan, force=True))
        await self._retry_until_success(lambda: self._remove_drained_node(disk.node))
        daemon = self._cluster.daemons[disk.node]
        daemon.stop()
        self._cluster.discard_disk(daemon.disk)

    async def _remove_drained_node(self, name: str) -> None:
        plan = await plan_removal(self._admin, name)
        if plan.report.chunks:  # the simulator destroys a removed disk, so it must be empty first
            raise Refused("NotDrained", f"{name} still stores {plan.report.chunks} chunks")
        await apply_disk_removal(self._admin, plan)

    async def _change_weight(self) -> None:
        disk = self._world.random.choice(disks_in_use(await self._admin.read_space()))
        plan = await plan_disk_change(self._admin, disk.node, weight=self._world.random.choice((50, 100, 200)))
        await apply_disk_change(self._admin, plan)

    async def _change_zone(self) -> None:
        disk = await self._pick_dispensable_disk(0)
        if disk is not None:
            plan = await plan_disk_change(self._admin, disk.node, zone=f"zone{self._world.random.randrange(ZONES)}")
            if plan.risk is None:
                await self._retry_until_success(lambda: apply_disk_change(self._admin, plan))

    async def _drain_too_much(self) -> None:
        """Force a drain of the disks in all zones but the largest, and cancel these drains later."""
        disks = disks_in_use(await self._admin.read_space())
        [(kept, _)] = Counter(disk.zone for disk in disks).most_common(1)
        others = [disk.disk_id for disk in disks if disk.zone != kept and disk.state == "active"]
        for disk_id in others:
            await self._retry_until_success(partial(self._admin.meta.commit, ChangeDisk(disk_id, state="draining")))
        await trio.sleep(MISTAKEN_DRAIN_S)
        for disk_id in others:
            await self._retry_until_success(partial(self._admin.meta.commit, ChangeDisk(disk_id, state="active")))

    async def _pick_dispensable_disk(self, others_min: int) -> Disk | None:
        """Pick a random disk that accepts chunks. Return None unless at least `others_min` other disks, in more than
        one zone, accept chunks too."""
        active = [
            disk for disk in disks_in_use(await self._admin.read_space()) if disk.state == "active" and disk.weight
        ]
        disk = active.pop(self._world.random.randrange(len(active)))
        return disk if len(active) >= others_min and len({other.zone for other in active}) > 1 else None

    async def _change_copies(self) -> None:
        name = self._world.random.choice(tuple(BUCKETS))
        bucket = (await self._admin.meta.read(GetBucket(name))).bucket
        await self._admin.meta.commit(SetScheme(name, Replicated(2 if bucket.scheme == Replicated(3) else 3)))

    async def _replace_disk(self) -> None:
        """Destroy a random disk, and replace it with an empty one."""
        disks = [disk for disk in disks_in_use(await self._admin.read_space()) if disk.state == "active"]
        daemon = self._cluster.daemons[self._world.random.choice(disks).node]
        if not self._cluster.damage.lose_disk(daemon.disk):
            return
        daemon.stop()
        await trio.sleep(2 * TIMINGS.absent_after_s * self._world.random.random())
        daemon.disk = self._cluster.new_disk()
        daemon.start()
        await self._retry_until_success(lambda: self._register_replacement(daemon.node))

    async def _register_replacement(self, node: ChunkdConfig) -> None:
        plan = await plan_disk_replacement(self._admin, node)
        if plan.found is None:
            raise Unavailable("NotStarted", "the disk cannot be replaced yet")
        if plan.found != plan.old.disk_id:
            await apply_disk_replacement(self._admin, plan, plan.found)

    async def _retry_until_success(self, change: Callable[[], Awaitable[object]]) -> None:
        """Repeat a change until it succeeds."""
        while True:
            try:
                await change()
                return
            except TrilithError as error:
                self._world.trace("op", "{}: {}", error.code, error.message)
            await trio.sleep(RETRY_S)
