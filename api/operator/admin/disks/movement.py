"""Estimates the effects of a disk change: the data that must move, and the redundancy that is lost."""

import math
from collections.abc import Callable, Collection, Iterable, Iterator

import msgspec

from api.core.data.chunk_sample import read_chunk_sample
from api.core.data.coding.bucket_schemes import buckets_by_scheme, storage_schemes_in_use
from api.core.data.coding.placement import unsupported_coding_reason
from api.core.data.layout import DiskLocation, HardwareLayout
from api.operator.admin.action import Admin
from api.steward.host_zones import disks_with_merged_zones
from api.steward.repair.replica_plan import DiskSet
from cluster.config import Config, parse_address
from cluster.ports import routable_host_of
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.classes import CLASS_NAMES, describe_new_disk_shortage, writable_disks
from metaraft.protocol.model import Disk, ErasureCoded, Replicated, SpaceInfo, scheme_for_part
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.zones import ZONES_MIN, Zones


class DataMovement(msgspec.Struct):
    """The number and total size of the replicas that must be created on other disks."""

    replicas: int = 0
    bytes: int = 0
    is_estimate: bool = False

    def describe(self, config: Config) -> str:
        """Describe the data movement as text, with its duration if `limits.repair_bytes_per_s` limits the rate."""
        if not self.replicas:
            return "no replicas are copied"
        about, verb = "about " if self.is_estimate else "", "is" if self.replicas == 1 else "are"
        text = f"{about}{plural(self.replicas, 'replica')} with {human_bytes(self.bytes)} {verb} copied"
        if (ceiling := config.limits.repair_bytes_per_s) is None:
            return text
        return f"{text}, in about {human_seconds(max(60, self.bytes / max(1, ceiling)))} at limits.repair_bytes_per_s"


async def estimate_drain_movement(admin: Admin, disk_id: bytes) -> DataMovement:
    """Estimate the replicas that must be copied before a disk can be removed: all replicas on that disk."""
    query = ListChunks(disks=(disk_id,))
    return await _estimate_movement_from_sample(
        admin, query, lambda chunk: sum(disk_id in file.holders for file in chunk.files)
    )


async def estimate_rebalancing(admin: Admin, *changed: Disk) -> DataMovement:
    """Estimate the replicas that move because of new or changed disks, from the placement before and after."""
    before = (await admin.read_space()).disks
    old, new = (DiskSet.of(disks, 0, math.inf) for disks in (before, _disks_after_change(before, *changed)))

    def count_moves(chunk: ListedChunk) -> int:
        now, then = (
            {*disks.placement_order(chunk, disks.zones.by_disk.keys())[: chunk.scheme.disks]} for disks in (old, new)
        )
        return len(then - now - {*chunk.holders})

    return await _estimate_movement_from_sample(admin, ListChunks(), count_moves)


async def _estimate_movement_from_sample(
    admin: Admin, query: ListChunks, count_moves: Callable[[ListedChunk], int]
) -> DataMovement:
    admin.progress.start("chunks", None)
    sample = await read_chunk_sample(admin.meta, query)
    admin.progress.add(len(sample))
    moved = [(weight * count_moves(chunk), chunk.files[0].size) for chunk, weight in sample]
    return DataMovement(
        round(sum(replicas for replicas, _ in moved)),
        round(sum(replicas * size for replicas, size in moved)),
        is_estimate=any(weight > 1 for _, weight in sample),
    )


def _disks_after_change(disks: Iterable[Disk], *changed: Disk) -> list[Disk]:
    return [*{disk.disk_id: disk for disk in (*disks, *changed)}.values()]


async def why_disk_is_needed(admin: Admin, disk: Disk, size: int) -> str | None:
    """Return the reason why the other disks cannot take over the `size` bytes that `disk` stores, or None if they
    can."""
    info = await admin.read_space()
    others = {each.disk_id: each.node for each in writable_disks(info.disks, disk.pool)}
    others.pop(disk.disk_id, None)
    copies, bucket = (0, "") if disk.pool else await highest_copy_count(admin)
    if len(others) < copies:
        disks = plural(len(others), "other disk accepts", "other disks accept")
        return f"only {disks} new chunks, but bucket {bucket} needs {plural(copies, 'copy', 'copies')} of each chunk"
    if copies > 1 and (reason := why_zone_redundancy_is_lost(info, disk)):
        return reason
    if reason := await why_disks_cannot_hold_schemes(admin, info.disks, msgspec.structs.replace(disk, weight=0)):
        return reason
    working = {
        state.disk_id: state.status.bytes_free
        for state in admin.nodes.status()
        if state.connected and state.status is not None and state.status.state == "ok"
    }
    free = [max(0, working[other] - admin.config.limits.disk_reserve_bytes) for other in others if other in working]
    if sum(free) < size:
        return f"the other disks have only {human_bytes(sum(free))} free, but {human_bytes(size)} must be moved"
    scheme, subject = Replicated(max(1, copies)), f"bucket {bucket}"
    if disk.pool:
        own = info.classes[CLASS_NAMES[disk.pool]].storage_class
        scheme, subject = Replicated(scheme_for_part(own.scheme, 0).disks), f"the class {own.name}"
    if disk.disk_id in working and not Zones.from_disks(info.disks).is_durable(scheme, others.keys() & working):
        idle = ", ".join(sorted(name for other, name in others.items() if other not in working))
        needs = f"{plural(scheme.write_quorum, 'disk')}, and {plural(len(free), 'other works', 'others work')}"
        if len(free) >= scheme.write_quorum:
            needs = "disks in more than one zone"
        return f"a write to {subject} needs {needs}: {idle} cannot store new chunks"
    return None


def why_zone_redundancy_is_lost(info: SpaceInfo, disk: Disk) -> str | None:
    """Return the reason why writes would not survive the loss of a zone once `disk` and all drained disks are gone, or
    None.

    No redundancy is lost if each remaining zone has a single disk, because any two disks are then in different zones.
    """
    left = Zones.from_disks(
        each for each in info.disks if each.state == "active" and each.weight and each.disk_id != disk.disk_id
    )
    if Zones.from_disks(info.disks).count < ZONES_MIN or disk.zone in left.by_disk.values():
        return None
    if left.count >= min(ZONES_MIN, len(left.by_disk)):
        return None
    return (
        f"no other disk in zone {disk.zone} accepts new chunks, and with fewer than {ZONES_MIN} zones a write may be "
        "stored in one zone alone"
    )


def zone_warnings(config: Config, disks: Iterable[Disk], changed: Disk) -> Iterator[str]:
    """Yield warnings about redundancy lost by the zone of a new or changed disk. `disks` are from before the change."""
    before = [disk for disk in disks if disk.state != "removed"]
    after = [*(disk for disk in before if disk.disk_id != changed.disk_id), changed]
    configured = {node.name: node.dial or node.listen for node in config.chunkd}
    sites = []
    for disk in after:
        node_address = configured.get(disk.node, disk.address)
        sites.append(
            DiskLocation(
                disk.node,
                disk.disk_id,
                disk.zone,
                node_address and routable_host_of(parse_address(node_address, config.base)),
            )
        )
    for wrong in HardwareLayout(sites).wrong_zones(config.copies):
        if changed.node in (wrong.name, wrong.beside):
            yield wrong.describe(config.base)
    for merged in disks_with_merged_zones(after):
        if merged.disk_id == changed.disk_id:
            yield (
                f"{changed.zone} is a default zone name, so the steward may change it to {merged.zone}; "
                "choose another name"
            )
    if Zones.from_disks(after).count < ZONES_MIN <= Zones.from_disks(before).count:
        yield (
            f"this leaves fewer than {ZONES_MIN} zones, so a write may be stored in one zone alone and be lost if "
            "that zone fails"
        )


async def highest_copy_count(admin: Admin) -> tuple[int, str]:
    """Return the highest replica count of any bucket, and the name of that bucket.

    Erasure-coded buckets count too, because they replicate their small objects.
    """
    buckets = await buckets_by_scheme(admin.meta)
    return max(((scheme_for_part(scheme, 0).disks, names[-1]) for scheme, names in buckets.items()), default=(0, ""))


async def why_disks_cannot_hold_schemes(admin: Admin, disks: Collection[Disk], changed: Disk) -> str | None:
    """Return the reason why the disks would be insufficient for a bucket's erasure coding or a storage class after the
    change of one disk, or None.

    A change that does not reduce the number of fragments that fit is allowed, so that a layout that is already too
    small can be corrected in steps.
    """
    after = _disks_after_change(disks, changed)

    def fragments_that_fit(scheme: ErasureCoded, some: Collection[Disk]) -> int:
        return Zones.from_disks(some).storable_fragments_max(scheme, [disk.disk_id for disk in writable_disks(some, 0)])

    for scheme, names in (await storage_schemes_in_use(admin.meta)).items():
        if (
            isinstance(scheme, ErasureCoded)
            and (reason := unsupported_coding_reason(scheme, after))
            and fragments_that_fit(scheme, after) < fragments_that_fit(scheme, disks)
        ):
            if not names:
                return f"objects that are waiting to be rewritten would lose their protection: {reason}"
            return f"bucket {names[0]} would lose its protection: {reason}"
    classes = (await admin.read_space()).classes.values()
    schemes = [one.storage_class.scheme for one in classes]
    # Without storage classes, STANDARD has all zones of the cluster, and `why_zone_redundancy_is_lost` already checks
    # those zones.
    reason = describe_new_disk_shortage([*schemes, Replicated(admin.config.copies)], disks, after) if schemes else None
    return reason and f"a storage class would lose its protection: {reason}"
