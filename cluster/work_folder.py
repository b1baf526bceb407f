"""The work folder: a private copy of a cluster's settings and keys, on none of its drives, from which a host runs.

It also has the sockets and pid files. So no process depends on one drive, nor on what a volume supports. It exists only
while its supervisor runs, which stores each change on the drives (`api.host.folders`).

    ROOT/trilith-run-UID/RANDOM/        a work folder
    ROOT/trilith-run-UID/RANDOM/home    a link to the folder on a drive that has the logs and all other relative paths
    ROOT/trilith-run-UID/KEY            a link to the work folder, by which commands find it from each given folder

A key has the device and inode of the given folder, so a copy of a folder does not lead to the original's processes.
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
from cluster.host_files import OWN_FILES
from cluster.linux import fcntl

RUN_NAME = "run"
"""The folder beside the configuration with the supervisor's lock, pid file, log and request files. It is not
configurable, because a change would hide a running supervisor. By default the roles' sockets, pid files and logs are
there too."""

LOCK_FILE = "supervisor.lock"
PID_FILE = "supervisor.pid"

HOME_LINK = "home"

INNER_NAME = ".trilith"
"""The name of a cluster's folder inside a folder of MinIO (`cluster.local.takeover`)."""

FINDINGS_FILE = "folders.json"
"""In `run`: the supervisor's findings about the folders, as a list of `FolderFinding`."""

DRIVES_FILE = "drives.json"
"""In a work folder: the folders of its server, as a list of `ServerFolder`."""

UNSTORED_FILE = "unstored"
"""In `run` of a work folder, while no drive takes changes. It has the cause."""
_PREFIX = "trilith-run-"


class FolderFinding(msgspec.Struct, frozen=True, array_like=True):
    """A finding of the supervisor, with the `words` of its command. A finding that has `nodes` is the cause of their
    faults. The status adds what the cause means for clients, and then the `remedy`. `progress` needs no operator.
    `failure` says how the drive of the nodes has failed, if it has."""

    severity: Literal["degraded", "advice"]
    text: str
    words: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    remedy: str = ""
    folder: str = ""
    progress: bool = False
    failure: str = ""

    @property
    def subject(self) -> str:
        """The name of the cause. Other hosts know a drive only by its disk."""
        return min(self.nodes, default="layout")

    @property
    def with_remedy(self) -> str:
        return ". ".join(filter(None, (self.text, self.remedy)))


class ServerFolder(msgspec.Struct, frozen=True):
    """A folder in which a server has members or disks, also if the folder is missing."""

    path: str
    nodes: tuple[str, ...]
    works: bool


def server_folders(base: str | Path) -> list[ServerFolder]:
    """The folders of a server that runs from a work folder; none for any other host. Reads no drive."""
    with suppress(OSError, *UNDECODABLE):
        if is_work_folder(base):
            return msgspec.json.decode(Path(base, DRIVES_FILE).read_bytes(), type=list[ServerFolder])
    return []


def roots(uid: int) -> list[Path]:
    """The folders that may have a user's work folders, the best first.

    systemd may give a service a /tmp that commands do not see, and it empties a user's /dev/shm at the logout.
    """
    shared = ("/dev/shm", "/tmp") if "INVOCATION_ID" in os.environ else ("/tmp", "/dev/shm")  # noqa: S108 - see `is_private`
    return [Path(one, f"{_PREFIX}{uid}") for one in ("/run", *shared)]


def is_private(folder: Path, uid: int) -> bool:
    """Whether only this user can enter the folder. A link is not followed. Raises OSError."""
    facts = folder.lstat()
    return facts.st_uid == uid and not facts.st_mode & 0o077


def identity_of(folder: Path) -> str:
    """A name that the folder keeps when it is renamed, and that no copy has. Raises OSError."""
    facts = folder.stat()
    return f"{facts.st_dev}-{facts.st_ino}"


def path_key(folder: Path) -> str:
    """The key of a folder that is missing or cannot be read."""
    return hashlib.sha256(os.fsencode(os.path.abspath(folder))).hexdigest()[:32]


def is_work_folder(folder: str | Path) -> bool:
    return Path(folder).parent.name.startswith(_PREFIX)


def live_folder(folder: Path) -> Path:
    """The work folder of the host that runs on this folder. Without one, the folder itself."""
    try:
        key, owner = identity_of(folder), folder.stat().st_uid
    except OSError:
        key, owner = path_key(folder), 0
    for uid in chain({os.geteuid(), owner}, _users_on(folder)):
        for root in roots(uid):
            with suppress(OSError):
                if is_private(root, uid) and is_supervised(root / key):
                    return (root / key).resolve()
    return folder


def _users_on(folder: Path) -> Iterator[int]:
    """For root, the users who may run a host on a volume that is not theirs, as with fsGroup or a mapped NFS user."""
    if os.geteuid() == 0:
        with suppress(OSError, ValueError):
            yield (folder / RUN_NAME).stat().st_uid
            with open(folder / RUN_NAME / PID_FILE, "rb") as noted:
                pid = int(noted.readline(16))
            yield os.stat(f"/proc/{pid}").st_uid


def home_of(folder: str) -> str:
    """The folder by which people know a cluster. It is the given one, unless that is a work folder."""
    if is_work_folder(folder):
        with suppress(OSError):  # the host has just stopped
            return os.readlink(Path(folder, HOME_LINK))
    return folder


def is_supervised(folder: Path) -> bool:
    """Whether a process holds the supervisor's lock of this folder."""
    try:
        with open(folder / RUN_NAME / LOCK_FILE, "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def own_names(folder: Path) -> list[str]:
    """The relative paths of the small files that a folder may have. Raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError), os.scandir(folder / "tls") as found:
        return [*OWN_FILES, *(f"tls/{one.name}" for one in found if not one.name.endswith((".new", ".lock")))]
    return [*OWN_FILES]


def read_findings(run: Path) -> list[FolderFinding]:
    """The findings in the folder `run` of a host; none if its supervisor has written none."""
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode((run / FINDINGS_FILE).read_bytes(), type=list[FolderFinding])
    return []
