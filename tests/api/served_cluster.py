"""The ports of a whole cluster on real sockets, for clients that block."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio

from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, bind
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster
from trilith._client.settings import ConnectionSettings


@asynccontextmanager
async def served(cluster: WholeCluster, *, operator: bool = False, tls=None) -> AsyncIterator[ConnectionSettings]:
    """The endpoint of the object port, or of the operator port, and the root key."""
    bound = bind("127.0.0.1:0", shared=False)
    apps = cluster.apps
    apps.process.ports["operator" if operator else "object"] = bound.getsockname()[1]
    stopping = trio.Event()
    start = partial(serve, stopping=stopping, graceful_s=5)
    async with trio.open_nursery() as nursery:
        listener = Listener(bound, tls)
        if operator:
            await nursery.start(start, "hypercorn", apps.operator, [listener], apps.operator_connections, apps.ids)
        else:
            await nursery.start(start, "own", apps.object, [listener], apps.connections, apps.ids)
        yield ConnectionSettings(f"{'https' if tls else 'http'}://127.0.0.1:{bound.getsockname()[1]}", ACCESS, SECRET)
        nursery.cancel_scope.cancel()
