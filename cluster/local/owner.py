"""Only the owner of a cluster writes in its folders, because the owner's processes could not use another user's files.

A command calls `act_as_owner` before it writes. Root then becomes the owner (`sudo`), and other users are refused.
"""

import fnmatch
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from cluster.config import FILE_NAME
from cluster.errors import Refused
from cluster.host_files import COPY_FILE, OWN_FILES
from cluster.local.accounts import chown_hint, name_of
from cluster.work_folder import LOCK_FILE, RUN_NAME, home_of, is_supervised, live_folder

_CLUSTER_MARK = f"{RUN_NAME}/{LOCK_FILE}"
_WRITTEN = ("tls", RUN_NAME, "*.lock", "*.new", "tls/*.lock", f"{RUN_NAME}/*.lock", f"{RUN_NAME}/*.changed")
_READ = (*(name for name in OWN_FILES if name != "metrics.token"), COPY_FILE, "tls/*")  # a scraper may own the token


def act_as_owner(folder: Path, *, starts: bool = False, mark: str = _CLUSTER_MARK) -> None:
    """Continue as the owner of the cluster in a folder. Raises Refused (WrongOwner).

    A command that `starts` a stopped cluster also admits a user to whom the modes open that cluster, as Kubernetes'
    fsGroup does for a pod with a new user id.
    """
    if (owner := other_owner(folder, mark)) is None:
        return
    if os.geteuid() == 0:
        from cluster.local.sudo import become  # a supervisor would keep it in memory

        if become(owner, folder):
            return
    if os.path.exists(private := folder / os.path.dirname(mark)) or not os.access(folder, os.X_OK):
        if not starts or is_supervised(folder) or not os.access(private, os.R_OK | os.X_OK):
            raise wrong_user(folder)
    elif not starts and os.path.exists(folder / FILE_NAME):
        raise wrong_user(folder)


def other_owner(folder: Path, mark: str = _CLUSTER_MARK) -> os.stat_result | None:
    """As `owner_of`, but None if this user can write in the folder without locking the owner out. Raises Refused
    (WrongOwner)."""
    live = live_folder(folder)
    try:
        owner = owner_of(live, mark)
    except OSError:  # the command creates the folder, or reports the error
        owner = None
    if owner is None or owner.st_uid == os.geteuid():
        if os.geteuid() == 0:
            _refuse_links_of_users(folder)
        return None
    if not is_supervised(live):
        with suppress(OSError), tempfile.TemporaryFile(dir=folder) as trial:
            if os.fstat(trial.fileno()).st_uid == owner.st_uid:  # a share that gives all files to one user
                return None
    return owner


def owner_of(folder: Path, mark: str = _CLUSTER_MARK) -> os.stat_result:
    """The user and group of a cluster. Raises OSError.

    A volume often belongs to another user than the cluster on it. So the subfolder in `mark`, which is
    SUBFOLDER/PATTERN, decides. It counts only with such an entry, because a user can rename root's `lost+found`.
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


def _refuse_links_of_users(folder: Path) -> None:
    for link in filter(os.path.islink, (folder, *folder.parents)):
        if uid := link.lstat().st_uid:
            advice = f"if you mean {os.path.realpath(folder)}, give that path"
            raise Refused("WrongOwner", f"root does not write through {link}, a link of user {name_of(uid)}; {advice}")


def wrong_user(folder: Path) -> Refused:
    """The refusal for a user who is neither the owner nor root."""
    uid = owner_of(next(filter(os.path.exists, (folder, *folder.absolute().parents)))).st_uid
    return Refused(
        "WrongOwner",
        f"{home_of(str(folder))} belongs to user {name_of(uid)}; run this command with sudo, or as that user",
    )


def refuse_files_of_root(folder: Path) -> None:
    """Raises Refused (WrongOwner) if a cluster cannot use some of its files because root owns them. The commands of
    earlier releases left such files under sudo."""
    found = []
    for patterns, bits in ((_WRITTEN, os.W_OK), (_READ, os.R_OK)) if os.geteuid() else ():
        for file in (file for pattern in patterns for file in folder.glob(pattern)):
            with suppress(OSError):
                if not os.access(file, bits) and file.lstat().st_uid == 0 and not file.is_symlink():
                    found.append(str(file.relative_to(folder)))
    if found and os.access(folder, os.W_OK):
        names, user = ", ".join(sorted({*found})), name_of(os.geteuid())
        raise Refused("WrongOwner", f"user {user} cannot use root's {names} in {folder}; run {chown_hint(folder)}")
