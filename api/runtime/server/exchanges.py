"""Defines the interface through which an HTTP server passes a request and its response to `api.runtime.server.port`.

`api.runtime.server.connection` implements the interface directly. Hypercorn and Quart use ASGI, which this module
adapts.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import trio
from hypercorn.typing import ASGIReceiveCallable, ASGISendCallable, HTTPScope

from api.runtime.http.messages import Buffer, Headers
from api.runtime.server.sending import TakeBack

TLS_VERSION = "trilith.tls_version"
"""The name of the ASGI extension that contains the connection's TLS version, such as `1.3`."""


class Exchange(Protocol):
    """One HTTP request and its response, as provided by an HTTP server.

    `path` and `query` are not percent-decoded, header names are lowercase, and `peer` is the remote address of the
    socket. `body_read` says whether the entire request body has been received. `has_late_headers` says whether the
    server can send a response head incrementally. `now` reads trio's clock, and may be faster than `trio.current_time`.
    If `is_batched` is true, the other requests in the batch should be handled before this response is sent.
    """

    method: str
    path: bytes
    query: bytes
    headers: Iterable[tuple[bytes, bytes]]
    peer: str
    scheme: str
    tls_version: str
    body_read: bool
    has_late_headers: bool
    is_batched: bool
    now: Callable[[], float]

    @property
    def scope(self) -> HTTPScope:
        """The request's head as an ASGI scope."""

    def claim_connection(self, caller: str) -> None:
        """Count the connection towards a caller's share of the connection limits.

        Raises Unavailable (SlowDown) if the caller has too many connections. The connection is then closed after the
        response.
        """

    async def receive(self, until: float) -> bytes | None:
        """Return the next piece of the request body, which may be empty, or None if the client has disconnected.

        Must only be called while part of the body is unread. Raises TooSlowError if nothing has arrived by the time
        `until`.
        """

    def start(self, status: int, headers: Headers, length: int | None) -> None:
        """Set the status and the headers of the response, which are sent with the next send. `length` is the
        Content-Length, or None."""

    async def send_late_headers(self, headers: Headers) -> None:
        """Send the response head so far with additional headers, but without the blank line that completes the head.

        Raises ClientGone if the client has disconnected.
        """

    async def send(self, data: Buffer, *, more: bool, take_back: TakeBack | None = None) -> int:
        """Send a piece of the response body, and return the number of bytes that were handed back unsent (usually 0).

        If the client stalls, the server may call `take_back` with the number of unsent bytes, and stops using those
        bytes. The call then returns that number when the client resumes reading. Raises ClientGone if the client has
        disconnected.
        """


class AsgiExchange:
    """Implements `Exchange` on top of an ASGI server."""

    has_late_headers = is_batched = False

    def __init__(self, scope: HTTPScope, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        self.scope = scope
        self.method, self.path, self.query = scope["method"], scope["raw_path"], scope["query_string"]
        self.headers: Iterable[tuple[bytes, bytes]] = scope["headers"]
        self.peer, self.scheme = scope["client"][0] if scope["client"] else "", scope["scheme"]
        self.tls_version = str(scope["extensions"].get(TLS_VERSION, ""))
        self.body_read = False
        self.now: Callable[[], float] = trio.current_time
        self._receive = receive
        self._send: Callable[[Any], Awaitable[None]] = send  # typed as Any, because a body may be any buffer
        self._start: dict[str, object] | None = None

    def claim_connection(self, caller: str) -> None:
        """Do nothing, because ASGI does not expose connections."""

    async def receive(self, until: float) -> bytes | None:
        """Return the next piece of the request body, or None if the client has disconnected."""
        with trio.fail_at(until):
            message = await self._receive()
        if message["type"] != "http.request":
            return None
        self.body_read = not message["more_body"]
        return message["body"]

    def start(self, status: int, headers: Headers, length: int | None) -> None:
        """Set the status and the headers of the response, which are sent with the first piece of the body."""
        fields = [(name.encode(), value.encode()) for name, value in headers]
        if length is not None:
            fields.append((b"content-length", b"%d" % length))
        self._start = {"type": "http.response.start", "status": status, "headers": fields}

    async def send_late_headers(self, headers: Headers) -> None:
        """Raise AssertionError, because ASGI cannot send a response head incrementally."""
        raise AssertionError(f"ASGI cannot send {len(headers)} additional headers after the response has started")

    async def send(self, data: Buffer, *, more: bool, take_back: TakeBack | None = None) -> int:
        """Send a piece of the response body, and return 0, because ASGI never hands back unsent bytes."""
        del take_back
        if (start := self._start) is not None:
            self._start = None
            await self._send(start)
        await self._send({"type": "http.response.body", "body": data, "more_body": more})
        return 0


def asgi_send(exchange: Exchange) -> Callable[[Any], Awaitable[None]]:
    """Return an ASGI `send` function that writes the application's response to an exchange."""

    async def send(message: Any) -> None:
        if message["type"] == "http.response.body":
            await exchange.send(message.get("body", b""), more=message.get("more_body", False))
            return
        fields = [(name.decode().lower(), value.decode()) for name, value in message["headers"]]
        length = next((int(value) for name, value in fields if name == "content-length"), None)
        exchange.start(message["status"], tuple(field for field in fields if field[0] != "content-length"), length)

    return send
