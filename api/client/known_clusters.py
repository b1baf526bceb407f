"""Remembers the folders in which this user has started a cluster, so that a command can find one without `--dir`.

Each folder is a symbolic link in `$XDG_STATE_HOME/trilith/clusters/`. The links are only a convenience: errors in
writing or reading them are ignored, and a link counts only while its folder has a cluster.
"""

import hashlib
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from cluster.config import FILE_NAME
from trilith._client.resume_state import state_folder
lazy from cluster.local.services import installed_services


def remember_cluster(folder: Path, same: Collection[Path] = ()) -> None:
    """Remember a cluster folder. Forget the remembered folders that are gone, and those in `same`, which are other
    folders of the same cluster.

    Does nothing for an account without a home folder, such as a service account.
    """
    if not (os.environ.get("XDG_STATE_HOME") or os.environ.get("HOME")):
        return
    with suppress(OSError):
        links, folder = state_folder() / "clusters", folder.resolve()
        links.mkdir(mode=0o700, parents=True, exist_ok=True)
        for link in links.iterdir():
            if link.readlink() in same or not (link / FILE_NAME).exists():
                link.unlink(missing_ok=True)
        (links / hashlib.sha256(os.fsencode(folder)).hexdigest()[:32]).symlink_to(folder)


def remembered_clusters() -> list[Path]:
    """Return the remembered folders that still contain a cluster."""
    with suppress(OSError, RuntimeError):  # RuntimeError means that there is no home folder
        links = (state_folder() / "clusters").iterdir()
        return sorted({link.resolve() for link in links if (link / FILE_NAME).exists()})
    return []


def remembered_and_service_clusters() -> list[Path]:
    """Return the remembered cluster folders together with those of systemd services.

    A service whose folder this user cannot access is included only if there is no other cluster.
    """
    folders = {one.folder.resolve() for one in installed_services()}
    usable = {*remembered_clusters(), *(one for one in folders if os.access(one / FILE_NAME, os.R_OK))}
    closed = (
        one
        for one in folders
        if os.path.exists(one / FILE_NAME) or (os.path.isdir(one) and not os.access(one, os.X_OK))
    )
    return sorted(usable or closed)
