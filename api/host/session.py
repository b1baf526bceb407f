"""Runs a command that opens its own connections to the metadata members and the chunk daemons."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager

import trio

from api.client.terminal import progress_meter
from api.core.data.nodes import Nodes
from api.operator.admin.action import Admin, connect_to_cluster
from cluster import log
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.identity import operator_identity
from metaraft.members import operator
from metaraft.protocol.client import MetaClient


def run_with_cluster[T](config: Config, act: Callable[[MetaClient, Nodes], Awaitable[T]]) -> T:
    """Run the async function `act` with connections to the members and chunk daemons, and return its result.

    The errors of `act` propagate. Raises Refused (BadKeys) if this host's keys cannot be loaded.
    """
    return _run_in_context(connect_to_cluster(config), lambda connections: act(*connections))


def run_with_admin[T](config: Config, act: Callable[[Admin], Awaitable[T]], *, quiet: bool = False) -> T:
    """Run an action of `api.operator.admin` with connections to the cluster, and return its result.

    A progress bar counts the scanned chunks, unless `quiet` is set. The errors are the same as for `run_with_cluster`.
    """
    with progress_meter(quiet=quiet, in_bytes=False) as progress:
        return run_with_cluster(config, lambda meta, nodes: act(Admin(config, meta, nodes, progress)))


def run_with_members[T](config: Config, act: Callable[[operator.MembershipClient], Awaitable[T]]) -> T:
    """Run the async function `act` with connections to the members only, and return its result.

    The errors of `act` propagate. Raises Refused (BadKeys) if this host's keys cannot be loaded.
    """
    return _run_in_context(operator.connect_to_members(config, operator_identity(config)), act)


def _run_in_context[C, T](opened: AbstractAsyncContextManager[C], act: Callable[[C], Awaitable[T]]) -> T:
    log.log_only_errors()

    async def run() -> T | TrilithError | OSError:
        found: T | TrilithError | OSError
        async with opened as connections:
            try:
                found = await act(connections)
            # Raise the error outside the nursery, which would wrap it in an exception group.
            except (TrilithError, OSError) as error:
                found = error
        return found

    done = trio.run(run)
    if isinstance(done, TrilithError | OSError):
        raise done
    return done
