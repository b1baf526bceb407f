"""Makes the disks of a host one zone, after a cluster on one machine has got additional hosts.

On one machine each disk is a zone of its own, `chunk-2` in `zone-2`. Among several hosts these zones would let one host
keep all replicas of a chunk. Zones that an operator has named stay as they are.

Fewer zones can stop writes: a coding or a storage class may need more disks than the other hosts have. So the zones are
merged only if every scheme in use can still be written, also after additional hosts with one disk each have made the
zones count (`metaraft.protocol.zones`). Until then the status says that the host must not be lost.
"""

from collections.abc import Collection, Iterable
from functools import partial

import msgspec

from api.core.data.coding.bucket_schemes import schemes_in_use
from api.core.data.layout import grouped
from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, host_of_disk
from api.runtime.workers.worker import Worker
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.classes import new_shortage
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Coded, Disk, Scheme
from metaraft.protocol.zones import ZONES_MIN, Zones

BLOCKED_S = 10.0
"""Pause while a merge would stop writes. Each check lists all buckets."""

_log = get_logger("steward")


def merging_worker(meta: Metadata, nodes: Nodes, timings: Timings) -> Worker:
    return Worker("host_zones", partial(_step, MetaCalls(meta, timings), nodes, timings), BLOCKED_S)


async def _step(meta: MetaCalls, nodes: Nodes, timings: Timings) -> float:
    space = await nodes.space.read()
    disks = disks_in_use(space)
    if not (merged := merged_disks(disks)):
        return timings.reconnect_s
    schemes = [*await schemes_in_use(meta)]
    if stops_writes([*schemes, *(one.storage_class.scheme for one in space.classes.values())], disks, merged):
        return BLOCKED_S
    for disk in merged:
        await meta.commit(ChangeDisk(disk.disk_id, zone=disk.zone))
        _log.info("zone_merged", node=disk.node, zone=disk.zone)
    return timings.reconnect_s


def merged_disks(disks: Collection[Disk]) -> list[Disk]:
    """The disks whose zone is to change, with their new zone. Pure."""
    hosts = grouped(disks, host_of_disk)
    if len(hosts) < 2 or "" in hosts:
        return []
    return [
        msgspec.structs.replace(disk, zone=host)
        for host, there in hosts.items()
        if len({disk.zone for disk in there}) > 1
        for disk in there
        if disk.zone == disk.node.replace("chunk-", "zone-", 1)
    ]


def stops_writes(schemes: Iterable[Scheme], disks: Collection[Disk], merged: Iterable[Disk]) -> bool:
    """Whether a scheme could not be written in full with the `merged` disks, at once or with three zones. Pure."""
    after = [*({disk.disk_id: disk for disk in (*disks, *merged)}).values()]
    coming = [Disk(bytes([n]), "", f" {n}", 1) for n in range(ZONES_MIN - Zones.of(after).count)]
    # Replicas outside the storage classes are written as long as two zones take them.
    demanding = [scheme for scheme in schemes if scheme.pool or isinstance(scheme, Coded)]
    return new_shortage(demanding, disks, [*after, *coming]) is not None
