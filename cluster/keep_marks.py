"""Marker files with which a metadata member stops the chunk daemons of its host from erasing anything, even their
trash.

A member creates the empty file `mirrors/CLUSTER.SLOT.keep` on each disk while it knows that metadata newer than its own
exists. All functions block.
"""

from collections.abc import Iterable
from pathlib import Path

from cluster.disk import sync_directory
from cluster.mirror_folders import MIRRORS


def has_no_erase_marker(disk: Path, cluster_id: str) -> bool:
    return any((disk / MIRRORS).glob(f"{cluster_id}.*.keep"))


def set_no_erase_marker(disk: Path, cluster_id: str, slot: int) -> None:
    """Create the marker file that stops a disk's chunk daemon from erasing data. Raises OSError if that fails."""
    (disk / MIRRORS).mkdir(mode=0o700, exist_ok=True)
    (disk / MIRRORS / f"{cluster_id}.{slot}.keep").touch(0o600)
    sync_directory(disk / MIRRORS)
    sync_directory(disk)


def clear_no_erase_markers(disk: Path, cluster_id: str, except_slots: Iterable[int] = ()) -> None:
    """Remove the marker files that forbid erasing chunks from a disk, whichever cluster wrote them. Keep only the
    markers of this cluster's members whose slot numbers are in `except_slots`.

    Raises OSError if a marker cannot be removed.
    """
    kept = {f"{cluster_id}.{slot}.keep" for slot in except_slots}
    for mark in (disk / MIRRORS).glob("*.keep"):
        if mark.name not in kept:
            mark.unlink(missing_ok=True)
