"""Marks the empty folder in which `trilith autojoin` waits for other hosts, so that no command creates a cluster there.

The marker is a locked file that contains the reason for the wait. It is valid only while its process runs.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster.errors import Refused
from cluster.linux import fcntl

_FILE = "waiting.lock"


@contextmanager
def mark_folder_as_waiting_for_hosts(folder: Path) -> Iterator[Callable[[str], None]]:
    """Mark the folder as waiting, and yield a function that stores the reason. Raises OSError if marking fails."""

    def store_reason(reason: str) -> None:
        with suppress(OSError):  # the drive may be full
            os.ftruncate(mark.fileno(), os.pwrite(mark.fileno(), reason.encode(), 0))

    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (folder / _FILE).open("wb") as mark:
        fcntl.flock(mark, fcntl.LOCK_EX)
        try:
            yield store_reason
        finally:
            (folder / _FILE).unlink(missing_ok=True)


def describe_autojoin_wait(folder: Path) -> str:
    """Return a message about the `trilith autojoin` that is waiting in this folder, or the empty string if none is."""
    with suppress(OSError), (folder / _FILE).open("rb") as mark:
        try:
            fcntl.flock(mark, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            reason = mark.read().decode(errors="replace") or "it is starting"
            return f"`trilith autojoin` runs in {folder}, and is not part of a cluster yet: {reason}"
    return ""


def refuse_if_autojoin_waiting(folder: Path) -> None:
    """Check that no `trilith autojoin` is waiting in this folder. Raises Refused (AlreadyRunning) otherwise."""
    if text := describe_autojoin_wait(folder):
        raise Refused("AlreadyRunning", f"{text}. To cancel the wait, stop its container or service")
