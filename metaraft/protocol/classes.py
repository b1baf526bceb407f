"""Storage classes: their names, which disks take the chunks of a scheme, and whether those disks are enough. Pure.

Rules:
* A pool has the disks of one storage class. Pool 0 has all other disks, and serves every class without disks.
* A pool decides only where chunks belong. A replica on a disk of another pool counts until it has moved.
* Durability is judged by the zones of the whole cluster, so a class promises no less than STANDARD does.
"""

from collections.abc import Collection, Iterable

from cluster.text import plural
from metaraft.protocol.model import Coded, Disk, Scheme, Upload, Version
from metaraft.protocol.zones import ZONES_MIN, Zones

STANDARD = "STANDARD"

CLASS_NAMES = (
    STANDARD,
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
    "REDUCED_REDUNDANCY",
    "EXPRESS_ONEZONE",
)
"""S3's names. The position of a name is the number of its pool, which is stored: new names go to the end."""


def class_name(stored: Version | Upload) -> str:
    """The name of the class of a version or an upload."""
    return STANDARD if stored.storage_class is None else stored.storage_class.name


def pool_disks(disks: Collection[Disk], pool: int) -> list[Disk]:
    """The disks in use on which the chunks of a pool belong."""
    members = Zones.of(disks).pool(pool)
    return [disk for disk in disks if disk.disk_id in members]


def taking_disks(disks: Collection[Disk], pool: int) -> list[Disk]:
    """The disks of a pool that get new chunks while they are up."""
    return [disk for disk in pool_disks(disks, pool) if disk.state == "active" and disk.weight > 0]


def shortage(scheme: Scheme, disks: Collection[Disk]) -> str | None:
    """Why its pool among all these disks cannot keep a scheme whole, and writable while a zone is down; or None."""
    zones, taking = Zones.of(disks), taking_disks(disks, scheme.pool)
    spread = Zones.of(taking).count
    zones_min = ZONES_MIN if zones.count >= ZONES_MIN and scheme.disks > 1 else 1
    needs = plural(scheme.disks, "disk") + (f" and {zones_min} zones" if zones_min > 1 else "")
    if isinstance(scheme, Coded):
        is_enough = zones.carries(scheme, [disk.disk_id for disk in taking])
        needs = f"{scheme.k}+{scheme.m} needs {needs}"
        needs += f", with at most {scheme.m} of these disks in a zone" if zones_min > 1 else ""
    else:
        is_enough = len(taking) >= scheme.n
        needs = f"{plural(scheme.n, 'copy needs', 'copies need')} {needs}"
    if is_enough and spread >= zones_min:
        return None
    return f"{needs}; {CLASS_NAMES[scheme.pool]} is left with {plural(len(taking), 'disk')} in {plural(spread, 'zone')}"


def new_shortage(schemes: Iterable[Scheme], before: Collection[Disk], after: Collection[Disk]) -> str | None:
    """The first shortage that a change of the disks would cause or worsen; or None."""
    for scheme in schemes:
        old, new = ({disk.disk_id for disk in taking_disks(disks, scheme.pool)} for disks in (before, after))
        if (reason := shortage(scheme, after)) and (old - new or not shortage(scheme, before)):
            return reason
    return None
