"""A small JSON file next to the logs, in which an API process persists observations across restarts.

`trilith server` keeps a copy of the file in each of its folders.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE
from cluster.work_folder import server_folders

_WAIT_S = 2.0


class BestEffortJsonFile[T]:
    """A best-effort JSON file. The process works without it, so no method raises an error or waits long for a drive."""

    def __init__(self, config: Config, name: str, shape: type[T]) -> None:
        self._config = config
        self._name = name
        self._shape = shape
        self._thread = trio.CapacityLimiter(1)
        self._stored: T | None = None

    async def read(self) -> T | None:
        def load(files: list[Path]) -> T:
            newest = max(filter(os.path.exists, files), key=os.path.getmtime, default=files[0])
            return msgspec.json.decode(newest.read_bytes(), type=self._shape)

        await self._run_file_operation(load)
        return self._stored

    async def write(self, value: T) -> None:
        """Store a value, unless it is empty or already stored. The caller must not modify the value afterwards."""

        def store(files: list[Path]) -> T:
            for file in files:
                write_file(file, msgspec.json.encode(value), 0o600)
            return value

        if value and value != self._stored:
            await self._run_file_operation(store)

    async def _run_file_operation(self, call: Callable[[list[Path]], T]) -> None:
        folders = [one.path for one in server_folders(self._config.base) if one.works] or [self._config.home]
        files = [Path(folder, self._config.run, self._name) for folder in folders]
        with trio.move_on_after(_WAIT_S), suppress(OSError, *UNDECODABLE):
            self._stored = await trio.to_thread.run_sync(call, files, abandon_on_cancel=True, limiter=self._thread)
