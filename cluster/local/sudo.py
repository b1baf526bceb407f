"""Lets a command that root has typed run as the owner of a cluster, and still use the paths that root has named.

The owner controls the cluster's folder with all links in it, and the paths in `cluster.toml`. So the command has only
the owner's permissions. Root remains the saved user id (setresuid(2)), which started programs do not inherit. The
functions here use that id for single steps, and follow no link of the owner then. For any other user they change no
permissions.
"""

import atexit
import ctypes
import errno
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from cluster.disk import is_read_only, sync_directory, sync_file
from cluster.errors import Refused
from cluster.linux import libc
from cluster.local.accounts import account_of, chown_hint, name_of, was_root
from cluster.volumes import is_mount_point
from cluster.work_folder import home_of

_PROGRAM = (sys.executable, os.__file__, __file__)  # the owner imports additional modules, and starts processes
_LINKS_MAX = 40  # as in the kernel
_PR_SET_DUMPABLE, _PR_SET_KEEPCAPS, _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 4, 8, 47, 2  # linux/prctl.h
_CAPABILITY_VERSION_3, _CAP_NET_BIND_SERVICE = 0x20080522, 10  # linux/capability.h


def become(owner: os.stat_result, folder: Path) -> bool:
    """Change from root to the owner of the cluster in a folder. Returns False if root lacks that right, as in a
    container without capabilities. Raises Refused (WrongOwner)."""
    uid, account = owner.st_uid, account_of(owner.st_uid)
    gid = account.pw_gid if account else owner.st_gid
    groups = os.getgrouplist(account.pw_name, gid) if account else [gid]
    groups += filter(None, os.getgroups() if folder.stat().st_uid != uid or not account else ())  # a pod's fsGroup
    subject = f"{home_of(str(folder))} belongs to user {name_of(uid)}"
    install = "install Trilith and its Python where all users can read them, such as in /opt"
    needed = dict.fromkeys(_PROGRAM, install)
    needed[os.path.realpath(folder)] = "let that user enter the folders above it"
    try:
        os.setgroups(groups)
        os.setresgid(gid, gid, 0)
        os.setresuid(uid, uid, 0)
    except OSError:
        return False
    for path, advice in needed.items():
        if not os.access(path, os.R_OK):
            os.setresuid(0, 0, 0)  # printing the error may need an import
            raise Refused("WrongOwner", f"{subject}, who cannot read {path}; {advice}")
    _allow_low_ports()
    return True


def give_up_root() -> None:
    """Drop root's permissions for good, before this process begins to serve."""
    if was_root():
        libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0)
        os.setresgid(-1, -1, os.getegid())
        os.setresuid(-1, -1, os.geteuid())
        _allow_low_ports()
        libc.prctl(_PR_SET_DUMPABLE, 1, 0, 0, 0)  # otherwise root keeps this process's files in /proc


def _allow_low_ports() -> None:
    """Give this process and its children the one capability that the systemd unit gives (capabilities(7))."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted and inheritable; then their upper halves
    libc.capget(header, sets)
    kept = sets[1] & 1 << _CAP_NET_BIND_SERVICE
    sets[:] = [kept, sets[1], kept, 0, sets[4], 0] if was_root() else [kept, kept, kept, 0, 0, 0]
    if libc.capset(header, sets) != 0:
        raise Refused("WrongOwner", f"root cannot drop its rights; run this command as user {name_of(os.geteuid())}")
    libc.prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_NET_BIND_SERVICE, 0, 0)


@contextmanager
def as_caller() -> Iterator[None]:
    """Give all threads the permissions of the user who has typed the command. Use no path that the owner controls."""
    with ExitStack() as back:
        if was_root():
            back.callback(_allow_low_ports)
            back.callback(os.seteuid, os.geteuid())
            back.callback(os.setegid, os.getegid())
            os.seteuid(0)
            os.setegid(0)
        yield


def readable[P: Path | None](file: P) -> P | Path:
    """An input of the command. If only root can read it, this is a private copy that lasts until the command ends.
    Raises OSError."""
    if file is None or not was_root() or os.access(file.absolute(), os.R_OK):
        return file
    with as_caller(), _opened(file) as found:
        source = os.open(found, os.O_RDONLY)
    folder = tempfile.mkdtemp(prefix="trilith-input-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with open(source, "rb") as content, open(copy := Path(folder, file.name), "xb") as written:
        os.fchmod(written.fileno(), 0o600)
        shutil.copyfileobj(content, written)
    return copy


def is_output_of_root(folder: Path) -> bool:
    """Whether root has typed the command and named an output folder that is not the owner's. Use `deliver` then."""
    return was_root() and _existing(folder).stat().st_uid != os.geteuid()


def deliver(content: IO[bytes], file: Path, *, makes_folder: bool = False) -> None:
    """Replace a file as root, atomically and durably, with mode 0600. Raises OSError."""
    with as_caller(), _opened(file.parent, new_mode=0o700 if makes_folder else 0) as folder:
        with tempfile.NamedTemporaryFile(dir=folder, prefix=f"{file.name}.", delete_on_close=False) as draft:
            shutil.copyfileobj(content, draft)
            sync_file(draft)
            os.replace(draft.name, folder / file.name)
        sync_directory(folder)


def provide_folder(folder: Path) -> None:
    """Give the owner a folder that root has named, if it is missing or empty. Raises Refused (WrongOwner), OSError."""
    if not was_root() or _is_writable(_existing(folder)):
        return
    if os.path.exists(folder) or os.access(_existing(folder), os.X_OK):
        with as_caller(), _opened(folder, new_mode=0o755) as found:
            _give_if_empty(found)
    require_access(folder, os.W_OK)


def provide_drive(folder: Path) -> None:
    """Give the owner the empty file system on which a folder of `cluster.toml` is. The owner chooses that path, so no
    other folder is given. Raises as `provide_folder`."""
    if was_root() and not _is_writable(point := _existing(folder)):
        with as_caller(), _opened(point) as found:
            if is_mount_point(found):
                _give_if_empty(found)
        require_access(folder, os.W_OK)


def require_access(folder: Path, bits: int = os.R_OK) -> None:
    """Raises Refused (WrongOwner) if root has named a folder that is closed to the owner."""
    if not was_root() or os.access(found := _existing(folder), bits | os.X_OK):
        return
    if bits == os.W_OK and is_read_only(found):
        return  # no owner would help, and the command reports the cause
    if os.path.exists(folder):
        advice = f"if its drive is mounted and it is only for Trilith, run {chown_hint(folder)}"
    elif os.access(found, os.X_OK):
        advice = "mount its drive, or create it for that user"
    else:
        advice = f"choose a folder outside {found}, which that user cannot enter"
    raise Refused("WrongOwner", f"the cluster's user {name_of(os.geteuid())} cannot use {folder}; {advice}")


def _give_if_empty(folder: Path) -> None:
    if folder.stat().st_uid == 0 and {*os.listdir(folder)} <= {"lost+found"}:
        os.chown(folder, os.getuid(), os.getgid())
        folder.chmod(0o700)


def _is_writable(folder: Path) -> bool:
    return os.access(folder, os.W_OK | os.X_OK)


def _existing(path: Path) -> Path:
    """The path, or its nearest parent that the owner sees."""
    return next(filter(os.path.exists, (path.absolute(), *path.absolute().parents)))


@contextmanager
def _opened(path: Path, *, new_mode: int = 0) -> Iterator[Path]:
    """A name for the file or folder at a path, which no later rename or link can redirect. With `new_mode`, missing
    folders are created. Raises OSError, also for a link that the owner could have placed."""
    with ExitStack() as held:
        left, here, links = [*path.absolute().parts], Path("/"), 0
        try:
            while left:
                step = here / left.pop(0)
                if new_mode and not os.path.lexists(step):
                    held.callback(os.umask, os.umask(0o022))
                    step.mkdir(new_mode)
                held.callback(os.close, found := os.open(step, os.O_PATH | os.O_NOFOLLOW))
                if stat.S_ISLNK((facts := os.fstat(found)).st_mode):
                    if os.getuid() in (facts.st_uid, here.stat().st_uid) or (links := links + 1) > _LINKS_MAX:
                        raise OSError(errno.ELOOP, f"root does not follow a link of user {name_of(os.getuid())}")
                    if not (target := os.readlink("", dir_fd=found)).startswith("pipe:"):  # as from `<(command)`
                        left[:0] = Path(target).parts
                        continue
                    held.callback(os.close, found := os.open(step, os.O_PATH))
                here = Path(f"/proc/self/fd/{found}")
            yield here
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(path)) from None
