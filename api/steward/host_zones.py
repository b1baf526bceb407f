"""Merges the default zones of disks that can fail together: the disks of a host, after a single-machine cluster has
gained additional hosts, and before that the disks that share one of several drives.

On a single machine each disk starts as its own zone: `chunk-2` is in `zone-2`. These zones would allow one host or
drive to store all replicas of a chunk. Zones that an operator has named are left unchanged, and so are the drives of
`trilith server`, which its planner manages.

Fewer zones can stop writes: an erasure code or a storage class may need more disks than the other hosts have. So the
zones are merged only if every scheme in use can still be written. That must also hold once additional hosts, with one
disk each, have brought the cluster to three zones (`metaraft.protocol.zones`). An invitation refuses a host whose disks
are too few for that. Until the merge, the cluster is degraded.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from functools import partial

import msgspec

from api.core.data.coding.bucket_schemes import storage_schemes_in_use
from api.core.data.layout import DiskInWrongZone, HardwareLayout, group_by
from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, host_of_disk
from api.runtime.workers.worker import Worker
from cluster.config import Config
from cluster.limits import HOST_DISKS_MAX
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.classes import describe_disk_shortage, describe_new_disk_shortage
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk, ErasureCoded, Scheme
from metaraft.protocol.zones import ZONES_MIN, Zones

BLOCKED_RETRY_S = 10.0
"""How long to wait before checking again if merging the zones would stop writes. It is long because each check lists
all buckets."""

_DEFAULT_ZONE = re.compile(r"zone-\d+")

_log = get_logger("steward")


def zone_merging_worker(meta: Metadata, nodes: Nodes, config: Config) -> Worker:
    step = partial(_merge_zones_if_safe, MetaCalls(meta, config.timings), nodes, config, is_server=config.is_server)
    return Worker("host_zones", step, BLOCKED_RETRY_S)


async def _merge_zones_if_safe(meta: MetaCalls, nodes: Nodes, config: Config, *, is_server: bool) -> float:
    space, timings = await nodes.space.read(), config.timings
    disks = disks_in_use(space)
    merged = disks_with_merged_zones(disks)
    if not is_server and len({*map(host_of_disk, disks)}) == 1:
        layout = HardwareLayout.from_registered_disks(space, nodes)
        merged = disks_merged_by_drive(disks, layout.wrong_zones(config.copies))
    if not merged:
        return timings.reconnect_s
    schemes = [*await storage_schemes_in_use(meta)]
    if merge_would_stop_writes(
        [*schemes, *(one.storage_class.scheme for one in space.classes.values())], disks, merged
    ):
        return BLOCKED_RETRY_S
    for disk in merged:
        await meta.commit(ChangeDisk(disk.disk_id, zone=disk.zone))
        _log.info("zone_merged", node=disk.node, zone=disk.zone)
    return timings.reconnect_s


def disks_with_merged_zones(disks: Collection[Disk]) -> list[Disk]:
    """Return the disks whose zone must change to their host's zone, with the new zone set. Does no I/O."""
    hosts = group_by(disks, host_of_disk)
    if len(hosts) < 2 or "" in hosts:
        return []
    return [
        msgspec.structs.replace(disk, zone=host)
        for host, there in hosts.items()
        if len({disk.zone for disk in there}) > 1
        for disk in there
        if _has_default_zone(disk)
    ]


def disks_merged_by_drive(disks: Iterable[Disk], wrong_zones: Iterable[DiskInWrongZone]) -> list[Disk]:
    """Return the disks that must join the zone of another disk on their drive, with that zone set. Does no I/O."""
    zones = {one.name: one.zone for one in wrong_zones if one.shared == "drive" and _DEFAULT_ZONE.fullmatch(one.zone)}
    return [
        msgspec.structs.replace(disk, zone=zones[disk.node])
        for disk in disks
        if disk.node in zones and _has_default_zone(disk)
    ]


def _has_default_zone(disk: Disk) -> bool:
    return disk.zone == disk.node.replace("chunk-", "zone-", 1) or bool(_DEFAULT_ZONE.fullmatch(disk.zone))


def merge_would_stop_writes(schemes: Iterable[Scheme], disks: Collection[Disk], merged: Iterable[Disk]) -> bool:
    """Return whether merging the zones would leave too few disks to write all replicas or fragments of one of the
    redundancy schemes, either immediately or once the cluster has three zones. Does no I/O."""
    after = [*({disk.disk_id: disk for disk in (*disks, *merged)}).values()]
    coming = [Disk(bytes([n]), "", f" {n}", 1) for n in range(ZONES_MIN - Zones.from_disks(after).count)]
    # Replicated data outside a storage class needs no check before zones are merged: it can be written as long as two
    # zones accept replicas.
    demanding = [scheme for scheme in schemes if scheme.pool or isinstance(scheme, ErasureCoded)]
    return describe_new_disk_shortage(demanding, disks, [*after, *coming]) is not None


def why_hosts_have_too_few_disks(
    buckets: Mapping[Scheme, list[str]], disks: Collection[Disk], joining: Mapping[str, int]
) -> str | None:
    """Return why an erasure coding would keep the zones of the first host from being merged, or None. Does no I/O.

    `joining` has the number of disks of each joining host, by address. The hosts that are still needed for three are
    assumed to bring enough disks. From three hosts on, any additional host only helps.
    """
    present = {*map(host_of_disk, disks)}
    counts = {host: count for host, count in joining.items() if host not in present}
    if len(present) >= ZONES_MIN:
        return None
    counts |= {f" {number}": HOST_DISKS_MAX for number in range(ZONES_MIN - len(present) - len(counts))}
    new = [
        Disk(f"{host} {number}".encode(), "", host, 1, address=f"tcp:joining-{position}:1")
        for position, (host, count) in enumerate(counts.items())
        for number in range(count)
    ]
    merged = disks_with_merged_zones([*disks, *new])
    after = [*{disk.disk_id: disk for disk in (*disks, *merged, *new)}.values()]
    for scheme, names in buckets.items() if merged else ():
        if isinstance(scheme, ErasureCoded) and (reason := describe_disk_shortage(scheme, after)):
            subject = f"the bucket {names[0]}" if names else "objects that are waiting to be rewritten"
            return f"{subject} would not survive the loss of a host: {reason.partition(';')[0]}"
    return None
