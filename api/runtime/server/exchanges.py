"""One request and its response, as a server offers them to `api.runtime.server.port`.

`api.runtime.server.connection` has an exchange of its own. Hypercorn and Quart speak ASGI, which is translated here.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import trio
from hypercorn.typing import ASGIReceiveCallable, ASGISendCallable, HTTPScope

from api.runtime.http.messages import Buffer, Headers
from api.runtime.server.sending import TakeBack

TLS_VERSION = "trilith.tls_version"
"""ASGI extension: the version of the connection's TLS, such as `1.3`."""


class Exchange(Protocol):
    """`path` and `query` are raw, the names of `headers` are in lower case, and `peer` is the address of the socket.

    `body_read` says whether all of the request's body was received, and `has_late_headers` whether the server can send
    a head in pieces. `now` reads trio's clock, and may be faster than `trio.current_time`. If the request
    `is_batched`, the other requests of its batch should be handled before it gets its response.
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
        """The head of the request in the terms of ASGI."""

    def claim(self, caller: str) -> None:
        """Count the connection for a caller. Raises Unavailable (SlowDown) if the caller has too many connections, and
        then closes this one after the response."""

    async def receive(self, until: float) -> bytes | None:
        """The next piece of a body that is not read yet; it may be empty. None if the client is gone. Raises
        TooSlowError if no piece has come by `until`."""

    def start(self, status: int, headers: Headers, length: int | None) -> None:
        """Set the head of the response, which the next call sends. `length` is its Content-Length, if it has one."""

    async def send_late(self, headers: Headers) -> None:
        """Send the head so far with additional headers, and leave it open. Raises ClientGone."""

    async def send(self, data: Buffer, *, more: bool, take_back: TakeBack | None = None) -> int:
        """Send a piece of the response's body. Raises ClientGone.

        If the client stalls, the server may call `take_back` with the number of unsent bytes, and does not use those
        bytes afterwards. It returns that number once the client reads again, and otherwise 0.
        """


class AsgiExchange:
    """The exchange of an ASGI server."""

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
        self._send: Callable[[Any], Awaitable[None]] = send  # a body may be any buffer
        self._start: dict[str, object] | None = None

    def claim(self, caller: str) -> None:
        """Does nothing, because ASGI does not show connections."""

    async def receive(self, until: float) -> bytes | None:
        """See `Exchange`."""
        with trio.fail_at(until):
            message = await self._receive()
        if message["type"] != "http.request":
            return None
        self.body_read = not message["more_body"]
        return message["body"]

    def start(self, status: int, headers: Headers, length: int | None) -> None:
        """See `Exchange`."""
        fields = [(name.encode(), value.encode()) for name, value in headers]
        if length is not None:
            fields.append((b"content-length", b"%d" % length))
        self._start = {"type": "http.response.start", "status": status, "headers": fields}

    async def send_late(self, headers: Headers) -> None:
        """Must not be called."""
        raise AssertionError(f"ASGI cannot send {len(headers)} headers late")

    async def send(self, data: Buffer, *, more: bool, take_back: TakeBack | None = None) -> int:
        """See `Exchange`. Nothing is taken back."""
        del take_back
        if (start := self._start) is not None:
            self._start = None
            await self._send(start)
        await self._send({"type": "http.response.body", "body": data, "more_body": more})
        return 0


def asgi_send(exchange: Exchange) -> Callable[[Any], Awaitable[None]]:
    """The `send` with which an ASGI application responds in an exchange."""

    async def send(message: Any) -> None:
        if message["type"] == "http.response.body":
            await exchange.send(message.get("body", b""), more=message.get("more_body", False))
            return
        fields = [(name.decode().lower(), value.decode()) for name, value in message["headers"]]
        length = next((int(value) for name, value in fields if name == "content-length"), None)
        exchange.start(message["status"], tuple(field for field in fields if field[0] != "content-length"), length)

    return send
