"""One HTTP/1.1 connection of an edge to a host of its origin.

This is no general client: the peer is our own server. It does what a proxy needs and libraries lack. It sends headers
exactly as they were signed, waits for `100 Continue`, and receives a response while it still sends the body.
"""

import math
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress

import trio

from api.runtime.http.messages import Headers, Request
from api.runtime.server.connection_limits import READ_BYTES, Stream
from api.runtime.server.http1 import LAST_CHUNK, Chunked, chunk_line
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB, Limits

BUFFERED_BYTES_MAX = 64 * KIB
"""A response's body up to this size is read with its head."""

_HEAD_BYTES_MAX = 256 * KIB
_LIMITS = Limits()


class Broken(Exception):
    """The connection has failed, or the peer does not speak HTTP."""


class Reply:
    """A response of the origin. `body` is None while it is still on the connection: the reply must then be closed.

    `headers` are in order, and `fields` by name. With `has_open_head` additional headers follow
    (`api.protocols.s3.protocol.long_responses`).
    """

    def __init__(self, connection: "Connection", status: int, headers: Headers, *, has_open_head: bool) -> None:
        self._connection: Connection | None = connection
        self.status = status
        self.headers = headers
        self.fields = dict(headers)
        self.has_open_head = has_open_head
        length = self.fields.get("content-length", "")
        self.length = int(length) if length.isascii() and length.isdigit() else None
        self.body: bytes | None = None
        self._is_read = False

    async def late_headers(self) -> AsyncGenerator[Headers]:
        """The rest of an open head. Raises Broken."""
        assert self._connection is not None
        while self.has_open_head:
            line = await self._connection.receive_line()
            self.has_open_head = bool(line)
            if line:
                yield (_header(line),)

    async def pieces(self) -> AsyncGenerator[bytes]:
        """The body. Raises Broken."""
        if self.body is not None:
            yield self.body
            return
        assert self._connection is not None
        async for _ in self.late_headers():
            pass
        buffer, left = self._connection.buffer, self.length
        if left is None:
            chunked = Chunked(_LIMITS)
            while not chunked.done:
                try:
                    piece = chunked.take(buffer)
                except Refused as error:
                    raise Broken(error.message) from error
                if piece:
                    yield piece
                elif not chunked.done:
                    buffer += await self._connection.receive()
        while left:
            piece = bytes(buffer[:left]) or await self._connection.receive(min(left, READ_BYTES))
            del buffer[: len(piece)]
            left -= len(piece)
            yield piece
        self._is_read = True

    async def read(self, bytes_max: int) -> bytes:
        """Read the whole body into `body`. Raises Broken."""
        if self.body is None:
            if self.length is None or self.length > bytes_max:
                raise Broken(f"a response has no length of at most {bytes_max} bytes")
            self.body = b"".join([piece async for piece in self.pieces()])
        return self.body

    def close(self) -> None:
        """Release the connection. It is used again if the whole body was read."""
        connection, self._connection = self._connection, None
        if connection is not None:
            is_read = self._is_read or self.body is not None
            connection.end(is_complete=is_read and self.fields.get("connection") != "close")


class Connection:
    """`on_end` is called after each exchange, with whether the connection can carry another one.

    `has_begun_body` and `has_sent_all` say how far the last request got. `received_at` and `active_at` are the times of
    the last bytes from the peer, and of the last progress in either direction.
    """

    def __init__(self, stream: Stream, on_end: Callable[["Connection", bool], None]) -> None:
        self._stream = stream
        self._on_end = on_end
        self._waits = 0
        self._is_interrupted = False
        self.buffer = bytearray()
        self.has_begun_body = self.has_sent_all = False
        self.active_at = trio.current_time()
        self.received_at = -math.inf

    @property
    def is_waiting(self) -> bool:
        """Whether a task waits for the peer."""
        return self._waits > 0

    def is_usable(self) -> bool:
        """Whether nothing has arrived on an idle connection, such as its end."""
        return self._stream.idle()

    async def handshake(self) -> None:
        """Raises Broken."""
        with self._waiting():
            await self._stream.handshake()

    async def exchange(self, method: str, message: bytes, upload: Request | None = None) -> Reply:
        """Send a message, and then the body of `upload`. Raises Broken, and what reading that body raises."""
        self.has_begun_body = False
        try:
            reply = await self._exchange(method, message, upload)
        except BaseException:
            self.end(is_complete=False)
            raise
        if reply.body is not None:
            reply.close()
        return reply

    async def _exchange(self, method: str, message: bytes, upload: Request | None) -> Reply:
        self.has_sent_all = upload is None
        await self._send(message)
        if upload is None:
            return await self._final_reply(method)
        if "100-continue" in upload.headers.get("expect", "").lower():
            reply = await self._reply(method)
            if reply.status != 100:
                return reply
        return await self._upload(upload)

    async def _upload(self, request: Request) -> Reply:
        """The origin may refuse at any time, so its response is read while the body is sent."""
        outcome: list[Reply | Exception] = []

        async def send_body() -> None:
            try:
                with suppress(Broken):  # the response says why, or its absence does
                    await self._send_body(request)
            except (TrilithError, OSError) as error:  # caused by the client
                outcome.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            self.has_begun_body = True
            nursery.start_soon(send_body)
            try:
                outcome.insert(0, await self._final_reply(request.method))
            except Broken as error:
                outcome.append(error)
            nursery.cancel_scope.cancel()
        if isinstance(outcome[0], Exception):
            raise outcome[0]
        return outcome[0]

    async def _send_body(self, request: Request) -> None:
        left = request.length
        async for piece in request.body:
            if left is not None:
                left -= len(piece)
                self.has_sent_all = not left
            await self._send(piece if left is not None else b"".join((chunk_line(len(piece)), piece, b"\r\n")))
        if left is None:
            self.has_sent_all = True
            await self._send(LAST_CHUNK)

    async def _final_reply(self, method: str) -> Reply:
        while (reply := await self._reply(method)).status < 200:
            pass
        return reply

    async def _reply(self, method: str) -> Reply:
        buffer = self.buffer
        while (end := buffer.find(b"\r\n\r\n")) < 0 and not _is_open_head(buffer):
            if len(buffer) > _HEAD_BYTES_MAX:
                raise Broken(f"the head of a response has more than {_HEAD_BYTES_MAX} bytes")
            buffer += await self.receive()
        first, *lines = bytes(buffer[: end if end >= 0 else -2]).split(b"\r\n")
        del buffer[: end + 4 if end >= 0 else len(buffer)]
        if not (first.startswith(b"HTTP/1.") and first[9:12].isdigit()):
            raise Broken("the response is not HTTP")
        reply = Reply(self, int(first[9:12]), tuple(map(_header, lines)), has_open_head=end < 0)
        if reply.status < 200:
            return reply
        if method == "HEAD" or reply.status in (204, 304):
            reply.body = b""
        elif reply.length is not None and reply.length <= BUFFERED_BYTES_MAX:
            await reply.read(BUFFERED_BYTES_MAX)
        elif reply.length is None and reply.fields.get("transfer-encoding") != "chunked":
            raise Broken("a response has no length")
        return reply

    async def receive_line(self) -> bytes:
        """The next line of a head. Raises Broken."""
        while (end := self.buffer.find(b"\r\n")) < 0:
            if len(self.buffer) > _HEAD_BYTES_MAX:
                raise Broken(f"a header of a response has more than {_HEAD_BYTES_MAX} bytes")
            self.buffer += await self.receive()
        line = bytes(self.buffer[:end])
        del self.buffer[: end + 2]
        return line

    async def receive(self, bytes_max: int = BUFFERED_BYTES_MAX) -> bytes:
        """The next bytes after those in `buffer`. Raises Broken."""
        with self._waiting():
            data = await self._stream.receive_some(bytes_max)
        if not data:
            raise Broken("the connection was closed")
        self.received_at = self.active_at
        return data

    async def _send(self, data: bytes) -> None:
        with self._waiting():
            await self._stream.send_all(data)

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        self._waits += 1
        self.active_at = trio.current_time()
        try:
            yield
        except trio.BrokenResourceError as error:
            raise Broken("it does not respond" if self._stream.closed else str(error)) from error
        except trio.Cancelled:
            self._is_interrupted = True  # a part may have been sent
            raise
        finally:
            self._waits -= 1
            self.active_at = trio.current_time()

    def end(self, *, is_complete: bool) -> None:
        """End an exchange."""
        self._on_end(self, is_complete and self.has_sent_all and not self.buffer and not self._is_interrupted)

    def close(self) -> None:
        """Close the socket. Tasks that wait for it get Broken."""
        self._stream.close()


def _is_open_head(buffer: bytearray) -> bool:
    """Whether these are whole lines of the head of a long response, which our server sends before it has all."""
    return buffer.endswith(b"\r\n") and b"\r\ntransfer-encoding: chunked\r\ndate: " in buffer.lower()


def _header(line: bytes) -> tuple[str, str]:
    name, _, value = line.decode(errors="replace").partition(":")
    return name.lower(), value.strip(" \t")
