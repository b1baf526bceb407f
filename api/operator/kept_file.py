"""A small JSON file beside the logs, in which an API process keeps observations over a restart."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE

_WAIT_S = 2.0


class KeptFile[T]:
    """The process can do without the file. So no method raises, or waits long for a drive."""

    def __init__(self, config: Config, name: str, shape: type[T]) -> None:
        self._config = config
        self._name = name
        self._shape = shape
        self._thread = trio.CapacityLimiter(1)
        self._stored: T | None = None

    async def read(self) -> T | None:
        await self._access(lambda file: msgspec.json.decode(file.read_bytes(), type=self._shape))
        return self._stored

    async def write(self, value: T) -> None:
        """Store a value, unless it is empty or the file has it. The caller must not change the value afterwards."""

        def store(file: Path) -> T:
            write_file(file, msgspec.json.encode(value), 0o600)
            return value

        if value and value != self._stored:
            await self._access(store)

    async def _access(self, call: Callable[[Path], T]) -> None:
        file = Path(self._config.home, self._config.run, self._name)
        with trio.move_on_after(_WAIT_S), suppress(OSError, *UNDECODABLE):
            self._stored = await trio.to_thread.run_sync(call, file, abandon_on_cancel=True, limiter=self._thread)
