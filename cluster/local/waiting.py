"""Marks the empty folder of a `trilith autojoin` that waits for other hosts, so that no command creates a second
cluster there. The mark is a locked file with the reason for the wait. It counts only while its process runs."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster.errors import Refused
from cluster.linux import fcntl

_FILE = "waiting.lock"


@contextmanager
def marked_as_waiting(folder: Path) -> Iterator[Callable[[str], None]]:
    """Yields a function that stores the reason. Raises OSError."""

    def note(reason: str) -> None:
        with suppress(OSError):  # the drive is full
            os.ftruncate(mark.fileno(), os.pwrite(mark.fileno(), reason.encode(), 0))

    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (folder / _FILE).open("wb") as mark:
        fcntl.flock(mark, fcntl.LOCK_EX)
        try:
            yield note
        finally:
            (folder / _FILE).unlink(missing_ok=True)


def describe_wait(folder: Path) -> str:
    """A sentence about the host that waits in this folder; empty if none does."""
    with suppress(OSError), (folder / _FILE).open("rb") as mark:
        try:
            fcntl.flock(mark, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            reason = mark.read().decode(errors="replace") or "it is starting"
            return f"`trilith autojoin` runs in {folder}, and is not part of a cluster yet: {reason}"
    return ""


def refuse_waiting_host(folder: Path) -> None:
    """Raises Refused (AlreadyRunning)."""
    if text := describe_wait(folder):
        raise Refused("AlreadyRunning", f"{text}. To end it, stop its container or service")
