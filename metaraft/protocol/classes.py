"""Storage classes: their names, which disks store the chunks of a scheme, and whether there are enough of those disks.
Does no I/O.

Rules:

* A pool is the set of disks of one storage class. Pool 0 has all other disks, and serves every class that has no disks.
* A pool only determines where chunks belong. A replica on a disk of another pool still counts until it has been moved.
* Durability is evaluated against the zones of the entire cluster, so every class has the same guarantee as STANDARD.
"""

from collections.abc import Collection, Iterable

from cluster.text import plural
from metaraft.protocol.model import Disk, ErasureCoded, Scheme, Upload, Version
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
"""The names of S3's storage classes. The index of a name is its pool number, which is stored in rows, so new names must
be appended."""


def storage_class_name(stored: Version | Upload) -> str:
    """Return the storage class name of a version or an upload."""
    return STANDARD if stored.storage_class is None else stored.storage_class.name


def pool_disks(disks: Collection[Disk], pool: int) -> list[Disk]:
    """Return the disks on which the chunks of a pool (the disks of a storage class) belong, excluding disks that are
    not in use."""
    members = Zones.from_disks(disks).pool_disk_ids(pool)
    return [disk for disk in disks if disk.disk_id in members]


def writable_disks(disks: Collection[Disk], pool: int) -> list[Disk]:
    """Return the disks of a pool that accept new chunks while they are up: the active disks with a positive weight."""
    return [disk for disk in pool_disks(disks, pool) if disk.state == "active" and disk.weight > 0]


def describe_disk_shortage(scheme: Scheme, disks: Collection[Disk]) -> str | None:
    """Check that the pool (the disks of a storage class) has enough disks and zones for all replicas or fragments of
    the redundancy scheme, and to accept writes while one zone is down. Returns a description of what is lacking, or
    None."""
    zones, writable = Zones.from_disks(disks), writable_disks(disks, scheme.pool)
    spread = Zones.from_disks(writable).count
    zones_min = ZONES_MIN if zones.count >= ZONES_MIN and scheme.disks > 1 else 1
    needs = plural(scheme.disks, "disk") + (f" and {zones_min} zones" if zones_min > 1 else "")
    if isinstance(scheme, ErasureCoded):
        is_enough = zones.can_store_stripe(scheme, [disk.disk_id for disk in writable])
        needs = f"{scheme.k}+{scheme.m} needs {needs}"
        needs += f", with at most {scheme.m} of these disks in a zone" if zones_min > 1 else ""
    else:
        is_enough = len(writable) >= scheme.n
        needs = f"{plural(scheme.n, 'copy needs', 'copies need')} {needs}"
    if is_enough and spread >= zones_min:
        return None
    return (
        f"{needs}; {CLASS_NAMES[scheme.pool]} is left with {plural(len(writable), 'disk')} in {plural(spread, 'zone')}"
    )


def describe_new_disk_shortage(
    schemes: Iterable[Scheme], before: Collection[Disk], after: Collection[Disk]
) -> str | None:
    """Describe the first shortage of disks or zones that changing the disks from `before` to `after` would cause or
    worsen for one of the redundancy schemes. Returns None if there is none."""
    for scheme in schemes:
        old, new = ({disk.disk_id for disk in writable_disks(disks, scheme.pool)} for disks in (before, after))
        if (reason := describe_disk_shortage(scheme, after)) and (
            old - new or not describe_disk_shortage(scheme, before)
        ):
            return reason
    return None
