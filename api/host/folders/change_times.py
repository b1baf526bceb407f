"""Remembers when each change of a server's drives began, also across restarts."""

import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from api.host.folders.own_files import write_or_delete_file
from cluster.errors import UNDECODABLE
from cluster.host_files import CHANGES_FILE
from cluster.work_folder import is_work_folder


class ChangeTimes:
    """The changes in progress, each with the time at which it began. Only a server with a work folder stores them.

    A change is named `growth` or `removal`, or by the path of the folder whose drive was replaced.
    """

    def __init__(self, base: Path) -> None:
        self._base = base
        self._stored: dict[str, int] = {}
        with suppress(OSError, *UNDECODABLE):
            self._stored = msgspec.json.decode((base / CHANGES_FILE).read_bytes(), type=dict[str, int])
        self._began_ms = dict(self._stored)

    def __contains__(self, change: str) -> bool:
        return change in self._began_ms

    def began_ms(self, change: str) -> int:
        """Return when a change began, in Unix time. An unknown change begins now."""
        return self._began_ms.setdefault(change, int(1000 * time.time()))

    def finish(self, change: str) -> None:
        self._began_ms.pop(change, None)

    def store(self, possible: Collection[str]) -> bool:
        """Forget all changes but the `possible` ones, and write the others to the work folder. Return whether the file
        has changed, so that the drives need a new copy."""
        self._began_ms = {change: at for change, at in self._began_ms.items() if change in possible}
        if self._began_ms != self._stored and is_work_folder(self._base):
            with suppress(OSError):
                content = msgspec.json.encode(self._began_ms) if self._began_ms else None
                write_or_delete_file(self._base, CHANGES_FILE, content)
                self._stored = dict(self._began_ms)
                return True
        return False
