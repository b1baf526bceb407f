"""Collects the planner's input (`cluster.planner`) from a server's folders, disks and records."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from cluster.config import Config
from cluster.disk import total_and_free_bytes
from cluster.local.server_layout import ServerLayout, default_redundancy
from cluster.planner.model import Choices, Drive, Server
from cluster.volumes import is_on_spinning_drive, volume_of_folder
from cluster.work_folder import ServerFolder


class DiskSpace(NamedTuple):
    """A disk's weight and space. `total_bytes` is 0 if the disk does not work. See `Drive` for `is_reserved`."""

    weight: int
    total_bytes: int = 0
    free_bytes: int = 0
    is_reserved: bool = False


def measure_new_drive(folder: Path) -> Drive:
    """Return the drive of a folder that has no data yet, and need not exist. Blocks, and raises OSError if the drive
    fails."""
    existing = next(one for one in (folder, *folder.parents) if one.exists())
    (total, free), volume = total_and_free_bytes(existing), volume_of_folder(existing)
    spins = is_on_spinning_drive(existing)
    return Drive(str(folder), total, free, total - free, spins, file_system=volume.file_system, device=volume.drive)


def disk_of_folder(config: Config, folder: ServerFolder) -> str:
    """Return the name of the disk in a server's folder, or the empty string if it has none."""
    return next((node.name for node in config.chunkd if node.name in folder.nodes), "")


def describe_server(
    config: Config,
    layout: ServerLayout,
    choices: Choices,
    folders: Iterable[ServerFolder],
    disks: Mapping[str, DiskSpace],
) -> Server:
    """Return the current state of a server, without its buckets. `disks` is keyed by name. Does no I/O."""
    by_disk = {disk_of_folder(config, one): one for one in folders}
    names = [node.name for node in config.chunkd if node.name in by_disk]
    smallest = min((one.total_bytes for one in disks.values() if one.total_bytes and one.weight), default=0)
    drives = []
    for name in names:
        folder, disk = by_disk[name], disks.get(name, DiskSpace(0))
        recorded_total, other = layout.sizes.get(name, (smallest, 0))
        total = disk.total_bytes or recorded_total
        drives.append(
            Drive(
                folder.path,
                total,
                disk.free_bytes,
                other if total >= recorded_total else 0,  # a smaller disk has a capacity limit, or another drive
                folder.spins,
                folder.works and bool(disk.total_bytes),
                folder.file_system,
                folder.device,
                has_objects=bool(disk.weight) and not disk.is_reserved,
                members=sum(node.name in folder.nodes for node in config.member),
                is_reserved=disk.is_reserved,
            )
        )
    default = default_redundancy(config, sum(one.has_objects for one in drives))
    return Server(tuple(drives), choices, default, limits=config.limits)
