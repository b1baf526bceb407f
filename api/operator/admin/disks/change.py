"""Changes the weight, the zone or the capacity of a disk, or drains it."""

import sys

import trio
from msgspec.structs import replace

from api.core.data.space import disks_in_use, disks_of_node
from api.operator.admin.action import Admin, Plan, Risk
from api.operator.admin.disks.movement import (
    DataMovement,
    estimate_drain_movement,
    why_disk_is_needed,
    why_disks_cannot_hold_schemes,
    zone_warnings,
)
from api.operator.admin.disks.server_state import find_removable_folder
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.limits import CHUNK_BYTES
from cluster.local.server_layout import read_layout
from cluster.text import human_bytes
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk, SpaceInfo

SET_CAPACITY_TIMEOUT_S = 600.0
"""The time that a daemon may take to add up the sizes of its files when its capacity is set."""


_ADVICE = "Add a disk first, or use --force"


class DiskChangePlan(Plan, frozen=True):
    """A plan to change a disk.

    `disk` is the disk after `command`, which is None if only the `capacity` changes. `moved` is the data that must
    leave the disk if it is to be emptied.
    """

    disk: Disk
    command: ChangeDisk | None
    moved: DataMovement
    capacity: int | None = None


async def plan_disk_change(
    admin: Admin, name: str, *, weight: int | None = None, zone: str | None = None, capacity: int | None = None
) -> DiskChangePlan:
    """Plan to set the weight, the zone or the capacity of the disk `name`.

    Raises Refused if the name matches no disk (UnknownNode) or several (WhichDisk), or if the capacity is below the
    reserve (CapacityTooSmall). Raises Unavailable (NotConnected) if a capacity is set while the daemon is down.
    """
    info = await admin.read_space()
    disk = find_disk(info, name, admin.config)
    changed = replace(disk, weight=disk.weight if weight is None else weight, zone=disk.zone if zone is None else zone)
    if capacity is not None:
        _daemon_for_capacity_change(admin, disk, capacity)
    moved, risk = await _assess_emptying_disk(admin, disk) if weight == 0 else (DataMovement(), None)
    if (
        risk is None
        and zone is not None
        and (reason := await why_disks_cannot_hold_schemes(admin, info.disks, changed))
    ):
        risk = Risk("CodingNotCarried", reason, _ADVICE)
    warnings = () if zone is None else tuple(zone_warnings(admin.config, info.disks, changed))
    command = None if weight is None and zone is None else ChangeDisk(disk.disk_id, weight=weight, zone=zone)
    return DiskChangePlan(changed, command, moved, capacity, risk=risk, warnings=warnings)


async def plan_drain(admin: Admin, name: str, *, cancel: bool = False) -> DiskChangePlan:
    """Plan to start or cancel the drain of a disk.

    Raises Refused if the name matches no disk (UnknownNode) or several (WhichDisk).
    """
    disk = find_disk(await admin.read_space(), name, admin.config)
    moved, risk = (DataMovement(), None) if cancel else await _assess_emptying_disk(admin, disk)
    if cancel and disk.node in (layout := read_layout(admin.config)).leaving and not layout.cancel:
        advice = f"Cancel that change instead: `trilith disk remove {disk.node} --cancel`"
        risk = Risk("CannotCancel", f"the server is removing {disk.node}, and would drain it again", advice)
    command = ChangeDisk(disk.disk_id, state="active" if cancel else "draining")
    return DiskChangePlan(replace(disk, state=command.state), command, moved, risk=risk)


async def apply_disk_change(admin: Admin, plan: DiskChangePlan, *, force: bool = False) -> None:
    """Apply a planned change to a disk.

    Raises Refused (CannotDrain, CodingNotCarried) if the plan has a risk and `force` is false, and Unavailable
    (NotConnected) if a capacity is set while the daemon is down.
    """
    plan.raise_if_risky(accepted=force)
    if plan.capacity is not None:
        node = _daemon_for_capacity_change(admin, plan.disk, plan.capacity)
        capacity = min(plan.capacity, sys.maxsize)
        # Commit the new capacity before sending it to the chunk daemon, because the steward applies the capacity that
        # is in the metadata.
        await admin.meta.commit(ChangeDisk(plan.disk.disk_id, capacity=capacity))
        await node.set_capacity(capacity, deadline=trio.current_time() + SET_CAPACITY_TIMEOUT_S)
    if plan.command is not None:
        await admin.meta.commit(plan.command)


def configured_disk_id(config: Config, name: str) -> bytes:
    """Return the disk id in the configuration of the node `name`, or empty bytes if the node is not configured."""
    return next((bytes.fromhex(node.disk_id) for node in config.chunkd if node.name == name), b"")


def find_disk(info: SpaceInfo, name: str, config: Config) -> Disk:
    """Return the disk of the node `name`.

    An adopted disk may be registered under another name, and is then found by its configured id. Raises Refused if no
    disk matches (UnknownNode) or several do (WhichDisk).
    """
    found = disks_of_node(info, name, configured_disk_id(config, name))
    if not found:
        known = ", ".join(sorted(disk.node for disk in disks_in_use(info)))
        raise Refused("UnknownNode", f"no disk in use is named {name}; the disks are: {known}")
    if len(found) > 1:
        several = ", ".join(disk.disk_id.hex() for disk in found)
        raise Refused("WhichDisk", f"several disks are registered under {name}: {several}")
    return found[0]


async def _assess_emptying_disk(admin: Admin, disk: Disk) -> tuple[DataMovement, Risk | None]:
    moved = await estimate_drain_movement(admin, disk.disk_id)
    reason = await why_disk_is_needed(admin, disk, moved.bytes)
    if reason is None:
        return moved, None
    if find_removable_folder(admin.config, disk.node) is None:
        return moved, Risk("CannotDrain", reason, _ADVICE)
    advice = "Remove the disk without draining it, so that the server first adapts its buckets to the other drives"
    return moved, Risk("CannotDrain", reason, f"{advice}: `trilith disk remove {disk.node}`")


def _daemon_for_capacity_change(admin: Admin, disk: Disk, capacity: int) -> ChunkClient:
    """Validate a new capacity, and return the client of the daemon that must store it.

    Raises Refused (CapacityTooSmall) if the capacity is below the reserve plus two chunks, and Unavailable
    (NotConnected) if the daemon is down.
    """
    least = admin.config.limits.disk_reserve_bytes + 2 * CHUNK_BYTES
    if 0 < capacity < least:
        raise Refused(
            "CapacityTooSmall",
            f"the capacity must be at least {human_bytes(least)}, not {human_bytes(capacity)}, "
            "because limits.disk_reserve_bytes of it always stay free",
        )
    node = admin.nodes.node(disk.disk_id)
    if node is None or not node.connected:
        raise Unavailable(
            "NotConnected",
            f"cannot set the capacity of {disk.node}, because its chunk daemon does not respond: start it first",
        )
    return node
