"""Passes what a change of a server's drives is waiting for from the process that makes the change to the status."""

from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.errors import UNDECODABLE
from cluster.work_folder import RUN_NAME

_FILE = f"{RUN_NAME}/drive-change.json"


class ChangeWait(msgspec.Struct, frozen=True):
    """What the addition or removal of drives is waiting for, as a phrase that follows "waiting for".

    `needs_operator` means that the wait may not end automatically. `words` are the arguments of any `trilith` command
    that ends it.
    """

    text: str = ""
    words: tuple[str, ...] = ()
    needs_operator: bool = False


def record_change_wait(base: str | Path, wait: ChangeWait) -> None:
    """Record the current wait in the work folder `base`. A failure is ignored, because the change must continue."""
    if wait != read_change_wait(base):
        with suppress(OSError):
            (draft := Path(base, f"{_FILE}.new")).write_bytes(msgspec.json.encode(wait))
            draft.replace(Path(base, _FILE))


def read_change_wait(base: str | Path) -> ChangeWait:
    """Return the wait that was recorded last, or an empty one."""
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode(Path(base, _FILE).read_bytes(), type=ChangeWait)
    return ChangeWait()
