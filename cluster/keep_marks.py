"""The marks by which a member tells the chunk daemons of its host to erase nothing, not even their trash. Blocking.

A member sets the empty file `mirrors/CLUSTER.SLOT.keep` on each disk while it knows of a newer state of the metadata.
"""

from collections.abc import Iterable
from pathlib import Path

from cluster.disk import sync_directory
from cluster.mirror_folders import MIRRORS


def is_kept(disk: Path, cluster_id: str) -> bool:
    return any((disk / MIRRORS).glob(f"{cluster_id}.*.keep"))


def set_mark(disk: Path, cluster_id: str, slot: int) -> None:
    """Raises OSError."""
    (disk / MIRRORS).mkdir(mode=0o700, exist_ok=True)
    (disk / MIRRORS / f"{cluster_id}.{slot}.keep").touch(0o600)
    sync_directory(disk / MIRRORS)
    sync_directory(disk)


def clear_marks(disk: Path, cluster_id: str, but: Iterable[int] = ()) -> None:
    """Remove the marks of all clusters. The slots in `but` of this cluster keep their marks. Raises OSError."""
    kept = {f"{cluster_id}.{slot}.keep" for slot in but}
    for mark in (disk / MIRRORS).glob("*.keep"):
        if mark.name not in kept:
            mark.unlink(missing_ok=True)
