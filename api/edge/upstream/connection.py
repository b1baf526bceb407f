"""One HTTP/1.1 connection from an edge to a host of its origin.

This is not a general HTTP client, because the peer is always our own server. It does what a proxy needs and libraries
lack: it sends headers exactly as they were signed, waits for `100 Continue`, and can receive a response while it is
still sending the body.
"""

import math
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress

import trio

from api.runtime.http.messages import Headers, Request
from api.runtime.server.connection_limits import READ_BYTES, Stream
from api.runtime.server.http1 import LAST_CHUNK, ChunkedDecoder, encode_chunk_size_line
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB, Limits

BUFFERED_BYTES_MAX = 64 * KIB
"""The maximum size of a response body that is read into memory together with the headers."""

_HEAD_BYTES_MAX = 256 * KIB
_LIMITS = Limits()


class ConnectionBroken(Exception):
    """The connection has failed, or the peer does not speak HTTP."""


class Reply:
    """A response from the origin. `body` is None while the body is unread; the caller must then close the reply.

    `headers` lists the headers in order, and `fields` maps their names to values. If `has_open_head` is set, more
    headers will follow (`api.protocols.s3.protocol.long_responses`).
    """

    def __init__(self, connection: Connection, status: int, headers: Headers, *, has_open_head: bool) -> None:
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
        """Yield the headers that the origin sends late in a long-running response. Raises ConnectionBroken if the
        connection fails."""
        assert self._connection is not None
        while self.has_open_head:
            line = await self._connection.receive_line()
            self.has_open_head = bool(line)
            if line:
                yield (_parse_header_line(line),)

    async def iter_body_pieces(self) -> AsyncGenerator[bytes]:
        """Yield the response body piece by piece. Raises ConnectionBroken if the connection fails."""
        if self.body is not None:
            yield self.body
            return
        assert self._connection is not None
        async for _ in self.late_headers():
            pass
        buffer, left = self._connection.buffer, self.length
        if left is None:
            chunked = ChunkedDecoder(_LIMITS)
            while not chunked.done:
                try:
                    piece = chunked.decode_next_body_bytes(buffer)
                except Refused as error:
                    raise ConnectionBroken(error.message) from error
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
        """Read the entire body, store it in `body` and return it. Raises ConnectionBroken if it is too long or the
        connection fails."""
        if self.body is None:
            if self.length is None or self.length > bytes_max:
                raise ConnectionBroken(
                    f"a response from the origin has no Content-Length, or is longer than {bytes_max} bytes"
                )
            self.body = b"".join([piece async for piece in self.iter_body_pieces()])
        return self.body

    def close(self) -> None:
        """Release the connection. It is reused if the entire body was read."""
        connection, self._connection = self._connection, None
        if connection is not None:
            is_read = self._is_read or self.body is not None
            connection.finish_request(is_complete=is_read and self.fields.get("connection") != "close")


class Connection:
    """One connection from an edge to its origin. After each request, `on_end` is called with whether the connection can
    be reused.

    `has_begun_body` and `has_sent_all` show how much of the last request was sent. `received_at` is when the origin
    last sent data, and `active_at` is when data last moved in either direction. The connection is not reused after
    `reusable_until`.
    """

    def __init__(self, stream: Stream, on_end: Callable[[Connection, bool], None]) -> None:
        self._stream = stream
        self._on_end = on_end
        self._waits = 0
        self._is_interrupted = False
        self.buffer = bytearray()
        self.has_begun_body = self.has_sent_all = False
        self.active_at = trio.current_time()
        self.received_at = -math.inf
        self.reusable_until = math.inf

    @property
    def is_waiting_for_peer(self) -> bool:
        """Whether a task is blocked sending to or receiving from the peer."""
        return self._waits > 0

    def is_reusable(self) -> bool:
        """Return whether an idle connection can be reused, which requires that it has received neither data nor EOF."""
        return self._stream.is_idle() and trio.current_time() < self.reusable_until

    async def handshake(self) -> None:
        """Perform the TLS handshake, if the connection uses TLS. Raises ConnectionBroken if it fails."""
        with self._track_socket_wait():
            await self._stream.handshake()

    async def exchange(self, method: str, message: bytes, upload: Request | None = None) -> Reply:
        """Send a request, followed by the body of `upload` if given, and return the reply.

        Raises ConnectionBroken if the connection fails, and any error from reading the body of `upload`.
        """
        self.has_begun_body = False
        try:
            reply = await self._exchange(method, message, upload)
        except BaseException:
            self.finish_request(is_complete=False)
            raise
        if reply.body is not None:
            reply.close()
        return reply

    async def _exchange(self, method: str, message: bytes, upload: Request | None) -> Reply:
        self.has_sent_all = upload is None
        await self._send(message)
        if upload is None:
            return await self._read_final_reply(method)
        if "100-continue" in upload.headers.get("expect", "").lower():
            reply = await self._read_reply(method)
            if reply.status != 100:
                return reply
        return await self._send_body_and_read_reply(upload)

    async def _send_body_and_read_reply(self, request: Request) -> Reply:
        """Send the request body and return the reply. The reply is read concurrently, because the origin may refuse at
        any time."""
        outcome: list[Reply | Exception] = []

        async def send_body() -> None:
            try:
                # A failure to send the body is reported by the task that reads the response.
                with suppress(ConnectionBroken):
                    await self._send_body(request)
            except (TrilithError, OSError) as error:  # reading the client's body failed
                outcome.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            self.has_begun_body = True
            nursery.start_soon(send_body)
            try:
                outcome.insert(0, await self._read_final_reply(request.method))
            except ConnectionBroken as error:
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
            await self._send(
                piece if left is not None else b"".join((encode_chunk_size_line(len(piece)), piece, b"\r\n"))
            )
        if left is None:
            self.has_sent_all = True
            await self._send(LAST_CHUNK)

    async def _read_final_reply(self, method: str) -> Reply:
        while (reply := await self._read_reply(method)).status < 200:
            pass
        return reply

    async def _read_reply(self, method: str) -> Reply:
        buffer = self.buffer
        while (end := buffer.find(b"\r\n\r\n")) < 0 and not _has_incomplete_streamed_headers(buffer):
            if len(buffer) > _HEAD_BYTES_MAX:
                raise ConnectionBroken(f"the response headers have more than {_HEAD_BYTES_MAX} bytes")
            buffer += await self.receive()
        first, *lines = bytes(buffer[: end if end >= 0 else -2]).split(b"\r\n")
        del buffer[: end + 4 if end >= 0 else len(buffer)]
        if not (first.startswith(b"HTTP/1.") and first[9:12].isdigit()):
            raise ConnectionBroken("the response is not HTTP")
        reply = Reply(self, int(first[9:12]), tuple(map(_parse_header_line, lines)), has_open_head=end < 0)
        if reply.status < 200:
            return reply
        if method == "HEAD" or reply.status in (204, 304):
            reply.body = b""
        elif reply.length is not None and reply.length <= BUFFERED_BYTES_MAX:
            await reply.read(BUFFERED_BYTES_MAX)
        elif reply.length is None and reply.fields.get("transfer-encoding") != "chunked":
            raise ConnectionBroken("a response from the origin has neither a Content-Length nor chunked encoding")
        return reply

    async def receive_line(self) -> bytes:
        """Receive and return the next header line. Raises ConnectionBroken if the line is too long or the connection
        fails."""
        while (end := self.buffer.find(b"\r\n")) < 0:
            if len(self.buffer) > _HEAD_BYTES_MAX:
                raise ConnectionBroken(f"a header of a response has more than {_HEAD_BYTES_MAX} bytes")
            self.buffer += await self.receive()
        line = bytes(self.buffer[:end])
        del self.buffer[: end + 2]
        return line

    async def receive(self, bytes_max: int = BUFFERED_BYTES_MAX) -> bytes:
        """Receive more bytes from the socket, bypassing `buffer`. Raises ConnectionBroken if the connection fails or is
        closed."""
        with self._track_socket_wait():
            data = await self._stream.receive_some(bytes_max)
        if not data:
            raise ConnectionBroken("the connection was closed")
        self.received_at = self.active_at
        return data

    async def _send(self, data: bytes) -> None:
        with self._track_socket_wait():
            await self._stream.send_all(data)

    @contextmanager
    def _track_socket_wait(self) -> Iterator[None]:
        self._waits += 1
        self.active_at = trio.current_time()
        try:
            yield
        except trio.BrokenResourceError as error:
            raise ConnectionBroken("the host does not respond" if self._stream.closed else str(error)) from error
        except trio.Cancelled:
            self._is_interrupted = True  # part of a message may already have been sent
            raise
        finally:
            self._waits -= 1
            self.active_at = trio.current_time()

    def finish_request(self, *, is_complete: bool) -> None:
        """Finish the current request, and report to `on_end` whether the connection can be reused."""
        self._on_end(self, is_complete and self.has_sent_all and not self.buffer and not self._is_interrupted)

    def close(self) -> None:
        """Close the socket. Tasks that are waiting on it raise ConnectionBroken."""
        self._stream.close()


def _has_incomplete_streamed_headers(buffer: bytearray) -> bool:
    """Return whether the buffer holds the first header lines of a long-running response, whose other headers come
    later."""
    return buffer.endswith(b"\r\n") and b"\r\ntransfer-encoding: chunked\r\ndate: " in buffer.lower()


def _parse_header_line(line: bytes) -> tuple[str, str]:
    name, _, value = line.decode(errors="replace").partition(":")
    return name.lower(), value.strip(" \t")
