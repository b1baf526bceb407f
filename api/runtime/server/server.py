"""Serves an application on listening sockets, and finishes open requests on shutdown.

Closing a listening socket resets the connections in its backlog, even if another process listens on the same port. So
the backlog is accepted first, and those connections are served.

`api.runtime.server.connection` serves the object port. Hypercorn, with stricter rules, serves the operator port. The
tests also run the object port's application on Hypercorn. Neither server sends ASGI lifespan events, because
`api.process` starts and stops all services.
"""

import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any, Literal, Protocol

import trio
from hypercorn.trio.worker_context import WorkerContext

from api.runtime.server.connection import Connection
from api.runtime.server.connection_limits import CLIENT_ERRORS, Connections, Stream
from api.runtime.server.exchanges import Exchange
from api.runtime.server.hypercorn_server import hypercorn_handler
from api.runtime.server.kept_ports import has_ports_kept_open_for_restart
from api.runtime.server.sockets import Listener
from cluster.containment import log_or_reraise_connection_error
from cluster.limits import KIB
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.ports import BACKLOG
from cluster.rpc.streams import tcp_connection
from cluster.tasks import cancel_after_unfrozen_time

_ACCEPTS_MAX = 64
"""The maximum number of connections that are accepted before other tasks run again.

If a busy process accepted one connection at a time, the last of 64 connections would wait for half a second.
"""

_ACCEPT_PAUSE_S = 0.1
"""How long the server stops accepting connections after the process has run out of file descriptors."""

_DEEP_QUEUE_BYTES, _DEEP_QUEUES_MAX = 1280 * KIB, 64
"""A connection that arrives while few are open may queue an entire piece of a download in the kernel. The piece is then
sent while it is in the CPU's cache, which saves up to an eighth of a GET (measured)."""

_log = get_logger("server")

type ServerKind = Literal["own", "hypercorn"]


class Application(Protocol):
    """An application that can run on both Trilith's own HTTP server and Hypercorn."""

    def serve(self, exchange: Exchange) -> Awaitable[None]:
        """Serve one request received by Trilith's own HTTP server (`api.runtime.server.connection`)."""

    def __call__(self, scope: Any, receive: Any, send: Any) -> Awaitable[None]:
        """Serve one ASGI request received by Hypercorn."""


async def serve(
    server: ServerKind,
    app: Application,
    listeners: Sequence[Listener],
    connections: Connections,
    ids: Iterator[str],
    *,
    stopping: trio.Event,
    graceful_s: float,
    open_later: Callable[[], Awaitable[Listener]] | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Accept and serve connections until `stopping` is set. Then close idle connections, and give open requests
    `graceful_s` to finish.

    `open_later` returns an additional listener, and may wait for any length of time before it does.
    """
    context = WorkerContext(None)

    def serve_with_own_server(stream: Stream) -> Awaitable[None]:
        return Connection(stream, app.serve, connections, ids, stopping).run()

    handle = serve_with_own_server if server == "own" else hypercorn_handler(app, connections, ids, context)

    async def serve_connection(client: socket.socket, tls: ssl.SSLContext | None) -> None:
        try:
            with closing(tcp_connection(client, tls)) as stream:
                if (size := memory_budget.socket_buffer_bytes(len(connections.open) + 1)) is not None:
                    stream.limit_buffers(size)
                elif len(connections.open) < _DEEP_QUEUES_MAX:
                    stream.allow_unsent_bytes(_DEEP_QUEUE_BYTES)
                await handle(stream)
        # `log_or_reraise_connection_error` re-raises the exceptions that must propagate.
        except BaseException as error:  # noqa: BLE001
            client.close()
            log_or_reraise_connection_error(error, expected=CLIENT_ERRORS)

    def accept_pending(listener: Listener, most: int) -> None:
        arrivals = listener.accept_pending_connections(most)
        if connections.pass_on is not None:
            arrivals = connections.pass_on(arrivals, listener not in listeners)
        for client, tls in arrivals:
            requests.start_soon(serve_connection, client, tls, name="connection")

    async def accept(listener: Listener) -> None:
        try:
            while True:
                await trio.lowlevel.wait_readable(listener.socket)
                try:
                    accept_pending(listener, _ACCEPTS_MAX)
                except OSError as error:
                    _log.warning("not_accepting", reason=error.strerror)
                    await trio.sleep(_ACCEPT_PAUSE_S)
        finally:
            with closing(listener), suppress(OSError):
                if stopping.is_set() and not has_ports_kept_open_for_restart():
                    accept_pending(listener, 2 * BACKLOG)

    async def accept_later(opened: Callable[[], Awaitable[Listener]]) -> None:
        await accept(await opened())

    async with trio.open_nursery() as timing:
        async with trio.open_nursery() as requests:
            async with trio.open_nursery() as accepting:
                for listener in listeners:
                    accepting.start_soon(accept, listener)
                if open_later is not None:
                    accepting.start_soon(accept_later, open_later)
                accepting.start_soon(connections.enforce_timeouts)
                task_status.started()
                await stopping.wait()
                accepting.cancel_scope.cancel()
            await context.terminated.set()
            connections.close_idle_connections(graceful_s)
            timing.start_soon(cancel_after_unfrozen_time, requests.cancel_scope, graceful_s)
        timing.cancel_scope.cancel()
