"""Ensures that only a cluster's owner writes in its folders, because its processes could not use another user's files.

A command calls `act_as_cluster_owner` before it writes. Root then switches to the owner (`sudo`), and other users are
refused.
"""

import fnmatch
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from cluster.config import FILE_NAME
from cluster.errors import Refused
from cluster.host_files import COPY_FILE, TOP_LEVEL_FILES
from cluster.local.accounts import chown_hint, user_name
from cluster.work_folder import (
    LOCK_FILE,
    RUN_NAME,
    has_running_supervisor,
    persistent_cluster_folder,
    work_folder_if_running,
)
lazy from cluster.local.sudo import switch_to_cluster_owner

_CLUSTER_MARK = f"{RUN_NAME}/{LOCK_FILE}"
_WRITTEN_PATTERNS = ("tls", RUN_NAME, "*.lock", "*.new", "tls/*.lock", f"{RUN_NAME}/*.lock", f"{RUN_NAME}/*.changed")
# metrics.token is left out of the ownership check, because a metrics scraper may own that file.
_READ_PATTERNS = (*(name for name in TOP_LEVEL_FILES if name != "metrics.token"), COPY_FILE, "tls/*")


def act_as_cluster_owner(folder: Path, *, starts: bool = False, mark: str = _CLUSTER_MARK) -> None:
    """Ensure that this process runs as the Unix user that owns the cluster in a folder, switching from root if needed.

    Raises Refused (WrongOwner) for any other user. With `starts` (the command starts a stopped cluster), another user
    is accepted if the file permissions give it access, as Kubernetes' fsGroup does for a pod with a new user id.
    """
    if (owner := cluster_owner_to_switch_to(folder, mark)) is None:
        return
    if os.geteuid() == 0 and switch_to_cluster_owner(owner, folder):
        return
    if os.path.exists(private := folder / os.path.dirname(mark)) or not os.access(folder, os.X_OK):
        if not starts or has_running_supervisor(folder) or not os.access(private, os.R_OK | os.X_OK):
            raise wrong_user_error(folder)
    elif not starts and os.path.exists(folder / FILE_NAME):
        raise wrong_user_error(folder)


def cluster_owner_to_switch_to(folder: Path, mark: str = _CLUSTER_MARK) -> os.stat_result | None:
    """Return the Unix user that owns the cluster (see `cluster_owner_stat`), or None if no switch is needed: this user
    can write to the cluster folder without creating files that the owner cannot access.

    Raises Refused (WrongOwner) if root would write through another user's symbolic link.
    """
    live = work_folder_if_running(folder)
    try:
        owner = cluster_owner_stat(live, mark)
    except OSError:  # the cluster folder cannot be examined; the command creates it later, or reports the error
        owner = None
    if owner is None or owner.st_uid == os.geteuid():
        if os.geteuid() == 0:
            _refuse_user_owned_symlinks(folder)
        return None
    if not has_running_supervisor(live):
        with suppress(OSError), tempfile.TemporaryFile(dir=folder) as trial:
            if os.fstat(trial.fileno()).st_uid == owner.st_uid:  # a network share that assigns all files to one user
                return None
    return owner


def cluster_owner_stat(folder: Path, mark: str = _CLUSTER_MARK) -> os.stat_result:
    """Return the stat result whose uid and gid identify the owner of a cluster. Raises OSError if stat fails.

    A volume often belongs to a different user than the cluster on it. So the owner is taken from the subfolder named in
    `mark`, which has the form SUBFOLDER/PATTERN. That subfolder counts only if it has an entry that matches PATTERN,
    because a user could otherwise pass off root's `lost+found` as that subfolder by renaming it.
    """
    name, pattern = os.path.split(mark)
    with suppress(OSError):
        try:
            private = os.open(folder / name, os.O_DIRECTORY | os.O_NOFOLLOW)
        except PermissionError:
            return (folder / name).lstat()
        try:
            if fnmatch.filter(os.listdir(private), pattern):
                return os.fstat(private)
        finally:
            os.close(private)
    return folder.stat()


def _refuse_user_owned_symlinks(folder: Path) -> None:
    for link in filter(os.path.islink, (folder, *folder.parents)):
        if uid := link.lstat().st_uid:
            advice = f"if you mean {os.path.realpath(folder)}, specify that path"
            raise Refused(
                "WrongOwner",
                f"refusing to write as root through {link}, a symbolic link of user {user_name(uid)}; {advice}",
            )


def wrong_user_error(folder: Path) -> Refused:
    """Return the error for a user who is neither the cluster's owner nor root."""
    uid = cluster_owner_stat(next(filter(os.path.exists, (folder, *folder.absolute().parents)))).st_uid
    return Refused(
        "WrongOwner",
        f"{persistent_cluster_folder(str(folder))} belongs to user {user_name(uid)}; run this command with sudo, "
        "or as that user",
    )


def refuse_root_owned_files(folder: Path) -> None:
    """Check that no file that the cluster needs is inaccessible because root owns it.

    Raises Refused (WrongOwner) otherwise. The commands of earlier releases left such files when run with sudo.
    """
    found = []
    for patterns, bits in ((_WRITTEN_PATTERNS, os.W_OK), (_READ_PATTERNS, os.R_OK)) if os.geteuid() else ():
        for file in (file for pattern in patterns for file in folder.glob(pattern)):
            with suppress(OSError):
                if not os.access(file, bits) and file.lstat().st_uid == 0 and not file.is_symlink():
                    found.append(str(file.relative_to(folder)))
    if found and os.access(folder, os.W_OK):
        names, user = ", ".join(sorted({*found})), user_name(os.geteuid())
        raise Refused(
            "WrongOwner", f"user {user} cannot use {names} in {folder}, which root owns; run {chown_hint(folder)}"
        )
