"""Registers a new disk, or restores a removed one. After an interruption at any point, plan and apply again."""

from collections.abc import Collection

import msgspec

from api.operator.admin.action import Plan
from api.operator.admin.disks.movement import zone_warnings
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.hints import replace_disk
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RegisterDisk, RemoveDisk
from metaraft.protocol.model import Disk


class Addition(Plan, frozen=True):
    """The plan to register `disk`, which `returns` if it was removed before."""

    disk: Disk
    returns: bool = False


def plan_addition(config: Config, disks: Collection[Disk], disk: Disk) -> Addition:
    """Plan to add a disk to `disks`, which include the removed ones. Raises Refused (DiskExists)."""
    if any(other.node == disk.node and other.disk_id != disk.disk_id and other.state != "removed" for other in disks):
        raise Refused("DiskExists", f"{disk.node} has a new disk; {replace_disk(disk.node, config.base)} uses it")
    known = next((other for other in disks if other.disk_id == disk.disk_id), None)
    if known is not None and known.state != "removed":  # keep the zone and weight that an operator has set
        return Addition(msgspec.structs.replace(disk, zone=known.zone, weight=known.weight))
    return Addition(disk, returns=known is not None, warnings=tuple(zone_warnings(config, disks, disk)))


async def apply_addition(meta: MetaCalls, plan: Addition) -> None:
    """Register the disk."""
    await meta.commit(RegisterDisk(plan.disk))
    if plan.returns:  # last, because the next plan recognizes unfinished work by the state "removed"
        await meta.commit(RemoveDisk(plan.disk.disk_id, restore=True, active=True))
