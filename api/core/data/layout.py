"""Describes the physical location of the disks: their host, drive and file system. Does no I/O.

Zones decide where replicas go, but a zone is only a name that an operator or a command gave to a disk. This module
compares zones and replicas with the hardware.

* A disk's host is the host in the address of its daemon. Unix sockets and loopback addresses count as one host.
* A disk's drive and file system are taken from the last report of its daemon (`cluster.volumes`).
* A chunk is **crowded** if its replicas share a host or a drive although the cluster has another host or drive. A
  complete stripe is crowded if the loss of one host or drive would destroy it, although the disks allow a safer
  placement.
* Replicas that are spread over two or more hosts, and over as many hosts as possible, are not crowded even if some
  share a drive.
"""

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal, Self

from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, host_of_disk
from chunkd.protocol.messages import NodeStatus
from cluster.limits import Limits
from cluster.local.hints import set_zone_command
from cluster.ports import routable_host_of
from cluster.volumes import Capacity
from metaraft.protocol.classes import pool_disks, writable_disks
from metaraft.protocol.model import Disk, ErasureCoded, Scheme, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.zones import Zones

type SharedHardware = Literal["host", "drive"]


@dataclass(frozen=True, slots=True)
class DiskLocation:
    """The physical location of a disk. `host` is empty for this machine, and `drive` is empty if the drive is
    unknown."""

    name: str
    disk_id: bytes
    zone: str
    host: str
    drive: str = ""
    pool: int = 0


@dataclass(frozen=True, slots=True)
class DiskInWrongZone:
    """A disk whose zone does not match the hardware.

    The disk `name` shares a host or a drive with the disk `beside`, so it should be in `zone`, the zone of that disk.
    """

    name: str
    beside: str
    shared: SharedHardware
    zone: str

    def describe(self, folder: str) -> str:
        """Return a description of the problem, with the command that corrects it for the cluster in `folder`."""
        return f"{self.fault}; {set_zone_command(self.name, self.zone, folder)} corrects that"

    @property
    def fault(self) -> str:
        """A description of the wrong zone and its risk, for an administrator."""
        location = f"on the {self.shared} of {self.beside} but in another zone"
        return f"{self.name} is {location}, so both may get replicas of one chunk"


class HardwareLayout:
    """The physical locations of the disks in use, sorted by disk name."""

    def __init__(self, sites: Iterable[DiskLocation]) -> None:
        self.sites = sorted(sites, key=lambda site: natural_sort_key(site.name))
        self._names = {site.disk_id: site.name for site in self.sites}
        pools = {site.disk_id: site.pool for site in self.sites if site.pool}
        # A drive that several hosts share counts once per host, because no assignment of zones could separate both
        # hosts and drives.
        self._domains: dict[SharedHardware, Zones] = {
            "host": Zones({site.disk_id: site.host for site in self.sites}, pools),
            "drive": Zones(
                {site.disk_id: f"{site.host} {site.drive or site.disk_id.hex()}" for site in self.sites}, pools
            ),
        }
        if self._domains["host"].count == len({site.drive for site in self.sites} - {""}) == 1:
            del self._domains["drive"]  # a disk with an unknown drive does not prove that there is a second drive
        self._domains = {shared: one for shared, one in self._domains.items() if 1 < one.count < len(self.sites)}

    @classmethod
    def from_registered_disks(cls, space: SpaceInfo, nodes: Nodes) -> Self:
        """Build the layout from the registered disks and the daemons' last statuses."""
        statuses = {node.disk_id: node.status for node in nodes.status()}
        sites, has_hosts = (
            [],
            any(routable_host_of(node.address) for node in nodes.up()) or any(map(host_of_disk, space.disks)),
        )
        for disk in disks_in_use(space):
            node, status = nodes.node(disk.disk_id), statuses.get(disk.disk_id)
            drive = status.volume.drive if status is not None and status.disk_id == disk.disk_id else ""
            host = (routable_host_of(node.address) if node else "") or host_of_disk(disk)
            # The disk has been missing since the cluster was restored from a backup, so its host is unknown.
            if has_hosts and node is None and not disk.address:
                host = disk.zone
            sites.append(DiskLocation(disk.node, disk.disk_id, disk.zone, host, drive, disk.pool))
        return cls(sites)

    @property
    def may_replicas_share_hardware(self) -> bool:
        """Whether the hardware allows replicas to share a host or a drive unnecessarily."""
        return bool(self._domains)

    def find_shared_hardware(
        self, scheme: Scheme, *holders: Collection[bytes]
    ) -> tuple[SharedHardware, tuple[str, ...]] | None:
        """Check whether a chunk's replicas or fragments unnecessarily share a host or a drive.

        If so, return which of the two they share, and the names of the disks that share it. Otherwise return None.
        `holders` are the disks of the replicas, or one collection of disks for each fragment.
        """
        for shared, domains in self._domains.items():
            if _shares_failure_domain(scheme, holders, domains):
                disks = [one for one in self._names if any(one in some for some in holders)]
                groups = group_by(disks, domains.by_disk.__getitem__)
                return shared, tuple(self._names[disk_id] for disk_id in max(groups.values(), key=len))
            if not isinstance(scheme, ErasureCoded) and len({*map(domains.by_disk.get, holders[0])} - {None}) > 1:
                break  # the replicas are spread over as many hosts as possible, so shared drives do not matter
        return None

    def count_chunks_sharing_hardware(self, chunks: Iterable[ListedChunk]) -> int:
        """Return how many of the chunks have replicas or fragments that unnecessarily share a host or a drive.

        Many chunks have the same disks, so each set of disks is checked only once.
        """
        sets = Counter(
            (chunk.scheme, (*map(frozenset, chunk.file_holders),))
            for chunk in chunks
            if self.may_replicas_share_hardware
        )
        return sum(count for (scheme, holders), count in sets.items() if self.find_shared_hardware(scheme, *holders))

    def wrong_zones(self, copies: int) -> Iterator[DiskInWrongZone]:
        """Yield the disks whose zones allow several of a chunk's `copies` replicas to share a host or a drive."""
        if len(self.sites) <= copies:  # every disk gets every chunk, whatever its zone
            return
        named = set()
        for shared, domains in self._domains.items():
            for sites in group_by(self.sites, lambda site: domains.by_disk[site.disk_id]).values():  # noqa: B023
                first = next((site for site in sites if site.zone == site.host), sites[0])
                for site in sites:
                    if site.zone != first.zone and site.name not in named:
                        yield DiskInWrongZone(site.name, first.name, shared, first.zone)
                named |= {site.name for site in sites}


def _shares_failure_domain(scheme: Scheme, holders: Sequence[Collection[bytes]], domains: Zones) -> bool:
    if not isinstance(scheme, ErasureCoded):
        return domains.has_avoidable_zone_sharing(scheme, holders[0])
    is_complete = chunk_redundancy(scheme, holders).state == "whole"
    is_fragile = is_complete and not domains.is_stripe_durable(scheme, holders)
    return is_fragile and domains.can_store_stripe(scheme, domains.pool_disk_ids(scheme.pool))


def capacity(statuses: Iterable[NodeStatus]) -> Capacity:
    """Return the total and free space of these disks. Disks that share a file system are capped at the size of that
    file system."""
    groups = group_by(statuses, lambda status: status.volume.file_system or status.disk_id.hex())
    total = free = 0
    for disks in groups.values():
        total += min(sum(one.bytes_total for one in disks), max(one.volume_total or one.bytes_total for one in disks))
        free += min(sum(one.bytes_free for one in disks), max(one.volume_free or one.bytes_free for one in disks))
    return Capacity(total, free, len(groups))


def capacity_of_responding_disks(nodes: Nodes, among: Collection[bytes] | None = None) -> Capacity:
    """Return the total and free space of the disks in use whose daemons respond. `among` optionally restricts the
    disks."""
    responding = {node.disk_id for node in nodes.responding_daemons() if among is None or node.disk_id in among}
    return capacity(node.status for node in nodes.status() if node.status and node.disk_id in responding)


def usable_bytes(
    disks: Collection[Disk], statuses: Iterable[NodeStatus], copies: int, limits: Limits, pool: int = 0
) -> int | None:
    """Return how many more bytes of objects fit on the disks, with `copies` replicas of each object.

    Replicas go to different zones, or to different disks if there are too few zones. Each file system keeps the
    reserves of `limits` free. Returns None if too few disks accept chunks.
    """
    free_bytes_of = partial(_usable_free_bytes, limits=limits)
    is_by_zone = Zones.from_disks(pool_disks(disks, pool)).count >= copies
    active = writable_disks(disks, pool)
    domains = {disk.disk_id: disk.zone if is_by_zone else disk.node for disk in active}
    taking = [status for status in statuses if status.disk_id in domains]
    free_by_domain = sorted(
        map(free_bytes_of, group_by(taking, lambda status: domains[status.disk_id]).values()), reverse=True
    )
    if len(free_by_domain) < copies:
        return None
    # A zone stores at most one replica of a chunk, however large it is. So the smaller zones need enough free space for
    # the remaining replicas.
    return min(
        free_bytes_of(taking) // copies,
        *(sum(free_by_domain[largest:]) // (copies - largest) for largest in range(copies)),
    )


def usable_erasure_coded_bytes(
    disks: Collection[Disk], statuses: Iterable[NodeStatus], scheme: ErasureCoded, limits: Limits
) -> int | None:
    """Return how many more bytes of erasure-coded objects fit on the disks.

    Each disk stores one fragment of a stripe, and each zone at most m fragments. Returns None if the disks that accept
    chunks do not support the scheme.
    """
    zones, active = Zones.from_disks(disks), {disk.disk_id for disk in writable_disks(disks, scheme.pool)}
    taking = [status for status in statuses if status.disk_id in active]
    if not zones.can_store_stripe(scheme, [status.disk_id for status in taking]):
        return None
    by_zone = group_by(taking, lambda status: repr(zones.failure_domain(status.disk_id))).values()
    free_by_zone = [
        (_usable_free_bytes(zone, limits), [_usable_free_bytes([status], limits) for status in zone])
        for zone in by_zone
    ]

    def exceeds_free_space(share: int) -> bool:
        """Return whether erasure-coded data would exceed the free space, if the fragments with each index added up to
        `share` bytes over all stripes."""
        taken = (
            min(scheme.m * share, zone_free_bytes, sum(min(share, one) for one in each))
            for zone_free_bytes, each in free_by_zone
        )
        return sum(taken) < scheme.disks * share

    return scheme.k * (
        bisect_left(range(_usable_free_bytes(taking, limits) // scheme.disks + 1), True, key=exceeds_free_space) - 1
    )


def _usable_free_bytes(statuses: Iterable[NodeStatus], limits: Limits) -> int:
    """Return the bytes that these disks can store before a chunk daemon or a member refuses writes. A member measures
    the entire file system, regardless of a disk's capacity."""
    usable = 0
    for disks in group_by(statuses, lambda status: status.volume.file_system or status.disk_id.hex()).values():
        total = max(one.volume_total or one.bytes_total for one in disks)
        free = max(one.volume_free or one.bytes_free for one in disks)
        for_disks = capacity(disks).bytes_free - limits.disk_reserve_bytes
        if any(one.state != "full" for one in disks):
            usable += max(0, min(for_disks, free - limits.member_reserve_bytes(total)))
    return usable


def natural_sort_key(name: str) -> list[str]:
    """Return a sort key for natural order, which puts `chunk-2` before `chunk-10`."""
    return [part.zfill(20) if part.isdigit() else part for part in re.split(r"(\d+)", name)]


def group_by[T, K](items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group items by key, preserving their order."""
    groups = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups
