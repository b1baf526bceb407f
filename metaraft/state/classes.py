"""Applies the commands that define storage classes, and keeps exact counts of the versions and uploads in each class.
Does no I/O."""

from msgspec.structs import replace

from metaraft.protocol.classes import CLASS_NAMES, describe_disk_shortage, describe_new_disk_shortage
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.classes import AddClass, RemoveClass, SetClassDisks
from metaraft.protocol.model import (
    COPIES_MAX,
    Bucket,
    DefinedClass,
    Disk,
    ErasureCoded,
    Scheme,
    StorageClass,
    Upload,
    Version,
    invalid_erasure_scheme_reason,
)
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.classes import all_storage_classes, find_class, storage_class_key
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_bucket, erasure_schemes_in_use
from metaraft.rows.schema import Kind, kind_prefix, prefix_range_end
from metaraft.state.conversion import start_version_conversion
from metaraft.state.counters import Counters

_STRIPES_READ_MAX = 1000
"""The maximum number of stripes that are read to find out whether an erasure coding scheme is still in use. A scheme
with more stripes counts as in use, whether or not they are referenced."""


def resolve_storage_class(counters: Counters, name: str) -> StorageClass | Failed | None:
    """Return the storage class with this name, or None for the empty name, which stands for STANDARD.

    Returns the error InvalidStorageClass if the class is not defined.
    """
    if not name:
        return None
    found = find_class(counters.rows, name)
    if found is None:
        return refused("InvalidStorageClass", f"the storage class {name[:40]!r} is not defined")
    return found.storage_class


def update_storage_class_counts(counters: Counters, stored: Version | Upload, sign: int) -> None:
    """Update the counts of a storage class for a version or an upload that enters (`sign` 1) or leaves (-1) the
    class."""
    if stored.storage_class is None:
        return
    row = find_class(counters.rows, stored.storage_class.name)
    assert row is not None, "a class in use is not removed"
    if isinstance(stored, Upload):
        row = replace(row, uploads=row.uploads + sign)
    else:
        row = replace(row, bytes=row.bytes + sign * stored.size, objects=row.objects + sign)
    counters.rows.put(storage_class_key(stored.storage_class.name), encode_row(row))


def change_storage_class(
    counters: Counters, bucket: Bucket, row_key: bytes, version: Version, storage_class: StorageClass | None
) -> Version:
    """Change the storage class of a version, and start moving its data. Returns the changed version."""
    changed = replace(version, storage_class=storage_class)
    update_storage_class_counts(counters, version, -1)
    update_storage_class_counts(counters, changed, 1)
    counters.rows.put(row_key, encode_row(changed))
    start_version_conversion(counters, bucket, row_key, version.revision)
    return changed


def add_storage_class(counters: Counters, space: int, command: AddClass) -> Result:
    """Define a storage class, and assign disks to it."""
    name = command.name
    if name not in CLASS_NAMES[1:]:
        return refused("InvalidStorageClass", f"a class is named {', '.join(CLASS_NAMES[1:])}; not {name[:40]!r}")
    if find_class(counters.rows, name) is not None:
        return refused("ClassExists", f"the class {name} exists already")
    scheme = replace(command.scheme, pool=CLASS_NAMES.index(name))
    if reason := _invalid_scheme_reason(scheme):
        return refused("InvalidScheme", reason)
    disks = _plan_disk_assignment(counters, space, scheme, command.disk_ids)
    if isinstance(disks, Failed):
        return disks
    counters.rows.insert(storage_class_key(name), encode_row(DefinedClass(StorageClass(name, scheme, command.archive))))
    return _write_changed_disks(counters, space, disks)


def set_storage_class_disks(counters: Counters, space: int, command: SetClassDisks) -> Result:
    """Replace the disks of a storage class. The steward then moves the chunks that are on disks of the wrong class."""
    found = find_class(counters.rows, command.name)
    if found is None:
        return _no_such_class(command.name)
    disks = _plan_disk_assignment(counters, space, found.storage_class.scheme, command.disk_ids)
    return disks if isinstance(disks, Failed) else _write_changed_disks(counters, space, disks)


def remove_storage_class(counters: Counters, space: int, command: RemoveClass) -> Result:
    """Remove a storage class that has no versions and no uploads."""
    found = find_class(counters.rows, command.name)
    if found is None:
        return _no_such_class(command.name)
    if found.objects or found.uploads:
        counts = f"versions: {found.objects}, uploads: {found.uploads}"
        advice = "delete them or change their class, and remove the snapshots and histories that keep them"
        return refused("ClassInUse", f"the class {command.name} is in use ({counts}); {advice}")
    counters.rows.delete(storage_class_key(command.name))
    return _write_changed_disks(
        counters, space, _disks_with_pool_assigned(counters, found.storage_class.scheme.pool, ())
    )


def _invalid_scheme_reason(scheme: Scheme) -> str | None:
    if isinstance(scheme, ErasureCoded):
        return invalid_erasure_scheme_reason(scheme)
    return None if 2 <= scheme.n <= COPIES_MAX else f"a class keeps 2 to {COPIES_MAX} copies, not {scheme.n}"


def _no_such_class(name: str) -> Failed:
    return refused("NoSuchClass", f"no class {name[:40]!r} was added")


def _plan_disk_assignment(
    counters: Counters, space: int, scheme: Scheme, disk_ids: tuple[bytes, ...]
) -> list[Disk] | Failed:
    """Return all disks as they would be if the pool of `scheme` consisted of `disk_ids`. Writes nothing.

    Returns an error if a disk is unknown or in another class, or if a scheme in use would have too few disks.
    """
    for disk_id in disk_ids:
        if not counters.is_disk_registered(disk_id):
            return refused("NoSuchDisk", f"there is no disk {disk_id.hex()} in use")
        if (disk := counters.disks[disk_id]).pool not in (0, scheme.pool):
            return refused("DiskInClass", f"{disk.node} belongs to the class {CLASS_NAMES[disk.pool]}")
    after = _disks_with_pool_assigned(counters, scheme.pool, disk_ids)
    buckets = counters.rows.scan(kind_prefix(Kind.BUCKET), prefix_range_end(kind_prefix(Kind.BUCKET)))
    schemes = [decode_bucket(value).scheme for _, value in buckets]
    schemes += [one.storage_class.scheme for one in all_storage_classes(counters.rows).values()]
    reason = describe_disk_shortage(scheme, after) or describe_new_disk_shortage(
        dict.fromkeys(schemes), counters.disks.values(), after
    )
    if reason is None and counters.state.level >= 4:
        stored_schemes = [
            coding for coding in erasure_schemes_in_use(counters.rows, space, _STRIPES_READ_MAX) if not coding.pool
        ]
        if reason := describe_new_disk_shortage(stored_schemes, counters.disks.values(), after):
            reason += (
                ". Stored data still has this former coding; add disks, or try again when it is rewritten and freed,"
                " so that `trilith status --all` does not name the coding"
            )
    return after if reason is None else refused("LayoutTooSmall", reason)


def _disks_with_pool_assigned(counters: Counters, pool: int, disk_ids: tuple[bytes, ...]) -> list[Disk]:
    return [
        replace(disk, pool=pool if disk.disk_id in disk_ids else 0 if disk.pool == pool else disk.pool)
        for disk in counters.disks.values()
    ]


def _write_changed_disks(counters: Counters, space: int, disks: list[Disk]) -> Done:
    for disk in disks:
        if disk != counters.disks[disk.disk_id]:
            counters.put_disk(disk)
    return Done(counters.next_revision(space))
