"""Shared by the operator's commands: the configuration, and one run with a connected operator."""

from collections.abc import Awaitable, Callable

import click
import trio

from api.client.endpoint import directory_of
from cluster.config import FILE_NAME, Config, load
from cluster.errors import TrilithError
from cluster.identity import operator_identity
from metaraft.members.operator import Operator, connected

DIR = click.option(
    "--dir", "directory", help="Folder of the cluster, on one of its hosts (or TRILITH_DIR; default ./data)."
)


def config_of(directory: str | None) -> Config:
    """The configuration in the folder of the option `--dir`. Raises Refused (BadConfig)."""
    return load(directory_of(directory).resolve() / FILE_NAME)


def operate[T](config: Config, act: Callable[[Operator], Awaitable[T]]) -> T:
    """Run `act` with a connected operator. Raises its errors; Refused (BadKeys)."""

    async def run() -> T | TrilithError | OSError:
        async with connected(config, operator_identity(config)) as operator:
            try:
                return await act(operator)
            except (TrilithError, OSError) as error:  # raised outside the nursery, not in a group
                return error
        raise AssertionError("the operator's connections end after it")

    found = trio.run(run)
    if isinstance(found, TrilithError | OSError):
        raise found
    return found
