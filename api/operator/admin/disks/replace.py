"""Replaces the disk of a chunk daemon.

Rules:
* The new disk is either empty, or a disk that was replaced earlier and has returned.
* The replacement is refused if a chunk would lose its last good replica. A replica on another disk counts if that
  disk's daemon confirms it during the check. The replacement is also refused if one of those disks is replaced after
  the check.
* The old disk is restored if a chunk has no other replica after the replacement
  (`api.operator.admin.disks.last_replicas`). The new disk stays in use, because it may already have chunks. Repeating
  the command then removes the old disk.
"""

import msgspec

from api.core.data.space import disks_in_use, disks_of_node
from api.operator.admin.action import Admin, Plan, Risk
from api.operator.admin.check.consistency import Report
from api.operator.admin.disks.last_replicas import (
    find_chunks_on_other_disks,
    removed_disks,
    undo_disk_removal_if_unsafe,
)
from cluster.config import ChunkdConfig
from cluster.errors import Refused
from cluster.local.hints import replica_repair_command
from cluster.text import plural
from metaraft.protocol.commands.disks import RemoveDisk, ReplaceDisk
from metaraft.protocol.model import Disk


class DiskReplacementPlan(Plan, frozen=True):
    """A plan to replace the `old` disk of the daemon `name`.

    `found` is the id of the disk that the daemon currently uses, or None if the daemon is not running. `report` is the
    result of searching the disks in `others` for the old disk's chunks.
    """

    name: str
    old: Disk
    found: bytes | None
    report: Report
    others: tuple[bytes, ...]


async def plan_disk_replacement(admin: Admin, node: ChunkdConfig, disk_id: str | None = None) -> DiskReplacementPlan:
    """Plan to replace the registered disk of a daemon with the disk that the daemon currently uses.

    Raises Refused if no registered disk matches (NoSuchDisk) or several do (WhichDisk).
    """
    known = disks_of_node(await admin.read_space(), node.name, bytes.fromhex(node.disk_id))
    if disk_id is not None:
        known = [disk for disk in known if disk.disk_id.hex() == disk_id.lower()]
    if not known:
        raise Refused(
            "NoSuchDisk",
            f"{node.name} has no such disk registered; a node's first disk is registered automatically, "
            "without this command",
        )
    if len(known) > 1:
        several = ", ".join(disk.disk_id.hex() for disk in known)
        message = f"several disks are registered under {node.name}: {several}; choose one with --disk-id"
        raise Refused("WhichDisk", message)
    (old,) = known
    found = current_disk_id(admin, node.name)
    report, others = (
        (Report(), ()) if found == old.disk_id else await find_chunks_on_other_disks(admin, old.disk_id, node.name)
    )
    return DiskReplacementPlan(
        node.name, old, found, report, others, risk=_replacement_risk(report, node.name, old, admin.config.base)
    )


async def apply_disk_replacement(
    admin: Admin, plan: DiskReplacementPlan, disk_id: bytes, *, lose_chunks: bool = False
) -> None:
    """Register the disk `disk_id` as the replacement of the old disk.

    Raises Refused: DiskInUse if it is the old disk, DiskExists if it is already registered elsewhere, DisksChanged if
    the other disks have changed since the plan, and LastCopies if the old disk has the last replica of a chunk.
    """
    plan.raise_if_risky(accepted=lose_chunks)
    old = plan.old.disk_id
    if disk_id == old:
        raise Refused(
            "DiskInUse", f"{plan.name} is still using its registered disk {old.hex()}, so there is nothing to replace"
        )
    if any(disk.disk_id == disk_id and disk.node == plan.name for disk in disks_in_use(await admin.read_space())):
        # The new disk is already registered, and the old disk was restored after an earlier attempt.
        await admin.meta.commit(RemoveDisk(old, plan.others))
    else:
        new = msgspec.structs.replace(plan.old, disk_id=disk_id, node=plan.name, state="active")
        await admin.meta.commit(ReplaceDisk(old, new, plan.others))
    if not lose_chunks:
        await _restore_disk_with_last_replicas(admin, plan.name, [old], plan.others)


async def finish_interrupted_replacement(admin: Admin, node: ChunkdConfig) -> None:
    """Complete a replacement that may have been interrupted after its commit.

    Raises Refused (LastCopies) if a replaced disk had to be restored because it has the last replica of a chunk.
    """
    replaced = removed_disks(await admin.read_space(), node.name, bytes.fromhex(node.disk_id))
    await _restore_disk_with_last_replicas(admin, node.name, replaced, ())


def current_disk_id(admin: Admin, name: str) -> bytes | None:
    """Return the id of the disk that the daemon `name` currently uses, or None if the daemon does not respond."""
    state = next(state for state in admin.nodes.status() if state.name == name)
    return state.status.disk_id if state.connected and state.status is not None else None


def describe_objects_at_risk(report: Report) -> str:
    """Describe how many objects would be lost with the old disk."""
    objects = plural(report.objects_missing, "object or upload has", "objects or uploads have")
    return f"{objects} chunks whose last good replica is on the old disk"


def _replacement_risk(report: Report, name: str, old: Disk, folder: str) -> Risk | None:
    if not report.objects_missing and not report.untraced:
        return None
    down = f"{', '.join(report.silent)} did not respond, and may have replicas: start them. " if report.silent else ""
    return Risk(
        "LastCopies",
        f"{describe_objects_at_risk(report)} of {name}, {old.disk_id.hex()}",
        f"{down}Mount the old disk again, or a copy of it, and run this command again if {name} does not start "
        f"automatically; then {replica_repair_command(folder)} creates replicas of the chunks, "
        "and the disk can be replaced. Or accept the loss with --lose-chunks",
    )


async def _restore_disk_with_last_replicas(
    admin: Admin, name: str, replaced: list[bytes], others: tuple[bytes, ...]
) -> None:
    """Restore a replaced disk if it has the last replica of a chunk, and then raise Refused (LastCopies)."""
    restored = await undo_disk_removal_if_unsafe(admin.meta, replaced, others)
    if restored is not None:
        raise Refused(
            "LastCopies",
            f"the metadata lists only the old disk of {name}, {restored.hex()}, for some chunks, so that disk is "
            f"registered again. {replica_repair_command(admin.config.base)} searches the other disks for these chunks; "
            "then run this command again. Or accept the loss with --lose-chunks",
        )
