"""The object port of a host that has no cluster yet: the host is live, and all other requests get 503."""

from collections.abc import Callable
from contextlib import suppress
from html import escape

import trio

from api.cli.output import say
from api.server.sockets import bind
from cluster.containment import contain
from cluster.errors import Refused

_CONNECTION_S = 10.0
"""The longest life of a connection (chosen)."""

_HEAD_BYTES_MAX = 64 * 1024


class WaitingPort:
    """Gives probes, clients and the log the reason for the wait."""

    def __init__(self) -> None:
        self._reason = "this host is starting"
        self.on_reason: Callable[[str], None] = lambda _reason: None

    def report(self, reason: str) -> None:
        """Set the reason, and print it if it is new."""
        if reason != self._reason:
            self.on_reason(reason)
            say(reason)
        self._reason = reason

    async def run(self, listen: str) -> None:
        """Serve until cancelled."""
        # `shared` lets the supervisor reserve the port while closed connections linger. If the port cannot be opened,
        # the supervisor reports that.
        with suppress(Refused):
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(bind(listen, shared=True)))
            await trio.serve_listeners(self._serve, [listener])

    async def _serve(self, stream: trio.SocketStream) -> None:
        try:
            await self._answer(stream)
        except BaseException as error:  # noqa: BLE001 - raises what must pass
            contain(error, expected=(trio.BrokenResourceError,))

    async def _answer(self, stream: trio.SocketStream) -> None:
        with trio.move_on_after(_CONNECTION_S):
            head = b""
            while b"\r\n\r\n" not in head and len(head) < _HEAD_BYTES_MAX and (piece := await stream.receive_some()):
                head += piece
            await stream.send_all(self._response(head))
            await stream.send_eof()
            async for _ in stream:  # closing with an unread body would reset the connection
                pass

    def _response(self, head: bytes) -> bytes:
        is_signed = b"\nauthorization:" in head.lower()  # then the path names an object
        if head.startswith((b"GET /minio/health/live ", b"HEAD /minio/health/live ")) and not is_signed:
            return b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        body = f"<Error><Code>ServiceUnavailable</Code><Message>{escape(self._reason)}</Message></Error>".encode()
        return (
            f"HTTP/1.1 503 Service Unavailable\r\nx-unhealthy: {self._reason}\r\nretry-after: 1\r\n"
            f"content-type: application/xml\r\ncontent-length: {len(body)}\r\nconnection: close\r\n\r\n"
        ).encode() + (b"" if head.startswith(b"HEAD ") else body)
