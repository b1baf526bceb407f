"""Checks that guard all commands while Trilith takes over MinIO's folders, that is, imports their data in place.
`api.migration.minio.takeover` does the import.

* The cluster is in `FOLDER/.trilith`. MinIO ignores that name, and no bucket can have it.
* The `takeover` section of the configuration is written when the cluster is created, and never added later. Data is
  copied only into a cluster whose takeover is unfinished, and such a cluster serves no client.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.config import FILE_NAME, Config, TakeoverConfig, load
from cluster.errors import Refused, Unavailable
from cluster.host_files import COPY_FILE
from cluster.local.endpoints import STARTING_FILE
from cluster.twin_files import FORMAT_NAME
from cluster.work_folder import INNER_NAME, has_running_supervisor

MINIO_NAME = ".minio.sys"
_RUSTFS_NAME = ".rustfs.sys"

REPORT_FILE = "takeover.txt"
"""The report in the cluster's folders that lists what the takeover did not copy from MinIO."""

RECORD_NAME = ".takeover"
"""The folder in which the in-place import of MinIO's data (the takeover) records its progress. It exists only until the
import is finished."""

JOURNAL_FILE = f"{MINIO_NAME}/moved-to-trilith.json"
"""A file on each MinIO drive. An import that moves MinIO's data, instead of copying it, writes this file before it
removes any of MinIO's files."""

COPYING_VARIABLE = "_TRILITH_TAKES_OVER"
"""The environment variable that marks the processes that copy MinIO's data during an import. They listen on ports that
no client knows."""


def cluster_folder(folder: Path) -> Path:
    """Return the cluster folder for a path that a user gave: the path itself, or its `.trilith` subfolder."""
    if has_cluster(folder):  # checked first, because looking up a missing name would spin up a sleeping drive
        return folder
    is_outer = any(os.path.lexists(folder / name) for name in (INNER_NAME, MINIO_NAME))
    return folder / INNER_NAME if is_outer else folder


def enclosing_minio_folder(folder: Path) -> Path:
    """Given a `.trilith` cluster folder, return the MinIO folder that contains it. Return any other folder unchanged.
    Does not access the drive."""
    return folder.parent if folder.name == INNER_NAME else folder


def has_cluster(folder: Path) -> bool:
    """Return whether a folder has a cluster configuration file or a disk format file. A subfolder with the name of such
    a file does not count, because it is a MinIO bucket."""
    return any(os.path.isfile(folder / name) for name in (FILE_NAME, COPY_FILE, FORMAT_NAME))


def minio_folders(config: Config) -> list[Path]:
    """Return the folders of this host that still contain MinIO's files. Blocks; call it in a thread."""
    inner = {Path(config.home), *(Path(config.home, node.directory).parent for node in config.chunkd)}
    return sorted(one.parent for one in inner if one.name == INNER_NAME and os.path.exists(one.parent / MINIO_NAME))


def minio_activity_times(folders: Iterable[Path]) -> tuple[int, ...]:
    """Return the time at which MinIO last modified its temporary folder, for each drive.

    MinIO does so at each start and for each write. Blocks; call it in a thread.
    """
    stamps = set()
    for temporary in (folder / MINIO_NAME / "tmp" for folder in folders):
        times = []
        with suppress(OSError):
            times.append(temporary.stat().st_mtime_ns)
            times += [one.lstat().st_mtime_ns for one in temporary.iterdir()]
        stamps.update(sorted(times)[-1:])
    return tuple(sorted(stamps))


def minio_may_have_run(takeover: TakeoverConfig, folders: Iterable[Path]) -> bool:
    """Return whether MinIO may have used the folders since Trilith imported their data (the takeover).

    Copying a volume can cause a false positive. If the takeover moved the data, MinIO cannot have run, because it
    refuses such folders. Blocks; call it in a thread.
    """
    return not takeover.moves and not {*minio_activity_times(folders)} <= {*takeover.stamps}


def refuse_minio_data(folders: Iterable[Path | str]) -> None:
    """Check that no folder without a cluster is on a drive of MinIO or RustFS.

    Raises Refused (FolderNotEmpty) for a drive of MinIO, and Refused (UnknownFormat) for a drive of RustFS.
    """
    for folder in map(Path, folders):
        refuse_rustfs_folders([] if has_cluster(folder) else [enclosing_minio_folder(folder)])
        if os.path.exists((outer := enclosing_minio_folder(folder)) / MINIO_NAME) and not has_cluster(folder):
            advice = (
                f"To take over that data, run `trilith server {outer}` with MinIO's other folders and its environment "
                "variables"
            )
            raise Refused("FolderNotEmpty", f"{outer} has the data of MinIO. Nothing was changed. {advice}")


def find_hidden_clusters(folder: Path) -> list[Path]:
    """Return the clusters in hidden subfolders of a MinIO drive, except the one that an in-place import of MinIO's data
    (a takeover) creates.

    Earlier manuals advised importing a full drive into such a folder. Blocks; call it in a thread.
    """
    found = []
    for file in sorted(folder.glob(f".*/{FILE_NAME}")):
        with suppress(Refused, OSError):
            found += [file.parent] if file.parent.name != INNER_NAME and not load(file).takeover else []
    return found


def refuse_rustfs_folders(folders: Iterable[Path]) -> None:
    """Check that RustFS has not used any of the folders. Raises Refused (UnknownFormat) otherwise.

    RustFS copies MinIO's users and settings once, and then changes only its own copy. Importing MinIO's files would
    restore permissions that have since been revoked.
    """
    for own in (folder / _RUSTFS_NAME for folder in folders):
        if os.path.exists(own):
            raise Refused(
                "UnknownFormat",
                f"RustFS has used this volume, and keeps its users and settings in {own}, which Trilith does not read. "
                "Nothing was changed. Start Trilith on other folders, and run `trilith import s3` on the running "
                f"RustFS. If MinIO has served the volume since, move {_RUSTFS_NAME} out of each folder instead",
            )


def refuse_unfinished_takeover(config: Config) -> None:
    """Check that the cluster is not in the middle of importing MinIO's data (a takeover), during which it would give
    incomplete answers.

    Raises Unavailable (TakingOver) otherwise.
    """
    if not config.is_minio_takeover_unfinished or COPYING_VARIABLE in os.environ:
        return
    outer = enclosing_minio_folder(Path(config.home))
    state = f"to continue it, run `trilith server {outer}` with MinIO's other folders and its environment variables"
    if os.path.exists(outer / JOURNAL_FILE):
        state += f". Keep {INNER_NAME}, which has the only copy of the moved objects"
    if has_running_supervisor(Path(config.base)):
        with suppress(OSError):
            state = (config.path(config.run) / STARTING_FILE).read_text() or state
    raise Unavailable("TakingOver", f"the takeover of MinIO's data is not finished: {state}")


def refuse_partial_minio_import(folder: Path) -> None:
    """Check that a cluster that has lost its configuration was not in the middle of importing MinIO's data (a
    takeover).

    Raises Refused (TakingOver) otherwise.
    """
    if not os.path.exists(folder / RECORD_NAME):
        return
    advice = f"Move {INNER_NAME} out of each of MinIO's folders; `trilith server` then copies all data again"
    if os.path.exists(enclosing_minio_folder(folder) / JOURNAL_FILE):
        advice = (
            "Keep it, because the takeover has already removed that part from MinIO. Remove only "
            f"{folder / RECORD_NAME}, run this command again, and add the rest with `trilith import minio FOLDER...` "
            "before clients use the cluster"
        )
    raise Refused("TakingOver", f"{folder} has only a part of MinIO's data. {advice}")


def refuse_start_if_minio_data_unverified(config: Config) -> None:
    """Check that a cluster may start without comparing its data with MinIO's files.

    Raises Unavailable (TakingOver) if the takeover is unfinished, and Refused (MinioChanged) if MinIO may have run
    since.
    """
    refuse_unfinished_takeover(config)
    if config.takeover and minio_may_have_run(config.takeover, folders := minio_folders(config)):
        advice = (
            f"Run `trilith server {folders[0]}`, with any additional folders, "
            "to compare MinIO's data with what was copied"
        )
        raise Refused("MinioChanged", f"MinIO may have run since the takeover. {advice}")
