"""Chooses the drives of the members of a new single-machine cluster. `trilith server` has the planner for that.

Members on one drive lose no write either, but each write then waits for the leader's mirror
(`metaraft.mirror.synchronous`). On three drives, the members sync in parallel, and a slow or hanging drive delays
nothing.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.volumes import is_on_local_file_system, is_on_spinning_drive, volume_of_folder


def folders_on_separate_drives(cluster_folder: Path, disks: Iterable[str], members: int) -> tuple[str, ...]:
    """Return a folder for each member, each on another drive, or () if there are too few drives or only one member.

    The cluster folder comes first, then the disks on SSDs. Disks on network shares and FUSE are left out. Blocks.
    """
    by_drive: dict[str, str] = {}
    for folder in (str(cluster_folder), *disks):
        existing = _nearest_existing(folder)
        with suppress(OSError):
            if (drive := volume_of_folder(existing).drive) and (not by_drive or is_on_local_file_system(existing)):
                by_drive.setdefault(drive, folder)
    if not 1 < members <= len(by_drive):
        return ()
    first, *others = by_drive.values()
    return (first, *sorted(others, key=lambda folder: bool(is_on_spinning_drive(_nearest_existing(folder)))))[:members]


def _nearest_existing(folder: str) -> Path:
    return next(one for one in (Path(folder), *Path(folder).parents) if os.path.exists(one))
