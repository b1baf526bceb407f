"""Lets a running process wait for a change of `cluster.toml`."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused
from cluster.identity import file_version
from cluster.idle import sleep_while_idle

POLL_S = 1.0


async def wait_for_config_value[T](config: Config, find: Callable[[Config], T | None]) -> T:
    """Wait until `find` returns a value for `config` or for a later version of `cluster.toml`, and return that value.

    A version that cannot be read, or for which `find` raises Refused, is skipped, because someone may be editing the
    file.
    """
    file, seen = Path(config.base, FILE_NAME), None
    found = find(config)
    while found is None:
        await sleep_while_idle(POLL_S)
        if (version := file_version(file)) != seen:
            seen = version
            with suppress(OSError, Refused):
                found = find(load(file))
    return found
