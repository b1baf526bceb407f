"""Runs a command with connections of its own to the metadata and all chunk daemons."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from api.data.nodes import Nodes
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.identity import operator_identity
from cluster.log import quiet
from metaraft.protocol.client import MetaClient


@asynccontextmanager
async def connected(config: Config) -> AsyncIterator[tuple[MetaClient, Nodes]]:
    """Connections, once every daemon has responded, or had the time to. Raises Refused (BadKeys)."""
    me = operator_identity(config)
    meta = MetaClient(config, me)
    nodes = Nodes.of(config, me, meta)
    async with trio.open_nursery() as nursery:
        await nursery.start(meta.run)
        await nursery.start(nodes.run)
        with trio.move_on_after(config.timings.connect_s + config.timings.reconnect_s):
            await nodes.wait_answered()
        yield meta, nodes
        nursery.cancel_scope.cancel()


def operate[T](config: Config, act: Callable[[MetaClient, Nodes], Awaitable[T]]) -> T:
    """Run `act` with connections. Raises what `act` raises; Refused (BadKeys)."""
    quiet()

    async def run() -> T | TrilithError:
        found: T | TrilithError
        async with connected(config) as (meta, nodes):
            try:
                found = await act(meta, nodes)
            except TrilithError as error:  # raised outside the nursery, which would wrap it in a group
                found = error
        return found

    done = trio.run(run)
    if isinstance(done, TrilithError):
        raise done
    return done


def silent(nodes: Nodes) -> list[str]:
    """Names of the daemons that are down, or on a disk that is not in use."""
    up = {node.name for node in nodes.up()}
    return [state.name for state in nodes.status() if state.name not in up]
