"""The folders in which this user has started a cluster, so that a command finds one without `--dir`.

Each is a link in `$XDG_STATE_HOME/trilith/clusters/`. The links are a convenience: an error in writing or reading them
is ignored, and a link counts only while its folder has a cluster.
"""

import hashlib
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from api.client.resume_state import state_folder
from cluster.config import FILE_NAME


def remember(folder: Path, same: Collection[Path] = ()) -> None:
    """Add a folder, and forget those that are gone or have the `same` cluster. An account without a home, such as a
    service's, keeps none."""
    if not (os.environ.get("XDG_STATE_HOME") or os.environ.get("HOME")):
        return
    with suppress(OSError):
        links, folder = state_folder() / "clusters", folder.resolve()
        links.mkdir(mode=0o700, parents=True, exist_ok=True)
        for link in links.iterdir():
            if link.readlink() in same or not (link / FILE_NAME).exists():
                link.unlink(missing_ok=True)
        (links / hashlib.sha256(os.fsencode(folder)).hexdigest()[:32]).symlink_to(folder)


def known() -> list[Path]:
    """The remembered folders that still have a cluster."""
    with suppress(OSError, RuntimeError):  # RuntimeError: there is no home
        links = (state_folder() / "clusters").iterdir()
        return sorted({link.resolve() for link in links if (link / FILE_NAME).exists()})
    return []


def with_services() -> list[Path]:
    """The remembered folders, and the clusters of systemd's services. A service whose folder is closed to this user
    counts only if there is no other cluster."""
    from cluster.local.services import services  # a supervisor would keep it in memory

    folders = {one.folder.resolve() for one in services()}
    usable = {*known(), *(one for one in folders if os.access(one / FILE_NAME, os.R_OK))}
    closed = (
        one
        for one in folders
        if os.path.exists(one / FILE_NAME) or (os.path.isdir(one) and not os.access(one, os.X_OK))
    )
    return sorted(usable or closed)
