"""Hypercorn's trio worker, with limits on connections, slow request heads, idle connections and clients that stop
reading.

Differences from Hypercorn 0.19:

* The number of connections is limited, in total and per address.
* A request head must be complete within a timeout.
* A send that makes no progress closes the connection. Hypercorn sends in a shielded scope, without a timeout.
* After a response that left the request body unread, the connection lingers, so that the client can read the response
  before the reset.
* Keep-alive connections have no maximum number of requests.
* Idle connections close immediately on shutdown.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing

import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config as ServerConfig
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import AppWrapper, ASGIFramework, ConnectionState

from api.runtime.server.connection_limits import (
    HANDSHAKE_S,
    HEAD_TIMEOUT_S,
    READ_BYTES,
    ClientGone,
    Connections,
    Stream,
    lingering_close,
    reject_connection,
    send_all,
)
from api.runtime.server.hypercorn_protocol import ConnectionTaskGroup, StrictHttp11Protocol
from cluster.ports import unmap_ipv4_address

_SEND_IDLE_S = 60.0
"""How long a client may read nothing before it is disconnected. Hypercorn cannot release the buffers that a stalled
send has borrowed."""


class LimitEnforcingTcpServer(TCPServer):
    """Serves one connection with Hypercorn, and enforces the connection limits and timeouts."""

    def __init__(
        self,
        app: AppWrapper,
        config: ServerConfig,
        context: WorkerContext,
        stream: Stream,
        connections: Connections,
        ids: Iterator[str],
    ) -> None:
        super().__init__(app, config, context, {}, stream)  # type: ignore[arg-type] # only this class uses the stream
        self._stream = stream
        self._connections = connections
        self._ids = ids
        self._send_idle_s = min(_SEND_IDLE_S, connections.limits.send_idle_s)
        self._idle = True
        self._head_deadline: float | None = None
        self._read_scope = trio.CancelScope()
        self._scope = trio.CancelScope()
        self._ending = False
        self.overdue_at = math.inf  # this class enforces its own timeouts, so the shared timer must never close it

    async def run(self) -> None:
        """Serve the connection until it closes.

        Raises one of CLIENT_ERRORS if the connection fails, and passes on the errors of the application.
        """
        stream = self._stream
        try:
            client = unmap_ipv4_address(stream.socket.getpeername())
        except OSError:  # the client closed the connection before it was served
            return
        address = client[0]
        full = self._connections.check_new_connection(address)
        if full is not None:
            await reject_connection(stream, self._connections.build_and_log_refusal(full, next(self._ids), address))
            return
        self._connections.add(self, address)
        try:
            with self._scope:
                with trio.fail_after(HANDSHAKE_S):
                    await stream.handshake()
                await self._serve(client, unmap_ipv4_address(stream.socket.getsockname()))
        finally:
            self._connections.discard(self)

    async def _serve(self, client: tuple[str, int] | None, server: tuple[str, int] | None) -> None:
        async with ConnectionTaskGroup() as task_group:
            assert isinstance(task_group, ConnectionTaskGroup)
            self._protocol = StrictHttp11Protocol(  # replaces Hypercorn's wrapper, which negotiates HTTP/2
                self.app,
                self.config,
                self.context,
                task_group,
                ConnectionState({}),
                bool(self._stream.tls_version),
                client,
                server,
                self.protocol_send,
                connections=self._connections,
                ids=self._ids,
            )
            try:
                await self._read_data()
            except OSError, trio.BrokenResourceError:
                await self._protocol.handle(Closed())  # tells the application that the client has disconnected

    async def _read_data(self) -> None:
        while not self._ending:
            if self._idle and self.context.terminated.is_set():
                break
            if self._idle and self._head_deadline is None:
                deadline = trio.current_time() + self._connections.limits.keep_alive_s
            else:
                deadline = self._head_deadline or math.inf
            with trio.CancelScope(deadline=deadline) as self._read_scope:
                data = await self._stream.receive_some(READ_BYTES)
            if self._read_scope.cancelled_caught:
                break
            await self._protocol.handle(RawData(data))
            if not data:
                break
            if self._idle and self._head_deadline is None and self._protocol.has_partial_request_head:
                self._head_deadline = trio.current_time() + HEAD_TIMEOUT_S
        if self._ending:
            await lingering_close(self._stream)
        else:
            await self._protocol.handle(Closed())

    def close_if_idle(self) -> None:
        """Close the connection if it waits for a request."""
        if self._idle:
            self._read_scope.cancel()

    def close_overdue(self) -> None:
        """Close the connection after a timeout."""
        self._read_scope.cancel()

    def maybe_evict(self) -> bool:
        """Close an idle connection in favor of a new one, unless a request has just arrived. Return whether it
        closes."""
        if closes := self._stream.is_idle():
            self._scope.cancel()
        return closes

    async def protocol_send(self, event: Event) -> None:
        """Send data, close the connection or update the idle timeout, as the HTTP protocol requests.

        Raises ClientGone if the client has disconnected.
        """
        match event:
            case RawData():
                async with self.send_lock:
                    await self._send(event.data)
            case Closed():
                if not self._ending:
                    self._ending = True
                    self._read_scope.cancel()
                    await self._protocol.handle(Closed())
            case Updated():
                self._idle = event.idle
                self._connections.idle.pop(self, None)
                if event.idle:
                    self._connections.idle[self] = trio.current_time()
                self._head_deadline = None
                self._read_scope.deadline = (
                    trio.current_time() + self._connections.limits.keep_alive_s if event.idle else math.inf
                )
            case _:
                raise NotImplementedError(f"unknown Hypercorn protocol event {type(event).__name__}")

    async def _send(self, data: bytes) -> None:
        try:
            await send_all(self._stream, data, self._send_idle_s)
        except ClientGone:
            self._ending = True
            self._read_scope.cancel()
            raise


def hypercorn_handler(
    app: ASGIFramework, connections: Connections, ids: Iterator[str], context: WorkerContext
) -> Callable[[Stream], Awaitable[None]]:
    """Return a function that serves one connection with Hypercorn."""
    config = ServerConfig()
    config.accesslog = None
    config.include_server_header = False
    config.max_app_queue_size = 4
    config.keep_alive_max_requests = 1 << 62
    wrapped = ASGIWrapper(app)

    async def handle(stream: Stream) -> None:
        with closing(stream):
            await LimitEnforcingTcpServer(wrapped, config, context, stream, connections, ids).run()

    return handle
