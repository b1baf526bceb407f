"""What the status says about each storage class. Pure."""

from collections.abc import Collection, Iterator

from api.data.layout import capacity, name_order, usable_bytes, usable_coded_bytes
from api.data.write_targets import too_few
from api.operator.schema import ClassFacts
from chunkd.protocol.messages import NodeStatus
from cluster.config import Config
from cluster.text import plural
from metaraft.protocol.classes import STANDARD, pool_disks, shortage, taking_disks
from metaraft.protocol.model import Coded, DefinedClass, Replicated, SpaceInfo, StorageClass, Usage, scheme_for
from metaraft.protocol.rewrites import file_bytes
from metaraft.protocol.zones import ZONES_MIN, Zones


def class_facts(space: SpaceInfo, total: Usage, statuses: Collection[NodeStatus], config: Config) -> list[ClassFacts]:
    """STANDARD, then the other classes. `total` is the usage of all, and `statuses` are of the disks that serve."""
    others = space.classes.values()
    standard = DefinedClass(
        StorageClass(STANDARD, Replicated(config.copies)),
        max(0, total.bytes - sum(one.bytes for one in others)),
        max(0, total.objects - sum(one.objects for one in others)),
    )
    return [_facts(one, space, statuses, config.limits.disk_reserve_bytes) for one in (standard, *others)]


def _facts(defined: DefinedClass, space: SpaceInfo, statuses: Collection[NodeStatus], reserve: int) -> ClassFacts:
    scheme = defined.storage_class.scheme
    disks = {disk.disk_id: disk for disk in pool_disks(space.disks, scheme.pool)}
    shares = any(disk.pool != scheme.pool for disk in disks.values())
    own = [status for status in statuses if status.disk_id in disks]
    room, drives = capacity(own), [status.volume.drive for status in own if status.volume.drive]
    if isinstance(scheme, Coded):
        text, usable = f"{scheme.k}+{scheme.m}", usable_coded_bytes(space.disks, statuses, scheme, reserve)
        survives = min(scheme.m, len(disks) - scheme.k)
    else:
        text = plural(scheme.n, "copy", "copies")
        usable = usable_bytes(space.disks, statuses, scheme.n, reserve, scheme.pool)
        survives = min(scheme.n, len(disks)) - 1
    lacks = shortage(scheme, space.disks)
    return ClassFacts(
        name=defined.storage_class.name,
        scheme=text,
        archive=defined.storage_class.archive,
        disks=sorted((disk.node for disk in disks.values()), key=name_order),
        shares_disks=shares,
        objects=defined.objects,
        content_bytes=defined.bytes,
        used_bytes=file_bytes(scheme, defined.bytes) if shares else room.bytes_total - room.bytes_free,
        usable_bytes=usable,
        survives_disks=max(0, survives),
        survives_zone=lacks is None and survives > 0 and Zones.of(space.disks).count >= ZONES_MIN,
        shares_drives=len({*drives}) < len(drives),
        shortage=lacks,
        copies=scheme_for(scheme, 0).disks,
        coded=(scheme.k, scheme.m) if isinstance(scheme, Coded) else None,
    )


def class_reasons(space: SpaceInfo, statuses: Collection[NodeStatus]) -> Iterator[str]:
    """The classes that lack disks, and those that take no writes."""
    states = {status.disk_id: status.state for status in statuses}
    for name, defined in space.classes.items():
        scheme = defined.storage_class.scheme
        if reason := shortage(scheme, space.disks):
            yield f"too few disks for the class {name}: {reason}"
        up = {
            one.disk_id: states[one.disk_id] for one in taking_disks(space.disks, scheme.pool) if one.disk_id in states
        }
        if error := too_few(Zones.of(space.disks), scheme_for(scheme, 0), up):
            yield f"the class {name} takes no writes: {error.message}"
