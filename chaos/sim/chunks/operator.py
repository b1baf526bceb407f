"""The operator, who changes nodes and buckets while the cluster runs, with the product's commands."""

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio
from msgspec.structs import replace

from api.admin.disks.movement import loses_coding
from api.cli.disks.add import register
from api.cli.disks.change import find_disk
from api.cli.disks.remove import DiskRemoval
from api.cli.disks.replace import make_plan, take_into_use
from api.data.space import disks_in_use
from chaos.sim.chunks.cluster import BUCKETS, ZONES, Cluster
from chaos.sim.chunks.world import TIMINGS, Process
from cluster.config import ChunkdConfig
from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket, SetScheme
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.model import Disk, Replicated, SpaceInfo
from metaraft.protocol.queries.buckets import GetBucket

ACTIVE_MIN = 4
"""Disks that take chunks, at least: one more than a bucket has copies."""

NODES_MAX = 8

RETRY_S = 5.0

MISTAKE_S = 60.0
"""The time until a mistaken drain is cancelled (chosen: the steward has moved replicas by then)."""


class Operator:
    """Runs the commands one after the other; what fails is tried again."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._coding = None if cluster.world.stripes is None else cluster.world.stripes.scheme
        self._process = Process(cluster.world, "operator")
        self._meta, self._nodes = cluster.connect(self._process)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the operator's connections until cancelled. Started when all disks are registered, and the buckets
        exist."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._nodes.run)
            await self._nodes.wait_registered()
            for name, copies in BUCKETS.items():
                await self._commit(CreateBucket(name, "root", self._coding or Replicated(copies)))
                await self._commit(SetQuota("bucket", name, 1 << 60))  # never reached; the checker verifies its count
            task_status.started()

    async def change_nodes(self) -> None:
        """Change something now and then, while there are faults."""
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
        if self._world.chance(0.3):  # last, because it stops all writes
            await self._insist(self._drain_too_much)
            self._world.counts["operator: drain too much"] += 1

    async def change_copies(self) -> None:
        """Change the number of copies of a bucket now and then, while there are faults."""
        while self._world.is_faulty and self._coding is None:
            await trio.sleep(12 * self._world.random.random())
            with suppress(TrilithError):
                await self._change_copies()
                self._world.counts["operator: change copies"] += 1

    # ---- changes

    async def _add_node(self) -> None:
        if len(disks_in_use(await self._space())) >= NODES_MAX:
            return
        node = self._cluster.add_daemon()
        disk = Disk(bytes.fromhex(node.disk_id), node.name, node.zone, node.weight, address=node.listen)
        await self._insist(lambda: self._register(disk))

    async def _register(self, disk: Disk) -> None:
        await register(self._meta, self._world.config, await self._space(), disk)

    async def _remove_node(self) -> None:
        """Drain a node, and remove it when it has no chunks left."""
        disk = await self._dispensable(ACTIVE_MIN)
        if disk is None or await self._loses_coding(replace(disk, state="removed")):
            return
        await self._insist(lambda: self._commit(ChangeDisk(disk.disk_id, state="draining")))
        await self._insist(lambda: self._remove(disk.node))
        daemon = self._cluster.daemons[disk.node]
        daemon.stop()
        self._cluster.discard(daemon.disk)

    async def _remove(self, name: str) -> None:
        disk = find_disk(await self._space(), name, self._world.config)
        removal = DiskRemoval(self._meta, self._nodes, self._world.config, disk, lambda _: None)
        await removal.check()
        if removal.chunks:  # without its daemon it could be removed, but not be thrown away
            raise Refused("NotDrained", f"{name} has {removal.chunks} chunks")
        await removal.run(lose_chunks=False)

    async def _change_weight(self) -> None:
        disk = self._world.random.choice(disks_in_use(await self._space()))
        await self._commit(ChangeDisk(disk.disk_id, weight=self._world.random.choice((50, 100, 200))))

    async def _change_zone(self) -> None:
        disk = await self._dispensable(0)
        if disk is not None:
            change = ChangeDisk(disk.disk_id, zone=f"zone{self._world.random.randrange(ZONES)}")
            if not await self._loses_coding(replace(disk, zone=change.zone)):
                await self._insist(lambda: self._commit(change))

    async def _loses_coding(self, changed: Disk) -> bool:
        return await loses_coding(self._meta, self._world.config, (await self._space()).disks, changed) is not None

    async def _drain_too_much(self) -> None:
        """Drain all zones but the largest by force, and cancel these drains later."""
        disks = disks_in_use(await self._space())
        [(kept, _)] = Counter(disk.zone for disk in disks).most_common(1)
        others = [disk.disk_id for disk in disks if disk.zone != kept and disk.state == "active"]
        for disk_id in others:
            await self._insist(partial(self._commit, ChangeDisk(disk_id, state="draining")))
        await trio.sleep(MISTAKE_S)
        for disk_id in others:
            await self._insist(partial(self._commit, ChangeDisk(disk_id, state="active")))

    async def _dispensable(self, others_min: int) -> Disk | None:
        """A random disk that takes chunks, if enough other disks do so, and in more than one zone."""
        active = [disk for disk in disks_in_use(await self._space()) if disk.state == "active" and disk.weight]
        disk = active.pop(self._world.random.randrange(len(active)))
        return disk if len(active) >= others_min and len({other.zone for other in active}) > 1 else None

    async def _change_copies(self) -> None:
        name = self._world.random.choice(tuple(BUCKETS))
        bucket = (
            await self._meta.read(GetBucket(name), deadline=trio.current_time() + TIMINGS.metadata_deadline_s)
        ).bucket
        await self._commit(SetScheme(name, Replicated(2 if bucket.scheme == Replicated(3) else 3)))

    async def _replace_disk(self) -> None:
        """A disk fails for good, and an empty one takes its place."""
        disks = [disk for disk in disks_in_use(await self._space()) if disk.state == "active"]
        daemon = self._cluster.daemons[self._world.random.choice(disks).node]
        if not self._cluster.damage.lose_all(daemon.disk):
            return
        daemon.stop()
        await trio.sleep(2 * TIMINGS.absent_after_s * self._world.random.random())
        daemon.disk = self._cluster.new_disk()
        daemon.start()
        await self._insist(lambda: self._replace(daemon.node))

    async def _replace(self, node: ChunkdConfig) -> None:
        plan = await make_plan(self._meta, self._nodes, self._world.config, node, None, lambda _: None)
        if plan.found is None or plan.report.objects_missing:
            raise Unavailable("LastCopies", "the disk cannot be replaced yet")
        if plan.found != plan.old.disk_id:
            await take_into_use(self._meta, self._world.config, node, plan.found, plan, lose_chunks=False)

    # ---- calls

    async def _space(self) -> SpaceInfo:
        return await self._nodes.space.read(since=trio.current_time())

    async def _commit(self, command: Command[Any]) -> None:
        await self._meta.commit(command, deadline=trio.current_time() + TIMINGS.metadata_deadline_s)

    async def _insist(self, change: Callable[[], Awaitable[None]]) -> None:
        """Repeat a change until it succeeds."""
        while True:
            try:
                return await change()
            except TrilithError as error:
                self._world.trace("op", "{}: {}", error.code, error.message)
            await trio.sleep(RETRY_S)
