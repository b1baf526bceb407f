"""Lets a command that root started run as the owner of a cluster, and still use the paths that root specified.

The owner controls the cluster folder, all links in it, and the paths in `cluster.toml`. The command therefore runs with
only the owner's permissions. Root remains the saved user id (setresuid(2)), which child programs do not inherit. The
functions here switch back to root for single steps, and never follow one of the owner's links while doing so. If the
command was not started by root, they change no permissions.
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
from cluster.local.accounts import chown_hint, passwd_entry, user_name, was_command_started_as_root
from cluster.volumes import is_mount_point
from cluster.work_folder import persistent_cluster_folder

# The cluster's owner must be able to read these files, to import modules and start processes.
_INSTALLATION_FILES = (sys.executable, os.__file__, __file__)
_LINKS_MAX = 40  # the kernel's limit on symbolic links in one path
_PR_SET_DUMPABLE, _PR_SET_KEEPCAPS, _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 4, 8, 47, 2  # constants from linux/prctl.h
_CAPABILITY_VERSION_3, _CAP_NET_BIND_SERVICE = 0x20080522, 10  # constants from linux/capability.h


def switch_to_cluster_owner(owner: os.stat_result, folder: Path) -> bool:
    """Switch from root to the owner of the cluster in a folder.

    Returns False if root may not change its user id, as in a container without capabilities. Raises Refused
    (WrongOwner) if the owner cannot read the folder or the Trilith installation.
    """
    uid, account = owner.st_uid, passwd_entry(owner.st_uid)
    gid = account.pw_gid if account else owner.st_gid
    groups = os.getgrouplist(account.pw_name, gid) if account else [gid]
    # Keep this process's groups if the owner may need them to access the folder, as with a Kubernetes pod's fsGroup.
    groups += filter(None, os.getgroups() if folder.stat().st_uid != uid or not account else ())
    subject = f"{persistent_cluster_folder(str(folder))} belongs to user {user_name(uid)}"
    install = "install Trilith and its Python where all users can read them, such as in /opt"
    needed = dict.fromkeys(_INSTALLATION_FILES, install)
    needed[os.path.realpath(folder)] = "give that user access to the parent directories"
    try:
        os.setgroups(groups)
        os.setresgid(gid, gid, 0)
        os.setresuid(uid, uid, 0)
    except OSError:
        return False
    for path, advice in needed.items():
        if not os.access(path, os.R_OK):
            os.setresuid(0, 0, 0)  # back to root, because printing the error may need an import
            raise Refused("WrongOwner", f"{subject}, who cannot read {path}; {advice}")
    _allow_binding_low_ports()
    return True


def drop_root_permanently() -> None:
    """Drop root's permissions permanently. Call it before this process begins to serve requests."""
    if was_command_started_as_root():
        libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0)
        os.setresgid(-1, -1, os.getegid())
        os.setresuid(-1, -1, os.geteuid())
        _allow_binding_low_ports()
        libc.prctl(_PR_SET_DUMPABLE, 1, 0, 0, 0)  # otherwise this process's files in /proc stay owned by root


def _allow_binding_low_ports() -> None:
    """Keep CAP_NET_BIND_SERVICE for this process and its children, as the systemd unit does (capabilities(7))."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted and inheritable; then their upper halves
    libc.capget(header, sets)
    kept = sets[1] & 1 << _CAP_NET_BIND_SERVICE
    sets[:] = [kept, sets[1], kept, 0, sets[4], 0] if was_command_started_as_root() else [kept, kept, kept, 0, 0, 0]
    if libc.capset(header, sets) != 0:
        raise Refused(
            "WrongOwner", f"cannot drop root's permissions; run this command as user {user_name(os.geteuid())}"
        )
    libc.prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_NET_BIND_SERVICE, 0, 0)


@contextmanager
def as_invoking_user() -> Iterator[None]:
    """Temporarily give all threads the permissions of the user who started the command.

    Within this context, never use a path that the cluster's owner controls.
    """
    with ExitStack() as back:
        if was_command_started_as_root():
            back.callback(_allow_binding_low_ports)
            back.callback(os.seteuid, os.geteuid())
            back.callback(os.setegid, os.getegid())
            os.seteuid(0)
            os.setegid(0)
        yield


def readable_input_path[P: Path | None](file: P) -> P | Path:
    """Return a path from which the cluster's owner can read an input file of the command.

    If only root can read the file, this is a private copy that is removed when the command exits. Raises OSError if
    root cannot read the file either.
    """
    if file is None or not was_command_started_as_root() or os.access(file.absolute(), os.R_OK):
        return file
    with as_invoking_user(), _open_path_without_symlink_races(file) as found:
        source = os.open(found, os.O_RDONLY)
    folder = tempfile.mkdtemp(prefix="trilith-input-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with open(source, "rb") as content, open(copy := Path(folder, file.name), "xb") as written:
        os.fchmod(written.fileno(), 0o600)
        shutil.copyfileobj(content, written)
    return copy


def needs_root_to_write(folder: Path) -> bool:
    """Return whether root started the command with an output folder of another user than the cluster's owner.

    Such output must be written with `write_file_as_root`.
    """
    return was_command_started_as_root() and _nearest_existing_path(folder).stat().st_uid != os.geteuid()


def write_file_as_root(content: IO[bytes], file: Path, *, makes_folder: bool = False) -> None:
    """Replace a file as root, atomically and durably, with mode 0600. Raises OSError if that fails."""
    with (
        as_invoking_user(),
        _open_path_without_symlink_races(file.parent, new_mode=0o700 if makes_folder else 0) as folder,
    ):
        with tempfile.NamedTemporaryFile(dir=folder, prefix=f"{file.name}.", delete_on_close=False) as draft:
            shutil.copyfileobj(content, draft)
            sync_file(draft)
            os.replace(draft.name, folder / file.name)
        sync_directory(folder)


def give_folder_to_owner(folder: Path) -> None:
    """Create a folder that root specified, or take an empty one, and make it belong to the cluster's owner.

    Raises Refused (WrongOwner) if the owner still cannot write there, and OSError if the folder cannot be created.
    """
    if not was_command_started_as_root() or _is_writable(_nearest_existing_path(folder)):
        return
    if os.path.exists(folder) or os.access(_nearest_existing_path(folder), os.X_OK):
        with as_invoking_user(), _open_path_without_symlink_races(folder, new_mode=0o755) as found:
            _chown_folder_if_empty(found)
    require_owner_can_access(folder, os.W_OK)


def give_drive_to_owner(folder: Path) -> None:
    """Give the cluster's owner the empty file system on which a folder from `cluster.toml` is located.

    Only an empty mount point is handed over, because the owner controls that path. Raises the same errors as
    `give_folder_to_owner`.
    """
    if was_command_started_as_root() and not _is_writable(point := _nearest_existing_path(folder)):
        with as_invoking_user(), _open_path_without_symlink_races(point) as found:
            if is_mount_point(found):
                _chown_folder_if_empty(found)
        require_owner_can_access(folder, os.W_OK)


def require_owner_can_access(folder: Path, bits: int = os.R_OK) -> None:
    """Check that the cluster's owner can access a folder that root specified. Raises Refused (WrongOwner) otherwise."""
    if not was_command_started_as_root() or os.access(found := _nearest_existing_path(folder), bits | os.X_OK):
        return
    if bits == os.W_OK and is_read_only(found):
        return  # changing the owner would not help; the command reports the read-only drive
    if os.path.exists(folder):
        advice = f"if its drive is mounted and it is only for Trilith, run {chown_hint(folder)}"
    elif os.access(found, os.X_OK):
        advice = "mount its drive, or create it for that user"
    else:
        advice = f"choose a folder outside {found}, which that user cannot enter"
    raise Refused("WrongOwner", f"the cluster's user {user_name(os.geteuid())} cannot use {folder}; {advice}")


def _chown_folder_if_empty(folder: Path) -> None:
    if folder.stat().st_uid == 0 and {*os.listdir(folder)} <= {"lost+found"}:
        os.chown(folder, os.getuid(), os.getgid())
        folder.chmod(0o700)


def _is_writable(folder: Path) -> bool:
    return os.access(folder, os.W_OK | os.X_OK)


def _nearest_existing_path(path: Path) -> Path:
    """Return the path if it exists, or else its nearest parent that is visible to the cluster's owner."""
    return next(filter(os.path.exists, (path.absolute(), *path.absolute().parents)))


@contextmanager
def _open_path_without_symlink_races(path: Path, *, new_mode: int = 0) -> Iterator[Path]:
    """Open a path step by step, and yield a /proc/self/fd name for it that no later rename or link can redirect.

    With `new_mode`, missing folders are created. Raises OSError, also for a link that the cluster's owner could have
    placed.
    """
    with ExitStack() as held:
        left, here, links = [*path.absolute().parts], Path("/"), 0
        try:
            while left:
                step = here / left.pop(0)
                if new_mode and not os.path.lexists(step):
                    held.callback(os.umask, os.umask(0o022))
                    step.mkdir(new_mode)
                held.callback(os.close, found := os.open(step, os.O_PATH | os.O_NOFOLLOW))
                if stat.S_ISLNK((info := os.fstat(found)).st_mode):
                    if os.getuid() in (info.st_uid, here.stat().st_uid) or (links := links + 1) > _LINKS_MAX:
                        raise OSError(
                            errno.ELOOP,
                            f"refusing to follow, as root, a symbolic link that user {user_name(os.getuid())} controls",
                        )
                    # Pipes come from process substitution, `<(command)`.
                    if not (target := os.readlink("", dir_fd=found)).startswith("pipe:"):
                        left[:0] = Path(target).parts
                        continue
                    held.callback(os.close, found := os.open(step, os.O_PATH))
                here = Path(f"/proc/self/fd/{found}")
            yield here
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(path)) from None
