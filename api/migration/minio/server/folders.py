"""Parses the folder arguments of `trilith server`, and inspects what the folders contain before the server starts."""

import os
import re
import stat
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain, islice
from pathlib import Path

from api.core.operations.names import bucket_name_error
from api.host.folders.folder import DriveAccess
from api.host.folders.folder_set import HANG_TIMEOUT_S, SPIN_UP_TIMEOUT_S
from api.host.folders.own_files import config_from_files, read_cluster_copy_file, read_host_files
from api.host.owner import start_as_owner
from api.host.spec import HostSpec
from api.migration.minio.server.ranges import expand_ranges
from cluster.config import FILE_NAME, Config
from cluster.errors import Refused, suppress_refused
from cluster.host_files import is_server_folder
from cluster.limits import HOST_DISKS_MAX
from cluster.local.accounts import passwd_entry
from cluster.local.create import DRAFT_NAME, require_utf8_path
from cluster.local.hosts import is_this_host
from cluster.local.owner import cluster_owner_to_switch_to
from cluster.local.restored import SET_ASIDE_PREFIX
from cluster.local.supervisor import RUN_NAME
from cluster.local.takeover import MINIO_NAME, cluster_folder, enclosing_minio_folder, has_cluster, minio_may_have_run
from cluster.twin_files import find_disks_in_subfolders
from cluster.work_folder import INNER_NAME

_STANDARD_USER_IDS = (*range(100), 65534)  # ids of standard accounts, such as `www-data` and `nobody`
_URL = re.compile(r"https?://(([^/]+?)(?::[0-9]+)?)(/.+)")
_CLUSTER_SUBFOLDER_NAME = re.compile(rf"(meta|chunk)-[0-9]+(\..*)?|{SET_ASIDE_PREFIX}-.*|{RUN_NAME}|lost\+found|\..*")


def expand_folder_arguments(arguments: Iterable[str]) -> list[Path]:
    """Expand folder arguments such as `/data{1...4}` into absolute paths. Raises Refused (BadFolder) if the folders are
    invalid, overlap or are too many."""
    names = islice(chain.from_iterable(map(expand_ranges, arguments)), HOST_DISKS_MAX + 1)
    folders = [enclosing_minio_folder(_resolve_path_with_timeout(name)) for name in _paths_from_urls([*names])]
    if len(folders) > HOST_DISKS_MAX:
        raise Refused("BadFolder", f"too many folders: a host can have at most {HOST_DISKS_MAX}")
    for folder in folders:
        if sum(map(folder.is_relative_to, folders)) > 1:
            raise Refused("BadFolder", f"{folder} is specified twice, or is inside another of the specified folders")
    return folders


def _resolve_path_with_timeout(name: str) -> Path:
    """Return the absolute path with symbolic links resolved. If the drive does not respond, the links are left
    unresolved."""
    found = [Path(os.path.abspath(name))]
    DriveAccess().start(lambda: found.append(Path(name).resolve())).wait(HANG_TIMEOUT_S)
    return found[-1]


def _paths_from_urls(names: list[str]) -> list[str]:
    """Return the folder paths in the arguments. Like MinIO, this also accepts URLs that refer to folders on this
    host."""
    if not any("://" in name for name in names):
        return names
    urls = [*filter(None, map(_URL.fullmatch, names))]
    if len(urls) < len(names) or len({url[1] for url in urls}) > 1 or not is_this_host(urls[0][2].strip("[]")):
        command = "trilith autojoin FOLDER --hosts A,B,C --secret-file FILE"
        raise Refused(
            "BadFolder",
            f"`trilith server` accepts only folders on this host; to form a cluster of several hosts, run `{command}`",
        )
    return [url[3] for url in urls]


def any_folder_has_cluster(arguments: Iterable[str]) -> bool:
    """Return whether any of the folders contains a Trilith cluster."""
    with suppress_refused("BadFolder"):
        return any(
            _inspect_folders_concurrently(
                expand_folder_arguments(arguments), lambda one: has_cluster(cluster_folder(one))
            ).values()
        )
    return False


def is_new_server(folders: Sequence[Path]) -> bool:
    """Return whether none of these cluster folders has a cluster yet. A drive that hangs is left out."""
    return not any(_inspect_folders_concurrently(folders, has_cluster).values())


def cluster_folders(given: Sequence[Path]) -> list[Path]:
    """Return the cluster folder for each given folder. It is the subfolder `.trilith` on a MinIO drive, and also on an
    empty drive that is given together with MinIO drives."""
    found = _inspect_folders_concurrently(given, lambda one: (has_cluster(one), cluster_folder(one) != one))
    if not any(is_outer for _, is_outer in found.values()):
        return [*given]
    return [
        one if one in found and found[one][0] else _resolve_path_with_timeout(str(one / INNER_NAME)) for one in given
    ]


def find_metadata_folder(option: str | None, folders: Sequence[Path]) -> str:
    """Return the cluster folder that --metadata-drive refers to, or the empty string without that option. Raises
    Refused (BadFolder) if it is not one of the `folders`."""
    if option is None:
        return ""
    named = enclosing_minio_folder(_resolve_path_with_timeout(option))
    for one in folders:
        if enclosing_minio_folder(one) == named:
            return str(one)
    raise Refused("BadFolder", f"--metadata-drive {option} is not one of the server's folders; add it to them")


def needs_minio_takeover(given: Sequence[Path], folders: Sequence[Path]) -> bool:
    """Return whether the server must first copy MinIO's data, or check that MinIO has not changed that data since the
    takeover."""
    if given == folders:
        return False
    inner = dict(zip(given, folders, strict=True))

    def read_config(outer: Path) -> Config | None:
        copy = read_cluster_copy_file(inner[outer])
        return config_from_files(copy.files if copy else read_host_files(inner[outer]))

    found = _inspect_folders_concurrently(given, read_config)
    if configs := [*filter(None, found.values())]:
        return any(
            one.is_minio_takeover_unfinished or (one.takeover and minio_may_have_run(one.takeover, found))
            for one in configs
        )
    return any(os.path.exists(one / MINIO_NAME) for one in found)


def _inspect_folders_concurrently[T](folders: Sequence[Path], inspect: Callable[[Path], T]) -> dict[Path, T]:
    """Call `inspect` for all folders concurrently, and return the results for the folders whose drives respond in
    time."""
    found: dict[Path, T] = {}

    def store_result(folder: Path) -> None:
        found[folder] = inspect(folder)

    accesses = [DriveAccess().start(partial(store_result, one)) for one in folders]
    for seconds in (HANG_TIMEOUT_S, SPIN_UP_TIMEOUT_S):
        for access in () if found and seconds > HANG_TIMEOUT_S else accesses:
            access.wait(seconds)
    return found.copy()


def switch_to_folder_owner(folders: Sequence[Path]) -> None:
    """If root starts a server on folders that a local user account owns, switch to that account.

    MinIO's image runs as root on volumes with any user id. Such ids have no account in the image, so the process
    remains root there. Raises Refused (WrongOwner) if it cannot run as the owner.
    """
    owners: dict[Path, int] = {}

    def record_owner(folder: Path) -> None:
        folder = folder if os.path.exists(folder) else enclosing_minio_folder(folder)
        owner = cluster_owner_to_switch_to(folder)
        # Ignore the owner of an empty, world-writable volume.
        if owner and not (owner.st_mode & stat.S_IWOTH and not any(folder.glob("[!.]*"))):
            owners[folder] = owner.st_uid

    for access in [DriveAccess().start(partial(record_owner, one)) for one in folders if os.geteuid() == 0]:
        access.wait(HANG_TIMEOUT_S)
    candidates = (one if one in owners else enclosing_minio_folder(one) for one in folders)
    found = {
        one: uid for one in candidates if (uid := owners.get(one, 0)) not in _STANDARD_USER_IDS and passwd_entry(uid)
    }
    for folder, uid in found.items():
        if os.path.exists(folder / FILE_NAME) or [*found.values()] == [uid] * len(folders):
            start_as_owner(HostSpec(folders=(folder,), layout="server"), serves=True)
            return


def find_subfolders_not_made_by_cluster(
    config: Config, folders: Sequence[Path], *, is_new: bool
) -> tuple[list[Path], list[Path]]:
    """Return the subfolders that the cluster did not create, in two lists: the empty subfolders that can become
    buckets, and all others. Subfolders next to `.minio.sys` belong to MinIO, and are omitted.

    The folder of the audit log can be empty too. It is the user's only if the server `is_new`, and so has never run.
    """
    nodes = [node.directory for nodes in (config.member, config.chunkd) for node in nodes]
    own = [(folder / name).resolve() for folder in folders for name in (config.run, config.identity.tls, *nodes)]
    empty, others = [], []
    for folder in map(enclosing_minio_folder, folders):
        is_minios = folder not in folders and os.path.exists(folder / MINIO_NAME)
        if is_minios or folder in own:  # a disk from `trilith disk add` occupies its entire folder
            continue
        for one in sorted(folder.glob("*/")):
            if _CLUSTER_SUBFOLDER_NAME.fullmatch(one.name) or any(path.is_relative_to(one) for path in own):
                continue
            is_audit_folder = one == folder / config.audit.directory
            if (
                (is_new or not is_audit_folder)
                and bucket_name_error(one.name, like_minio=True) is None
                and os.access(one, os.R_OK)
                and not any(one.iterdir())
            ):
                empty.append(one)
            elif not is_audit_folder:
                others.append(one)
    return empty, others


def folders_for_restore(arguments: Sequence[str]) -> list[Path]:
    """Return the cluster folder on each given drive, for a restore. Raises Refused (FolderNotEmpty) if a folder already
    contains data of a cluster."""
    folders = cluster_folders(expand_folder_arguments(arguments))
    for one in () if (folders[0] / FILE_NAME).exists() else folders:
        require_utf8_path(one)
        # Disks that an interrupted restore has left behind are allowed, because the next attempt removes them.
        if has_cluster(one) or (find_disks_in_subfolders(one) and not (folders[0] / DRAFT_NAME).exists()):
            advice = (
                "Specify empty folders, or run `trilith recover` on this folder, "
                "which may have newer data than the backup"
            )
            raise Refused("FolderNotEmpty", f"{one} already contains data of a cluster. Nothing was created. {advice}")
    return folders


def folder_for_rollback(arguments: Sequence[str]) -> Path:
    """Return a cluster folder of the server on the given drives, for a rollback to a backup file. Raises Refused
    (NoDisk) if none of them has been used by a server."""
    for one in cluster_folders(expand_folder_arguments(arguments)):
        if is_server_folder(one):
            return one
    raise Refused(
        "NoDisk",
        "a backup file has only the metadata, and these folders have no data of a server. Give the server's old "
        "folders, or restore a full backup",
    )
