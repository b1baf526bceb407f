"""Creates and removes a host's temporary work folder, and the links that point to it (`cluster.work_folder`).

All functions block.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from cluster.disk import free_bytes
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.linux import fcntl
from cluster.local.supervisor import hold_supervisor_lock
from cluster.work_folder import RUN_NAME, has_running_supervisor, is_private_folder, work_folder_roots

_ABANDONED_AFTER_S = 600.0


@contextmanager
def open_work_folder(identities: Collection[str]) -> Iterator[Path]:
    """Create and lock a work folder for the host folders with these identities, and remove it when the context exits.

    The work folder of a killed supervisor is reused, because its pid files identify the processes that may still be
    running. Raises Refused: AlreadyRunning if a supervisor is using the folder, and NoWorkFolder if no temporary
    directory has free space.
    """
    root = _find_work_root()
    left = next((link.resolve() for link in map(root.joinpath, identities) if link.exists()), None)
    for other in root.iterdir():  # delete abandoned work folders, because they contain keys
        with suppress(OSError):
            is_old = not other.is_symlink() and time.time() - other.stat().st_mtime > _ABANDONED_AFTER_S
            if is_old and other != left and not has_running_supervisor(other):
                _remove_work_folder(other)
    work = left or Path(tempfile.mkdtemp(prefix="", dir=root))
    with ExitStack() as stack:
        stack.callback(os.close, held := os.open(root, os.O_RDONLY | os.O_CLOEXEC))
        fcntl.flock(held, fcntl.LOCK_SH)  # systemd-tmpfiles then leaves the folder alone (tmpfiles.d(5))
        stack.enter_context(hold_supervisor_lock(work / RUN_NAME))
        stack.callback(_remove_work_folder, work)
        yield work


def set_work_folder_links(work: Path, keys: Collection[str]) -> None:
    """Create a symbolic link to the work folder under each name in `keys`, and remove all other links to it."""
    for link in work.parent.iterdir():
        with suppress(OSError):
            if link.name not in keys and link.readlink() == work:
                link.unlink()
    for key in keys:
        if not has_running_supervisor(work.parent / key):
            set_link(work.parent / key, work)


def set_link(link: Path, target: Path) -> None:
    """Create or change a link atomically, without accessing its target, whose drive may hang."""
    if not link.is_symlink() or link.readlink() != target:
        (new := link.with_suffix(".new")).unlink(missing_ok=True)
        new.symlink_to(target)
        new.replace(link)


def _remove_work_folder(work: Path) -> None:
    set_work_folder_links(work, ())
    shutil.rmtree(work, ignore_errors=True)


def _find_work_root() -> Path:
    for root in (candidates := work_folder_roots(os.geteuid())):
        with suppress(OSError):
            root.mkdir(mode=0o700, exist_ok=True)
            if is_private_folder(root, os.geteuid()) and os.access(root, os.W_OK) and free_bytes(root) >= MIB:
                return root.resolve()
    names = ", ".join(str(root.parent) for root in candidates)
    raise Refused(
        "NoWorkFolder",
        f"no directory is available for the server's sockets; one of {names} must be writable by this user and have 1 "
        "MiB free",
    )
