"""Finds what `trilith sync` must keep although its source does not have it.

* An upload deletes no objects while a drive of the source may be unmounted. Each upload and download records the
  mount points of its files under `$XDG_STATE_HOME/trilith/mounts/`, so an upload can tell an unmounted drive from a
  folder that was emptied. Without such a record, any folder without files may be a mount point.
* A download neither deletes nor replaces the files of a cluster.
* Neither direction deletes a full backup, unless the source has a backup under the same name.
"""

import hashlib
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from itertools import accumulate, takewhile
from pathlib import Path

import msgspec

from api.client.names import with_trailing_slash
from cluster.errors import UNDECODABLE
from cluster.host_files import BACKUP_FOLDER, COPY_FILE
from cluster.twin_files import FORMAT_NAME
from cluster.volumes import is_mount_point
from trilith._client.names import Name, is_valid_file_name
from trilith._client.resume_state import state_folder

_CLUSTER_FILES = (
    ("cluster.toml", "cluster.key"),
    (COPY_FILE,),
    (FORMAT_NAME, f"{FORMAT_NAME}.copy"),
    ("journal/lock",),
)
"""The files that identify a cluster's folder, a drive of a server, a disk and a member."""


class _MountRecord(msgspec.Struct):
    """The `mounts` that had files of a source folder, and the `empty` folders that had objects at its first upload."""

    mounts: set[str] = set()
    empty: set[str] = set()


def find_unmounted_folders(
    folder: Path,
    target: Name,
    files: Iterable[str],
    surplus: Iterable[str],
    excluded: Iterable[str] = (),
    *,
    forget: bool,
    read_only: bool,
) -> list[str]:
    """Return the folders that have objects without files, and whose drives may not be mounted.

    `files` are the relative names of all files below `folder`, and `surplus` those of the objects that have no file.
    The folders are returned again by later calls, unless `forget` is true. The folders of the `excluded` objects are
    only recorded, for a later upload that does not exclude them.
    """
    root = folder.resolve()
    identity = repr((str(root), target.bucket, with_trailing_slash(target.key)))
    path = state_folder() / "mounts" / hashlib.sha256(identity.encode()).hexdigest()[:32]
    known = None
    with suppress(OSError, *UNDECODABLE):
        known = msgspec.json.decode(path.read_bytes(), type=_MountRecord)
    filled = _parent_folders(root, files)
    endangered, spared = _parent_folders(root, surplus), _parent_folders(root, excluded)
    lacking = endangered | spared
    earlier = set() if known is None else known.mounts
    mounts = {one for one in filled | spared | (lacking & earlier) if _is_mounted(one)}
    unmounted = (lacking & earlier) - mounts
    empty = {
        one
        for one in lacking - filled - mounts
        if (known is None or one in known.empty) and os.path.isdir(one) and not _is_mounted(one)
    }
    forgotten = endangered if forget else set()
    record = _MountRecord(mounts | (unmounted - forgotten), empty - forgotten)
    if record != known and not read_only:
        with suppress(OSError, UnicodeError):  # without a record, the next upload only keeps more objects
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.write_bytes(msgspec.json.encode(record))
    return [] if forget else sorted((unmounted | empty) & endangered)


def record_mount_points(folder: Path, source: Name, names: Iterable[str]) -> None:
    """Record the mount points of a downloaded folder for later uploads. `names` are the objects' relative names."""
    files, missing = dict[str, str](), dict[str, str]()  # only the folders matter, so each keeps one name
    for name in names:
        if all(map(is_valid_file_name, name.split("/"))):
            (files if os.path.isfile(os.path.join(folder, name)) else missing)[name.rpartition("/")[0]] = name
    find_unmounted_folders(folder, source, files.values(), missing.values(), forget=False, read_only=False)


def _parent_folders(root: Path, names: Iterable[str]) -> set[str]:
    """Return the absolute paths of all folders above the files with these names relative to `root`."""
    found: set[str] = set()
    for parent in {name.rpartition("/")[0] for name in names}:
        deepest = root.joinpath(*takewhile(is_valid_file_name, parent.split("/")))
        found.update(map(str, (deepest, *deepest.parents)))
    return found


def _is_mounted(folder: str) -> bool:
    with suppress(OSError):
        if sys.platform == "linux":
            return is_mount_point(Path(folder))
    return os.path.ismount(folder)


def backup_prefixes(name: str) -> Iterator[str]:
    """Yield each prefix of an object key or a path that is the folder of a full backup."""
    if BACKUP_FOLDER in name:
        prefixes = accumulate(f"{part}/" for part in name.split("/")[:-1])
        yield from (one for one in prefixes if f"/{one}".endswith(f"/{BACKUP_FOLDER}/"))


class ProtectedFolders:
    """The folders in the target of a download that contain a cluster or a full backup. `names` are the relative names
    of the source's objects. With `force`, no folder is protected."""

    def __init__(self, target: Path, names: Iterable[str], *, force: bool) -> None:
        self._target = target
        self._force = force
        above = (target / "_").as_posix().removesuffix("_")
        self._downloaded_backups = {one for name in names for one in backup_prefixes(above + name)}
        self.find = cache(self._find)
        """Return a description of the protected folder that is or contains a given folder, or an empty string."""

    def _find(self, folder: Path) -> str:
        if self._force:
            return ""
        if folder != self._target and (outer := self.find(folder.parent)):
            return outer
        if folder.name == BACKUP_FOLDER and f"{folder.as_posix()}/" not in self._downloaded_backups:
            return f"{folder} is a full backup"
        is_cluster = any(all(os.path.isfile(folder / name) for name in names) for names in _CLUSTER_FILES)
        return f"{folder} has the files of a cluster" if is_cluster else ""
