"""Stricter and faster subclasses of Hypercorn's HTTP/1.1 protocol and stream.

Differences from Hypercorn 0.19:

* HTTP/2 and websockets are not supported.
* `100 Continue` is sent when the application first reads the body, which is after authentication and the check of
  conditions.
* If a response is sent before the body has been read, the connection is closed.
* Protocol errors get a response with a body.
* The head and the first bytes of a response are sent together.
* A failed send raises an error in the application, instead of being ignored.
"""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import h11
import trio
from hypercorn.config import Config as ServerConfig
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.protocol.events import Body, EndBody, Request, StreamClosed
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.events import Response as ResponseEvent
from hypercorn.protocol.h11 import STREAM_ID, H11Protocol
from hypercorn.protocol.http_stream import AppState, HTTPStream
from hypercorn.trio.task_group import TaskGroup
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import AppWrapper, ASGIReceiveEvent, ASGISendEvent, ConnectionState, Scope
from hypercorn.utils import suppress_body

from api.runtime.server.connection_limits import ClientGone, Connections
from api.runtime.server.hypercorn_heads import StrictReceiveBuffer
from cluster.errors import Refused
from cluster.log import get_logger

_JOIN_BYTES_MAX = 64 * 1024
"""The maximum combined size at which a response's head and body are joined into one send. Up to this size, a second
send costs more than the copy."""

_log = get_logger("server")


class NoCopyHttpStream(HTTPStream):
    """Hypercorn's stream for one request and its response, changed so that it does not copy the response body."""

    async def app_send(self, message: ASGISendEvent | None) -> None:
        """Handle an ASGI message that the application sends."""
        if self.closed:
            if message is None:  # Hypercorn would report the stream's end again, which would end the next request
                return
            raise ClientGone("the connection was closed before the response was complete")
        if message is None or message["type"] != "http.response.body" or self.app_state is not AppState.RESPONSE:
            await super().app_send(message)
            return
        data = message.get("body", b"")
        if data and not suppress_body(self.scope["method"], int(self.response["status"])):
            await self.send(Body(stream_id=self.stream_id, data=data))
        if not message.get("more_body", False):
            self.app_state = AppState.CLOSED
            await self._send_closed()
            await self.send(StreamClosed(stream_id=self.stream_id))


class StrictHttp11Protocol(H11Protocol):
    """Hypercorn's HTTP/1.1 protocol for one connection, with the stricter parsing rules of `http1`."""

    connection: h11.Connection

    def __init__(
        self,
        app: AppWrapper,
        config: ServerConfig,
        context: WorkerContext,
        task_group: ConnectionTaskGroup,
        connection_state: ConnectionState,
        ssl: bool,
        client: tuple[str, int] | None,
        server: tuple[str, int] | None,
        send: Callable[[Event], Awaitable[None]],
        *,
        connections: Connections,
        ids: Iterator[str],
    ) -> None:
        super().__init__(app, config, context, task_group, connection_state, ssl, client, server, send)
        limits = connections.limits
        self.connection = h11.Connection(h11.SERVER, max_incomplete_event_size=2 * limits.request_head_bytes_max)
        self._buffer = self.connection._receive_buffer = StrictReceiveBuffer(limits, self.connection)
        self._connections = connections
        self._ids = ids
        self._head = b""  # the response head, held back until the first body bytes or the end of the response
        task_group.before_receive = self._send_continue_if_expected

    @property
    def has_partial_request_head(self) -> bool:
        """Whether the client has sent part of a request head, but not all of it."""
        return self.connection.their_state is h11.IDLE and bool(self.connection.trailing_data[0])

    async def _send_continue_if_expected(self) -> None:
        if self.connection.they_are_waiting_for_100_continue:
            await self._send_h11_event(h11.InformationalResponse(status_code=100, headers=[]))

    async def stream_send(self, event: StreamEvent) -> None:
        """Send a part of the response to the client: its head, a piece of its body, or its end."""
        match event:
            case ResponseEvent():
                headers = [*event.headers, *self.config.response_headers("h11")]
                unread = self.connection.their_state is h11.SEND_BODY
                if unread or self.context.terminated.is_set():
                    headers.append((b"connection", b"close"))
                self._head = self._encode_response_head(h11.Response(headers=headers, status_code=event.status_code))
            case Body():
                await self._flush(self._encode_event(h11.Data(data=event.data)))
            case EndBody():
                await self._flush(self._encode_event(h11.EndOfMessage()))
            case StreamClosed():
                await self._close_stream()
                if self.connection.our_state is h11.DONE and self.connection.their_state is h11.DONE:
                    await self._maybe_recycle()
                else:  # Hypercorn would keep the connection, and wait for the rest of the request
                    await self.can_read.set()
                    await self.send(Closed())
            case _:
                raise NotImplementedError(f"the HTTP/1.1 server does not support the event {type(event).__name__}")

    def _encode_response_head(self, event: h11.Response) -> bytes:
        return b"".join(self._encode_event(event))

    def _encode_event(self, event: h11.Event) -> list[bytes]:
        try:
            return self.connection.send_with_data_passthrough(event) or []
        except h11.LocalProtocolError:
            if self.connection.their_state is not h11.ERROR:
                raise
            return []  # an error response was already sent, because the rest of the request was malformed

    async def _flush(self, parts: list[bytes]) -> None:
        head, self._head = self._head, b""
        pieces = [piece for piece in (head, *parts) if len(piece)]
        if sum(map(len, pieces)) <= _JOIN_BYTES_MAX:
            pieces = [b"".join(pieces)] if pieces else []
        for piece in pieces:
            await self.send(RawData(data=piece))

    async def _handle_events(self) -> None:
        while True:
            if self.connection.their_state is h11.MUST_CLOSE:  # nothing follows the last request (RFC 9112 9.6)
                self._buffer.discard_buffered_bytes()
                break
            try:
                event = self.connection.next_event()
            except Refused as error:
                await self._refuse_request(error)
                break
            except h11.RemoteProtocolError as error:
                # h11's messages quote the input after a colon. That part is removed, because the input may contain a
                # key.
                what = str(error).partition(":")[0].partition(" b'")[0][:120]
                await self._refuse_request(Refused("BadRequest", f"not valid HTTP/1.1: {what}"))
                break
            if isinstance(event, h11.Request):
                await self.send(Updated(idle=False))
                await self._create_stream(event)
            elif event is h11.PAUSED:
                await self.can_read.clear()
                await self.can_read.wait()
            elif event is h11.NEED_DATA or isinstance(event, h11.ConnectionClosed) or self.stream is None:
                break
            elif isinstance(event, h11.Data):
                await self.stream.handle(Body(stream_id=STREAM_ID, data=bytes(event.data)))
            elif isinstance(event, h11.EndOfMessage):
                await self.stream.handle(EndBody(stream_id=STREAM_ID))

    async def _refuse_request(self, error: Refused) -> None:
        if self.connection.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self.connection.send_failed()  # the application can no longer respond
            client = self.client[0] if self.client else ""
            response = self._connections.build_and_log_refusal(error, next(self._ids), client, self._buffer.head)
            await self.send(RawData(data=response))
        await self.send(Closed())

    async def _create_stream(self, request: h11.Request) -> None:
        self.stream = NoCopyHttpStream(
            self.app,
            self.config,
            self.context,
            self.task_group,
            self.ssl,
            self.client,
            self.server,
            self.stream_send,
            STREAM_ID,
        )
        await self.stream.handle(
            Request(
                stream_id=STREAM_ID,
                headers=list(request.headers),
                http_version=request.http_version.decode(),
                method=request.method.decode("ascii"),
                raw_path=request.target,
                state=self.connection_state,
            )
        )


class ConnectionTaskGroup(TaskGroup):
    """Runs the application for each request of one connection. `before_receive` is awaited before each of its reads."""

    before_receive: Callable[[], Awaitable[None]]

    async def spawn_app(
        self,
        app: AppWrapper,
        config: ServerConfig,
        scope: Scope,
        send: Callable[[ASGISendEvent | None], Awaitable[None]],
    ) -> Callable[[ASGIReceiveEvent], Awaitable[None]]:
        """Start the application for one request; returns the function that passes it events."""
        send_channel, receive_channel = trio.open_memory_channel[ASGIReceiveEvent](config.max_app_queue_size)
        assert self._nursery is not None

        async def receive() -> ASGIReceiveEvent:
            try:
                try:
                    return receive_channel.receive_nowait()
                except trio.WouldBlock:
                    await self.before_receive()
                    return await receive_channel.receive()
            except trio.EndOfChannel:
                return {"type": "http.disconnect"}

        async def run() -> None:
            with receive_channel:
                await _run_application(app, scope, receive, send)

        async def put(event: ASGIReceiveEvent) -> None:
            # Never block on a disconnect event, because the application's own last send also triggers that event.
            if event["type"] == "http.disconnect":
                send_channel.close()
                return
            try:
                await send_channel.send(event)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                return  # the application has finished or responded, so the rest of the body is discarded

        self._nursery.start_soon(run)
        return put


async def _run_application(
    app: AppWrapper, scope: Scope, receive: Any, send: Callable[[ASGISendEvent | None], Awaitable[None]]
) -> None:
    try:
        await app(scope, receive, send, trio.to_thread.run_sync, trio.from_thread.run)
    except Exception as error:  # noqa: BLE001 - a failing request must not stop the process
        if not _is_client_disconnect(error):
            _log.error("application_failed", exc_info=error)
    try:
        await send(None)
    except ClientGone:
        return


def _is_client_disconnect(error: Exception) -> bool:
    if isinstance(error, ExceptionGroup):
        return error.split(ClientGone)[1] is None
    return isinstance(error, ClientGone)
