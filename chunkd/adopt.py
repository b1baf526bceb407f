"""Transfers a disk from an old cluster to the cluster that was restored from its backup.

Rules:
* The disk keeps its id, by which the restored metadata refers to it; only its cluster id changes. From then on daemons
  of the old cluster refuse the folder. Its files and packs stay as they are.
* A folder in use by a daemon is refused, and the folder stays locked until the disk has changed its cluster.
* Deleted chunks that are still in the trash are restored first. The restored metadata is older than the disk, so it may
  refer to chunks that were deleted after the backup. Restored chunks that nothing refers to are later deleted again as
  orphans. The trash is restored only when the disk changes its cluster, so chunks that the new cluster has deleted stay
  deleted.
* No chunk keeps an old `seen` revision. As after any start, the daemon deletes nothing before it receives the current
  revision, and counts all its chunks as seen at that revision. The current revision is above every revision that the
  old cluster issued.
* An adoption that was interrupted at any point may be repeated. The cluster id changes last, and atomically.
"""

from pathlib import Path

import msgspec

from chunkd.store import layout as folder
from chunkd.store.contents import live_chunk_names, restore_trash
from chunkd.store.layout import Layout
from cluster.disk import Disk, lock_folder
from cluster.errors import Refused


class AdoptedDisk(msgspec.Struct, frozen=True):
    """The result of adopting a disk: its id, its previous cluster, its number of replicas, and how many of those
    replicas were restored from its trash."""

    disk_id: str
    cluster_id: str
    chunks: int
    taken_back: int = 0


def describe_disk(directory: Path, disk: Disk | None = None) -> AdoptedDisk:
    """Describe the disk in a folder without changing anything.

    Raises Refused (NoDisk, BadFormat) if the folder is not a valid disk, and OSError if it cannot be read.
    """
    found = folder.read_format(directory)
    return AdoptedDisk(found.disk_id, found.cluster_id, _count_chunks(disk or Disk(), Layout(directory)))


def adopt(directory: Path, cluster_id: str, disk: Disk | None = None) -> AdoptedDisk:
    """Assign the disk to the given cluster, and return a description that has the disk's previous cluster id. A disk
    that already belongs to the cluster is left unchanged.

    Raises Refused if the folder is not a valid disk (NoDisk, BadFormat) or a daemon uses it (DiskInUse), and OSError.
    """
    disk = disk or Disk()
    layout = Layout(directory)
    found = folder.read_format(directory)
    lock = lock_folder(
        directory,
        busy=Refused(
            "DiskInUse", f"{directory} is in use by a chunk daemon; stop the cluster {found.cluster_id} first"
        ),
    )
    try:
        found = folder.read_format(directory)  # read again under the lock, in case the disk's format file has changed
        taken_back = 0
        if found.cluster_id != cluster_id:
            folder.repair_layout(disk, layout)
            taken_back = restore_trash(directory, disk)
            disk.sync_filesystem(directory)
            folder.write_format(disk, layout, cluster_id, found.disk_id)
        return AdoptedDisk(found.disk_id, found.cluster_id, _count_chunks(disk, layout), taken_back)
    finally:
        disk.close(lock)


def _count_chunks(disk: Disk, layout: Layout) -> int:
    return sum(1 for _ in live_chunk_names(layout.root, disk))
