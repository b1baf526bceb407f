"""Applies the commands that register, change, replace and remove disks. Does no I/O (see `metaraft.state.machine`).

Rules:
* An empty disk always gets a new id (`chunkd.store.layout`), so no chunk row lists it for replicas that it has lost.
* A replaced disk gets the state `removed`, and its replicas and acknowledgements stop counting immediately. Chunk rows
  still list the disk until they are rewritten, so code that reads holders must check `Counters.is_disk_registered`.
* A removed disk may return in place of the disk that replaced it. The returned disk still has every chunk whose row
  lists it, for two reasons. Removed disks get no requests to delete chunks. And a row drops removed disks when its
  chunk is marked as garbage or referenced again.
"""

import msgspec

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.disks import (
    ChangeDisk,
    RecordDiskDown,
    RegisterDisk,
    RemoveDisk,
    RenameZone,
    ReplaceDisk,
)
from metaraft.protocol.commands.steward import RecordUnderReplicated, ReportRepair
from metaraft.protocol.model import Disk, UnderReplicated
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import DISK_ID_BYTES, Kind, space_key
from metaraft.state.counters import Counters

DISKS_MAX = 1024
"""The maximum number of registered disks. There is a limit because the response `SpaceFound` lists all disks."""

NODE_NAME_BYTES_MAX = 255

_decode_under_replicated = msgspec.msgpack.Decoder(UnderReplicated).decode


def register_disk(counters: Counters, space: int, command: RegisterDisk) -> Result:
    """Register a new disk. For a known disk, update only its location and weight."""
    disk = command.disk
    known = counters.disks.get(disk.disk_id)
    invalid = _check_disk_fields(disk) or (_check_disk_limit(counters) if known is None else None)
    if invalid is not None:
        return invalid
    state, since, seat = ("active", None, b"") if known is None else (known.state, known.down_since_ms, known.seat)
    renewed = msgspec.structs.replace(
        disk, state=state, down_since_ms=since, seat=seat, pool=known.pool if known else 0
    )
    if known is not None:
        renewed = msgspec.structs.replace(renewed, capacity=known.capacity, drive=known.drive)
    if renewed == known:
        return Done(counters.revision(space))
    counters.put_disk(renewed)
    return Done(counters.next_revision(space))


def replace_disk(counters: Counters, space: int, command: ReplaceDisk) -> Result:
    """Register a disk as the replacement of another disk, whose replicas stop counting.

    The new disk joins the storage class of the old disk.
    """
    disk, old = command.disk, counters.disks.get(command.disk_id)
    invalid = _check_disk_fields(disk)
    if invalid is not None:
        return invalid
    if old is None or old.state == "removed":
        return refused("NoSuchDisk", f"there is no disk {command.disk_id.hex()} that could be replaced")
    if counters.is_disk_registered(disk.disk_id):
        return refused("DiskExists", f"disk {disk.disk_id.hex()} is in use already")
    changed = _check_disks_still_registered(counters, command.others)
    if changed is not None:
        return changed
    counters.put_disk(msgspec.structs.replace(old, state="removed", down_since_ms=None))
    seat = old.seat or old.disk_id
    # `seat` is the id of the original disk in a chain of replacements. It is empty for the original disk itself, also
    # when that disk returns.
    seat = b"" if seat == disk.disk_id else seat
    counters.put_disk(msgspec.structs.replace(disk, state="active", down_since_ms=None, seat=seat, pool=old.pool))
    return _request_replica_scan(counters, space)


def change_disk(counters: Counters, space: int, command: ChangeDisk) -> Result:
    """Change the weight, zone, state, capacity or drive of a registered disk."""
    disk = counters.disks.get(command.disk_id)
    if disk is None or disk.state == "removed":
        return _no_such_disk(command.disk_id)
    changes = {name: getattr(command, name) for name in ("weight", "zone", "state", "capacity", "drive")}
    changed = msgspec.structs.replace(disk, **{name: value for name, value in changes.items() if value is not None})
    invalid = _check_disk_fields(changed)
    if invalid is not None:
        return invalid
    if changed == disk:
        return Done(counters.revision(space))
    counters.put_disk(changed)
    return Done(counters.next_revision(space))


def rename_zone(counters: Counters, space: int, command: RenameZone) -> Result:
    """Rename a zone. Removed disks get the new name too, because they may return.

    Returns the error ZoneExists if the new name is in use, so two zones are never merged.
    """
    disks = sorted(counters.disks.values(), key=lambda disk: disk.disk_id)
    renamed = [msgspec.structs.replace(disk, zone=command.name) for disk in disks if disk.zone == command.zone]
    if not renamed:
        return Done(counters.revision(space))
    if any(disk.zone == command.name and disk.state != "removed" for disk in disks):
        return refused("ZoneExists", f"there is a zone {command.name} already")
    if (invalid := _check_disk_fields(renamed[0])) is not None:
        return invalid
    for disk in renamed:
        counters.put_disk(disk)
    return Done(counters.next_revision(space))


def remove_disk(counters: Counters, space: int, command: RemoveDisk) -> Result:
    """Remove a disk without a replacement, or restore a removed disk."""
    disk = counters.disks.get(command.disk_id)
    if disk is None:
        return _no_such_disk(command.disk_id)
    if (disk.state == "removed") != command.restore:
        return Done(counters.revision(space))
    if command.restore:
        counters.put_disk(msgspec.structs.replace(disk, state="active" if command.active else "draining"))
        return _request_replica_scan(counters, space)
    changed = _check_disks_still_registered(counters, command.others)
    if changed is not None:
        return changed
    counters.put_disk(msgspec.structs.replace(disk, state="removed", down_since_ms=None))
    return _request_replica_scan(counters, space)


def record_disk_down(counters: Counters, space: int, command: RecordDiskDown) -> Result:
    """Record the time since which a disk's daemon has not responded."""
    disk = counters.disks.get(command.disk_id)
    if disk is None or disk.state == "removed":
        return _no_such_disk(command.disk_id)
    if disk.down_since_ms == command.since_ms:
        return Done(counters.revision(space))
    counters.put_disk(msgspec.structs.replace(disk, down_since_ms=command.since_ms))
    return Done(counters.next_revision(space))


def record_repair_progress(counters: Counters, space: int, command: ReportRepair) -> Result:
    """Store the repair progress that a steward reports."""
    counters.rows.put(space_key(space, Kind.REPAIR), encode_row(command.progress))
    return Done(counters.next_revision(space))


def _no_such_disk(disk_id: bytes) -> Failed:
    return refused("NoSuchDisk", f"there is no disk {disk_id.hex()} in use")


def _check_disks_still_registered(counters: Counters, others: tuple[bytes, ...]) -> Failed | None:
    for other in others:
        if not counters.is_disk_registered(other):
            message = f"disk {other.hex()}, which has replicas of the same chunks, was replaced meanwhile"
            return refused("DisksChanged", message)
    return None


def _request_replica_scan(counters: Counters, space: int) -> Done:
    """Record that a replica scan is needed, because a disk was removed, replaced or restored."""
    revision = counters.next_revision(space)
    counters.rows.put(space_key(space, Kind.UNDER_REPLICATED), encode_row(UnderReplicated(revision)))
    return Done(revision)


def record_more_replicas_needed(counters: Counters, space: int, revision: int) -> None:
    """Record that chunks were converted to a scheme that needs more replicas than they have.

    After that, only a replica scan that starts at `revision` or later can show that no chunk is under-replicated.
    """
    key = space_key(space, Kind.UNDER_REPLICATED)
    row = counters.rows.get(key)
    before = UnderReplicated(revision) if row is None else _decode_under_replicated(row)
    counters.rows.put(key, encode_row(msgspec.structs.replace(before, grown=revision)))


def record_replica_scan_result(counters: Counters, space: int, command: RecordUnderReplicated) -> Result:
    """Store the number of under-replicated chunks that a replica scan has found, or delete the row if there are none.

    Returns the error DisksChanged if a disk was replaced after the scan had started.
    """
    key = space_key(space, Kind.UNDER_REPLICATED)
    row = counters.rows.get(key)
    if row is None and command.chunks == 0:
        return Done(counters.revision(space))
    before = UnderReplicated(command.revision) if row is None else _decode_under_replicated(row)
    if command.revision < before.since:
        return refused("DisksChanged", f"a disk was replaced at revision {before.since}, after the count had begun")
    after = UnderReplicated(before.since, command.chunks, command.lost, before.grown)
    if command.chunks == 0 and command.revision < before.grown:
        # The replica scan started before a redundancy scheme changed, so another scan is needed.
        after = UnderReplicated(before.since, grown=before.grown)
    if after.chunks == 0:
        counters.rows.delete(key)
    elif after != before:
        counters.rows.put(key, encode_row(after))
    else:
        return Done(counters.revision(space))
    return Done(counters.next_revision(space))


def _check_disk_fields(disk: Disk) -> Failed | None:
    if len(disk.disk_id) != DISK_ID_BYTES:
        return refused("InvalidDisk", f"a disk id has {DISK_ID_BYTES} bytes, not {len(disk.disk_id)}")
    for name in (disk.node, disk.zone):
        if not 0 < len(name.encode()) <= NODE_NAME_BYTES_MAX:
            return refused("InvalidDisk", f"node and zone have 1 to {NODE_NAME_BYTES_MAX} bytes, not {name!r}")
    if disk.weight < 0:
        return refused("InvalidDisk", f"a disk's weight is not negative, not {disk.weight}")
    return None


def _check_disk_limit(counters: Counters) -> Failed | None:
    count = sum(disk.state != "removed" for disk in counters.disks.values())
    if count < DISKS_MAX:
        return None
    return refused("TooManyDisks", f"there are {count} disks; at most {DISKS_MAX} are possible")
