"""Prevents a backup from being written into the empty mount point of a drive that is not mounted.

For each backup folder, each host records the mount on which it last wrote. If the backup is gone but a dedicated drive
is mounted there again, that drive was emptied or replaced, and the backup starts from scratch.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from api.host.backup.opening import backup_root_folder
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused
from cluster.volumes import describe_mount, volume_of_folder
from metaraft.protocol.commands.backups import DESTINATIONS_MAX

_FILE = "backup-mounts.json"


def require_mounted_drive(config: Config, folder: str, *, has_runs: bool) -> None:
    """Check that the drive of a backup folder appears to be mounted. Raises Refused (BadDestination) otherwise.

    `has_runs` is true if the cluster has recorded a backup in that folder. May also raise OSError.
    """
    known, mount = _read_recorded_mounts(config).get(folder), _dedicated_mount(config, folder)
    if backup_root_folder(folder).is_dir():
        if mount or not known:
            return
        fault = f"{folder} was on a drive of its own at the last backup, but is now on the system drive or a data drive"
    elif not (has_runs or known) or mount == known != "":
        return
    else:
        fault = f"this host has no backup in {folder}"
    raise Refused("BadDestination", f"{fault}; its drive may not be mounted. `--force` writes there anyway")


def record_backup_mount(config: Config, folder: str) -> None:
    with suppress(OSError):  # without a record of the mount, an empty backup folder is refused, which is safe
        known, mount = _read_recorded_mounts(config), _dedicated_mount(config, folder)
        if known.pop(folder, "") != mount:
            newest = [*known.items(), (folder, mount)][-DESTINATIONS_MAX:]
            Path(config.home, config.run, _FILE).write_bytes(msgspec.json.encode(dict(newest)))


def _read_recorded_mounts(config: Config) -> dict[str, str]:
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode(Path(config.home, config.run, _FILE).read_bytes(), type=dict[str, str])
    return {}


def shares_file_system_with_cluster(config: Config, folder: Path) -> bool:
    """Return whether a folder is on a file system that also stores the cluster's data or metadata."""
    used = [config.home, *(one.directory for one in config.chunkd), *(one.directory for one in config.member)]
    return volume_of_folder(folder).file_system in {volume_of_folder(config.path(one)).file_system for one in used}


def _dedicated_mount(config: Config, folder: str) -> str:
    """Return the mount that contains a backup folder, or "" if the system or the cluster also uses that file system."""
    root = backup_root_folder(folder)
    nearest = next(filter(os.path.isdir, (root, *root.parents)))
    return (
        ""
        if shares_file_system_with_cluster(config, nearest) or volume_of_folder(nearest) == volume_of_folder(Path("/"))
        else describe_mount(nearest)
    )
