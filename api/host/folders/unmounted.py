"""Keeps a host off the system drive if its drive is not mounted yet.

An existing server compares a new folder with its other folders instead (`api.host.folders.node_locations`).

Source: fstab(5).
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from api.host.folders.mount_records import describe_missing_mount
from cluster.config import FILE_NAME
from cluster.errors import Refused
from cluster.volumes import is_mount_point, unescape_mount_path

FSTAB = Path("/etc/fstab")


def refuse_unmounted_cluster_folder(folder: Path, others: Sequence[str]) -> None:
    """Check that the drive of the folder of `trilith up` is mounted. The `others` are the folders for disks and
    members, which matter only for a new host. Blocks, and raises Refused (NotMounted)."""
    if os.path.exists(folder / FILE_NAME):
        _refuse_missing_recorded_drives([folder])
    else:
        _refuse_missing_recorded_drives(folders := [folder, *map(Path, others)])
        _refuse_missing_listed_drives(folders)


def refuse_unmounted_drives(folders: Sequence[Path], metadata_drive: str = "") -> None:
    """Check that no folder of a new server is at or below a mount point without its drive. Blocks.

    Such a mount point had a drive at an earlier start, is listed in /etc/fstab, or is on the root file system while the
    same place of another folder has a drive, as with /mnt/d1/data and /mnt/d2/data. The mount point need not exist. The
    `metadata_drive` may be the system drive. Raises Refused (NotMounted).
    """
    _refuse_missing_recorded_drives(folders)
    _refuse_missing_listed_drives(folders)
    paths, root = [Path(os.path.realpath(one)) for one in folders], os.stat("/").st_dev
    mounted = [(path, next(filter(_is_mounted, (path, *path.parents)), Path("/"))) for path in paths]
    for path in (one for one in paths if not metadata_drive or one != Path(os.path.realpath(metadata_drive))):
        for other, point in (pair for pair in mounted if _device(pair[1]) != root):
            twin = Path(*path.parts[: len(point.parts)])
            is_alike = twin.parent == point.parent and path.relative_to(twin) == other.relative_to(point)
            # An automounter deletes the mount point of a drive that is not mounted.
            if is_alike and (_device(twin) or _device(twin.parent)) == root and not _is_mounted(twin):
                raise Refused(
                    "NotMounted",
                    f"a drive is mounted at {point}, but none at {twin}; mount it first. "
                    f"To store data on the system drive, specify a subfolder of {path}",
                )


def _refuse_missing_recorded_drives(folders: Sequence[Path]) -> None:
    for folder in folders:
        if reason := describe_missing_mount(folder):
            raise Refused("NotMounted", reason)


def _refuse_missing_listed_drives(folders: Sequence[Path]) -> None:
    paths = [Path(os.path.realpath(one)) for one in folders]
    for point in _listed_mount_points():
        if any(path.is_relative_to(point) for path in paths) and not _is_mounted(point):
            raise Refused("NotMounted", f"{FSTAB} lists a drive for {point}, but it is not mounted; mount it first")


def _listed_mount_points() -> list[Path]:
    with suppress(OSError):
        lines = (line.split() for line in FSTAB.read_text(errors="replace").splitlines())
        points = (fields[1] for fields in lines if len(fields) > 1 and not fields[0].startswith("#"))
        # The paths are not resolved, because another entry may be a network share that hangs.
        return [unescape_mount_path(one) for one in points if one.startswith("/")]
    return []


def _is_mounted(folder: Path) -> bool:
    with suppress(OSError):
        return folder == folder.parent or is_mount_point(folder)
    return False


def _device(folder: Path) -> int | None:
    with suppress(OSError):
        return folder.stat().st_dev
    return None
