"""Formats an empty folder as the disk of a chunk daemon."""

import secrets
from pathlib import Path

from chunkd.store import layout
from cluster.config import ChunkdConfig, Config
from cluster.errors import Refused

DISK_ID_BYTES = 16


def prepare_first_disk(directory: Path, cluster_id: str, *, only_check: bool = False) -> str:
    """Format the first disk of a new daemon, and return the id of the disk. With `only_check`, nothing is written.

    A folder that is already a disk of the cluster is left unchanged: either the command that adds the daemon was
    interrupted, or the disk was removed from the cluster and is being added again.

    Raises Refused (DiskNotEmpty, BadFormat, or OtherCluster for a disk of another cluster), and OSError.
    """
    try:
        found = layout.read_format(directory)
    except Refused as error:
        if error.code != "NoDisk":
            raise
        disk_id = secrets.token_hex(DISK_ID_BYTES)
        if only_check:
            layout.require_empty_folder(directory)
        else:
            layout.format_disk(directory, cluster_id, disk_id)
        return disk_id
    if found.cluster_id != cluster_id:
        raise Refused("OtherCluster", f"{directory} is a disk of cluster {found.cluster_id}")
    return found.disk_id


def prepare_replacement(config: Config, node: ChunkdConfig) -> str:
    """Format a replacement disk for a daemon, and return the new disk id.

    Raises the same errors as `layout.format_disk`.
    """
    disk_id = secrets.token_hex(DISK_ID_BYTES)
    layout.format_disk(config.path(node.directory), config.cluster_id, disk_id, node.name)
    return disk_id
