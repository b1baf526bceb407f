"""What all commands know about a cluster on the folders of MinIO. `api.migration.minio.takeover` fills that cluster.

* The cluster is in `FOLDER/.trilith`. MinIO ignores that name, and no bucket can have it.
* The section `takeover` of the configuration is written with the cluster, and never added later. Only a cluster whose
  section is unfinished gets copies, and such a cluster serves no client.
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
from cluster.work_folder import INNER_NAME, is_supervised

MINIO_NAME = ".minio.sys"
_RUSTFS_NAME = ".rustfs.sys"

REPORT_FILE = "takeover.txt"
"""In the cluster's folders. It names what was not carried over."""

RECORD_NAME = ".takeover"
"""The folder of the import's record. It exists only until the takeover is finished."""

JOURNAL_FILE = f"{MINIO_NAME}/moved-to-trilith.json"
"""On each drive of MinIO. It exists from the moment at which a move may have removed some of MinIO's files."""

COPYING_VARIABLE = "_TRILITH_TAKES_OVER"
"""Set in the processes that fill an unfinished cluster. Their ports are known to no client."""


def cluster_folder(folder: Path) -> Path:
    """The folder of the cluster that a user means by `folder`."""
    if has_cluster(folder):  # First: a search for a name that is not there would wake a sleeping drive.
        return folder
    is_outer = any(os.path.lexists(folder / name) for name in (INNER_NAME, MINIO_NAME))
    return folder / INNER_NAME if is_outer else folder


def outer_folder(folder: Path) -> Path:
    """The reverse of `cluster_folder`. Reads no drive."""
    return folder.parent if folder.name == INNER_NAME else folder


def has_cluster(folder: Path) -> bool:
    """Whether a folder has a configuration, or is a disk. A subfolder with one of these names is a bucket."""
    return any(os.path.isfile(folder / name) for name in (FILE_NAME, COPY_FILE, FORMAT_NAME))


def minio_folders(config: Config) -> list[Path]:
    """The folders of this host that still have the files of MinIO. Blocking."""
    inner = {Path(config.home), *(Path(config.home, node.directory).parent for node in config.chunkd)}
    return sorted(one.parent for one in inner if one.name == INNER_NAME and os.path.exists(one.parent / MINIO_NAME))


def stamps_of(folders: Iterable[Path]) -> tuple[int, ...]:
    """When MinIO last used its temporary folders on each drive, as it does at a start and for a write. Blocking."""
    stamps = set()
    for temporary in (folder / MINIO_NAME / "tmp" for folder in folders):
        times = []
        with suppress(OSError):
            times.append(temporary.stat().st_mtime_ns)
            times += [one.lstat().st_mtime_ns for one in temporary.iterdir()]
        stamps.update(sorted(times)[-1:])
    return tuple(sorted(stamps))


def may_have_run(takeover: TakeoverConfig, folders: Iterable[Path]) -> bool:
    """Whether MinIO may have used the folders since the takeover. A copy of a volume can look the same. MinIO
    refuses the folders after a move. Blocking."""
    return not takeover.moves and not {*stamps_of(folders)} <= {*takeover.stamps}


def refuse_minio_data(folders: Iterable[Path | str]) -> None:
    """Raises Refused (FolderNotEmpty) if one of the folders is on a drive of MinIO, and has no cluster. Raises
    Refused (UnknownFormat) for such a folder on a drive of RustFS."""
    for folder in map(Path, folders):
        refuse_rustfs([] if has_cluster(folder) else [outer_folder(folder)])
        if os.path.exists((outer := outer_folder(folder)) / MINIO_NAME) and not has_cluster(folder):
            advice = f"`trilith server {outer}`, with MinIO's further folders and its variables, takes that data over"
            raise Refused("FolderNotEmpty", f"{outer} has the data of MinIO. Nothing was changed. {advice}")


def hidden_clusters(folder: Path) -> list[Path]:
    """The clusters in hidden subfolders of one of MinIO's drives that no takeover has made. Earlier manuals advised
    importing a full drive into such a folder. Blocking."""
    found = []
    for file in sorted(folder.glob(f".*/{FILE_NAME}")):
        with suppress(Refused, OSError):
            found += [file.parent] if file.parent.name != INNER_NAME and not load(file).takeover else []
    return found


def refuse_rustfs(folders: Iterable[Path]) -> None:
    """Raises Refused (UnknownFormat) if RustFS has used one of the folders. RustFS copies MinIO's users and settings
    once, and then changes only its own copy. MinIO's files would bring back the permissions that were revoked since."""
    for own in (folder / _RUSTFS_NAME for folder in folders):
        if os.path.exists(own):
            raise Refused(
                "UnknownFormat",
                f"RustFS has used this volume, and keeps its users and settings in {own}, which Trilith does not read. "
                "Nothing was changed. Start Trilith on other folders, and run `trilith import s3` on the running "
                f"RustFS. If MinIO has served the volume since, move {_RUSTFS_NAME} out of each folder instead",
            )


def refuse_unfinished_takeover(config: Config) -> None:
    """Raises Unavailable (TakingOver) if the cluster lacks a part of MinIO's data, and so would give false answers."""
    if not config.is_taking_over or COPYING_VARIABLE in os.environ:
        return
    outer = outer_folder(Path(config.home))
    state = f"`trilith server {outer}`, with MinIO's further folders and its variables, continues it"
    if os.path.exists(outer / JOURNAL_FILE):
        state += f". Keep {INNER_NAME}, which has the only copy of the moved objects"
    if is_supervised(Path(config.base)):
        with suppress(OSError):
            state = (config.path(config.run) / STARTING_FILE).read_text() or state
    raise Unavailable("TakingOver", f"the takeover of MinIO's data is not finished: {state}")


def refuse_unfinished_remains(folder: Path) -> None:
    """For a cluster that has lost its configuration. Raises Refused (TakingOver)."""
    if not os.path.exists(folder / RECORD_NAME):
        return
    advice = f"Move {INNER_NAME} out of each of MinIO's folders, and `trilith server` copies all data again"
    if os.path.exists(outer_folder(folder) / JOURNAL_FILE):
        advice = (
            f"Keep it, because a move has removed that part from MinIO. Remove only {folder / RECORD_NAME}, run this "
            "command again, and add the rest with `trilith import minio FOLDER...` before clients use the cluster"
        )
    raise Refused("TakingOver", f"{folder} has only a part of MinIO's data. {advice}")


def refuse_unchecked_takeover(config: Config) -> None:
    """For a start that cannot read MinIO's files. Raises Unavailable (TakingOver), Refused (MinioChanged)."""
    refuse_unfinished_takeover(config)
    if config.takeover and may_have_run(config.takeover, folders := minio_folders(config)):
        advice = f"`trilith server {folders[0]}`, with any further folders, compares MinIO's data with the copied state"
        raise Refused("MinioChanged", f"MinIO may have run since the takeover. {advice}")
