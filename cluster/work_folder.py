"""The work folder: a private copy of a cluster's settings and keys, outside its drives, from which a host runs.

It also contains the sockets and pid files. No process therefore depends on one drive, or on the features of a volume.
The folder exists only while its supervisor runs, which saves each change to the drives (`api.host.folders`).

    ROOT/trilith-run-UID/RANDOM/        a work folder
    ROOT/trilith-run-UID/RANDOM/home    a link to the folder on a drive that has the logs and all other relative paths
    ROOT/trilith-run-UID/KEY            a link to the work folder, by which commands find it from each given folder

KEY consists of the device and inode of the given folder, so a copy of a folder does not lead to the original's
processes.
"""

import hashlib
import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Literal

import msgspec

from cluster.errors import UNDECODABLE
from cluster.host_files import TOP_LEVEL_FILES
from cluster.linux import fcntl

RUN_NAME = "run"
"""The folder next to the configuration that has the supervisor's lock, pid file, log and request files.

It is not configurable, because a change would hide a running supervisor. By default the nodes' sockets, pid files and
logs are there too.
"""

LOCK_FILE = "supervisor.lock"
PID_FILE = "supervisor.pid"
SERVING_SUFFIX = ".serving"  # of a member's file that is valid for one run of the supervisor

HOME_LINK = "home"

INNER_NAME = ".trilith"
"""The name of a cluster's folder inside a folder of MinIO (`cluster.local.takeover`)."""

FINDINGS_FILE = "folders.json"
"""The file in `run` that lists the problems that the supervisor has found with the server's folders, as `FolderFinding`
values."""

DRIVES_FILE = "drives.json"
"""The file in a work folder that lists the server's folders, as a list of `ServerFolder`."""

UNSTORED_FILE = "unstored"
"""A file in `run` that exists while no drive accepts changes to the host's settings and keys. It contains the cause."""
_PREFIX = "trilith-run-"


KEEP_DRIVE = "Do not replace this drive"
"""The start of the remedy for a failed drive that objects need, or may need."""

UNCHECKED_DRIVE_REMEDY = (
    f"{KEEP_DRIVE} yet, because it is not known whether all objects can be read without it. Wait for the repair, "
    "or run `trilith disk remove` with this folder, which checks every object"
)
STALLED_DRIVE_REMEDY = (
    "Wait if the drive is spinning up. Unfreeze the drive if it is frozen, or else check `dmesg` for drive errors"
)


class FolderFinding(msgspec.Struct, frozen=True, array_like=True):
    """A problem with a folder that the supervisor found, for display in the status.

    `words` are the arguments of the command that fixes it. If `nodes` is set, the problem is the cause of those nodes'
    failures. The status adds the consequences for clients, and then the `remedy`. `progress` marks an entry that only
    reports progress and needs no operator. `failure` describes how the nodes' drive has failed, if it has.

    A change of the drives began at `since_ms`, and `cancel` has the arguments of the command that cancels it. `drives`
    is the number of drives after an addition or a removal.
    """

    severity: Literal["degraded", "advice"]
    text: str
    words: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    remedy: str = ""
    folder: str = ""
    progress: bool = False
    failure: str = ""
    since_ms: int = 0
    cancel: tuple[str, ...] = ()
    drives: int = 0

    @property
    def subject(self) -> str:
        """The name that identifies this folder problem in the cluster status. It is the first affected node, because
        other hosts know a drive only by the name of its disk."""
        return min(self.nodes, default="layout")

    @property
    def text_with_remedy(self) -> str:
        return ". ".join(filter(None, (self.text, self.remedy)))


class ServerFolder(msgspec.Struct, frozen=True):
    """A folder in which a server has members or disks. It is listed even if it is missing.

    `spins`, `file_system` and `device` are as in `cluster.planner.model.Drive`. `is_ssd` is also set for the metadata
    drive that the owner has named.
    """

    path: str
    nodes: tuple[str, ...]
    works: bool
    spins: bool | None = None
    file_system: str = ""
    device: str = ""
    is_ssd: bool = False


def server_folders(base: str | Path) -> list[ServerFolder]:
    """Return the folders of a server that runs from a work folder, or an empty list for other hosts. Reads no drive."""
    with suppress(OSError, *UNDECODABLE):
        if is_work_folder(base):
            return msgspec.json.decode(Path(base, DRIVES_FILE).read_bytes(), type=list[ServerFolder])
    return []


def work_folder_roots(uid: int) -> list[Path]:
    """Return the possible parent folders of a user's work folders, in order of preference.

    systemd may give a service a private /tmp that commands cannot see, and it empties a user's /dev/shm at logout.
    """
    # These folders are shared by all users, which is safe because `is_private_folder` verifies the subfolder before it
    # is used.
    shared = ("/dev/shm", "/tmp") if "INVOCATION_ID" in os.environ else ("/tmp", "/dev/shm")  # noqa: S108
    return [Path(one, f"{_PREFIX}{uid}") for one in ("/run", *shared)]


def is_private_folder(folder: Path, uid: int) -> bool:
    """Return whether only this user can enter the folder. Does not follow a link. Raises OSError if it is missing."""
    info = folder.lstat()
    return info.st_uid == uid and not info.st_mode & 0o077


def folder_identity(folder: Path) -> str:
    """Return a folder's device and inode as a string, which survives a rename but differs for a copy. Raises
    OSError."""
    info = folder.stat()
    return f"{info.st_dev}-{info.st_ino}"


def folder_path_hash(folder: Path) -> str:
    """Return a hash of a folder's path, which identifies a folder that is missing or cannot be read."""
    return hashlib.sha256(os.fsencode(os.path.abspath(folder))).hexdigest()[:32]


def is_work_folder(folder: str | Path) -> bool:
    return Path(folder).parent.name.startswith(_PREFIX)


def work_folder_if_running(folder: Path) -> Path:
    """Return the work folder (a temporary copy of the settings and keys) of the host that is running on this cluster
    folder, or the folder itself if there is none."""
    try:
        key, owner = folder_identity(folder), folder.stat().st_uid
    except OSError:
        key, owner = folder_path_hash(folder), 0
    for uid in chain({os.geteuid(), owner}, _possible_host_users(folder)):
        for root in work_folder_roots(uid):
            with suppress(OSError):
                if is_private_folder(root, uid) and has_running_supervisor(root / key):
                    return (root / key).resolve()
    return folder


def _possible_host_users(folder: Path) -> Iterator[int]:
    """If this process is root, yield the ids of other users who may be running a host on this folder.

    Such a user need not own the volume, as with Kubernetes' fsGroup or a mapped NFS user.
    """
    if os.geteuid() == 0:
        with suppress(OSError, ValueError):
            yield (folder / RUN_NAME).stat().st_uid
            with open(folder / RUN_NAME / PID_FILE, "rb") as pid_file:
                pid = int(pid_file.readline(16))
            yield os.stat(f"/proc/{pid}").st_uid


def persistent_cluster_folder(folder: str) -> str:
    """Return the persistent cluster folder of which a work folder is the temporary copy. Any other folder is returned
    unchanged."""
    if is_work_folder(folder):
        with suppress(OSError):  # the host may have just stopped
            return os.readlink(Path(folder, HOME_LINK))
    return folder


def has_running_supervisor(folder: Path) -> bool:
    """Return whether a process holds the supervisor lock of this folder."""
    try:
        with open(folder / RUN_NAME / LOCK_FILE, "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def host_file_names(folder: Path) -> list[str]:
    """Return the relative paths of the host's configuration, key and state files that a cluster folder may contain.
    Raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError), os.scandir(folder / "tls") as found:
        return [*TOP_LEVEL_FILES, *(f"tls/{one.name}" for one in found if not one.name.endswith((".new", ".lock")))]
    return [*TOP_LEVEL_FILES]


def read_folder_problems(run: Path) -> list[FolderFinding]:
    """Read the folder problems that the supervisor has recorded in a host's `run` folder. Returns an empty list if it
    has written none."""
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode((run / FINDINGS_FILE).read_bytes(), type=list[FolderFinding])
    return []
