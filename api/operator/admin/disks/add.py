"""Registers a new disk, or restores a removed one. After an interruption at any point, plan and apply again."""

from collections.abc import Collection

import msgspec

from api.operator.admin.action import Plan
from api.operator.admin.disks.movement import zone_warnings
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.hints import replace_disk_command
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RegisterDisk, RemoveDisk
from metaraft.protocol.model import Disk


class DiskAdditionPlan(Plan, frozen=True):
    """A plan to register `disk`. `returns` is true if the disk was removed earlier and is now being restored."""

    disk: Disk
    returns: bool = False


def plan_disk_addition(config: Config, disks: Collection[Disk], disk: Disk) -> DiskAdditionPlan:
    """Plan to add `disk` to `disks`, which include the removed disks.

    Raises Refused (DiskExists) if a different disk is in use under the same node name.
    """
    if any(other.node == disk.node and other.disk_id != disk.disk_id and other.state != "removed" for other in disks):
        raise Refused(
            "DiskExists",
            f"{disk.node} is registered with a different disk; to use the new disk, "
            f"run {replace_disk_command(disk.node, config.base)}",
        )
    known = next((other for other in disks if other.disk_id == disk.disk_id), None)
    if known is not None and known.state != "removed":  # keep the zone and weight that an operator has set
        return DiskAdditionPlan(msgspec.structs.replace(disk, zone=known.zone, weight=known.weight))
    return DiskAdditionPlan(disk, returns=known is not None, warnings=tuple(zone_warnings(config, disks, disk)))


async def apply_disk_addition(meta: MetaCalls, plan: DiskAdditionPlan) -> None:
    """Register the planned disk in the metadata, and restore it if it was removed earlier."""
    await meta.commit(RegisterDisk(plan.disk))
    # Restore the disk last, because a retry after an interruption detects unfinished work by the disk's state
    # "removed".
    if plan.returns:
        await meta.commit(RemoveDisk(plan.disk.disk_id, restore=True, active=True))
