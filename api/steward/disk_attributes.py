"""Synchronizes two attributes of disks, their capacity and their drive, between the metadata and the daemons.

* A daemon receives the capacity stored in the metadata, so a new drive has the capacity of the drive that it replaces.
  The row of an old disk may lack the capacity, which is then copied from the daemon.
* Disks of a zone that share a drive get a common label, so that placement separates them. The system's names for drives
  change at each boot, so the label is the lowest id of those disks.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress

import trio

from api.core.data.layout import group_by
from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use
from cluster.errors import TrilithError, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk, SpaceInfo


async def sync_disk_attributes(meta: MetaCalls, nodes: Nodes, space: SpaceInfo) -> None:
    """Synchronize each disk's capacity and drive label between the metadata and the last status of its daemon.

    Raises the errors of the metadata client.
    """
    disks, drives, changes = disks_in_use(space), {}, []
    for disk in disks:
        node = nodes.node(disk.disk_id)
        status = nodes.last_status(node) if node is not None and node.connected else None
        if node is None or status is None or status.disk_id != disk.disk_id:
            continue
        drives[disk.disk_id] = status.volume.drive
        if status.capacity == (disk.capacity or 0) or status.state not in ("ok", "full"):
            continue
        if disk not in (await nodes.space.read(since=trio.current_time())).disks:
            return  # an operator has just changed the disk, so the data read here is stale
        if disk.capacity is None:
            changes.append(ChangeDisk(disk.disk_id, capacity=status.capacity))
        else:
            with suppress(TrilithError):  # the next synchronization of the disk attributes tries again
                await node.set_capacity(disk.capacity, deadline=meta.deadline())
    for change in changes + drive_label_changes(disks, drives):
        with suppress_refused("NoSuchDisk"):
            await meta.commit(change)


def drive_label_changes(disks: Collection[Disk], drives: Mapping[bytes, str]) -> list[ChangeDisk]:
    """Return the commands that update the disks' drive labels. `drives` has the system's name for the drive of each
    disk that responds. Does no I/O."""
    if len(drives) < len(disks):  # keep the drive labels, so that no chunk moves merely because a disk is down
        return []
    groups = group_by(disks, lambda disk: (disk.zone, drives[disk.disk_id] or disk.disk_id)).values()
    # Disks need drive labels only if a zone has several drives. Otherwise, placing replicas in different zones already
    # puts them on different drives.
    has_choice = len(groups) > len({disk.zone for disk in disks})
    changes = []
    for group in groups:
        label = min(disk.disk_id for disk in group) if has_choice and len(group) > 1 else b""
        changes += [ChangeDisk(disk.disk_id, drive=label) for disk in group if disk.drive != label]
    return changes
