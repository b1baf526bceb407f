"""A small HTTP/1.1 client on trio for load tests and benchmarks, with one connection, low CPU use and streamed bodies.

Unlike the product's client, it never retries and always reports how a request ended, because its callers measure and
record each request.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from urllib.parse import urlsplit

import httptools
import trio

from chaos.harness.signing import Signer
from trilith._client.settings import ConnectionSettings

_READ_BYTES = 256 * 1024

_DISCARD_BUFFER = memoryview(bytearray(1024 * 1024))
"""A scratch buffer that all connections share for response bodies that are only counted. Its content is never read."""

_ENDED_EARLY = "the connection ended before the response was complete"


class ConnectionFailed(Exception):
    """The connection failed or timed out before the complete response was received."""


class RequestNotSent(ConnectionFailed):
    """The connection could not be opened, so the request was certainly not sent."""


@dataclass
class Response:
    """An HTTP response. Header names are in lower case. `body` is empty if the body was passed to a sink or only
    counted."""

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    size: int = 0


class _ResponseParser:
    """Collects one HTTP response from the callbacks of the httptools parser."""

    def __init__(self, sink: Callable[[bytes], None] | None, *, has_body: bool) -> None:
        self.response = Response()
        self._has_body = has_body
        self.done = False
        self.close = False
        self._pieces: list[bytes] = []
        self._sink = sink or self._pieces.append
        self.parser = httptools.HttpResponseParser(self)

    def on_header(self, name: bytes, value: bytes) -> None:
        self.response.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.response.status = self.parser.get_status_code()
        if not self._has_body:  # after HEAD, the parser would wait for Content-Length bytes that never come
            self.on_message_complete()

    def on_body(self, body: bytes) -> None:
        self.response.size += len(body)
        self._sink(body)

    def on_message_complete(self) -> None:
        if self.response.status == 100:
            return
        self.response.body = b"".join(self._pieces)
        self.close = not self.parser.should_keep_alive()
        self.done = True

    @property
    def remaining_body_bytes(self) -> int:
        """The number of body bytes still to be received. It is 0 until the headers are complete, and without a
        Content-Length."""
        if self.done or self.response.status < 200 or "content-length" not in self.response.headers:
            return 0
        return int(self.response.headers["content-length"]) - self.response.size


class Connection:
    """One HTTP connection for sequential requests, which is reopened after an error.

    By default it authenticates for the REST API. With `s3`, it signs each request for the S3 API, without hashing a
    streamed body.
    """

    def __init__(self, access: ConnectionSettings, *, timeout_s: float = 60.0, s3: bool = False) -> None:
        url = urlsplit(access.endpoint)
        self._host, self._port = url.hostname or "", url.port or 80
        host = f"{self._host}:{self._port}"
        self._signer = Signer(access.access_key, access.secret_key, host) if s3 else None
        self._head = f"Host: {host}\r\n"
        if not s3:
            self._head += f"Authorization: Bearer {access.access_key}:{access.secret_key}\r\n"
        self._timeout_s = timeout_s
        self._stream: trio.SocketStream | None = None

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: bytes | Iterable[bytes | memoryview] = b"",
        size: int | None = None,
        headers: str = "",
        sink: Callable[[bytes], None] | None = None,
        count_only: bool = False,
    ) -> Response:
        """Send a request and return the response.

        `path` must already be URL-encoded, and `headers` must be complete header lines. Each piece of `body` is sent
        before the next piece is read. With `count_only`, the response body is discarded and only its size is returned.

        Raises RequestNotSent if no connection can be opened, and ConnectionFailed if the connection fails or times out
        later.
        """
        length = len(body) if isinstance(body, bytes) else size
        if self._signer is not None:
            headers += self._signer.signature_headers(method, path, body if isinstance(body, bytes) else None, headers)
        head = f"{method} {path} HTTP/1.1\r\n{self._head}Content-Length: {length}\r\n{headers}\r\n".encode()
        try:
            with trio.fail_after(self._timeout_s):
                stream = await self._connect()
                if isinstance(body, bytes):
                    await stream.send_all(head + body)
                else:
                    await stream.send_all(head)
                    for piece in body:
                        await stream.send_all(piece)
                parsed = _ResponseParser((lambda _: None) if count_only else sink, has_body=method != "HEAD")
                return await self._receive(stream, parsed, count_only=count_only)
        except (OSError, trio.BrokenResourceError, trio.TooSlowError, httptools.HttpParserError) as error:
            self.close_nowait()
            raise ConnectionFailed(f"{method} {path}: {error!r}") from error
        # Also closes the connection on cancellation, because the next request would otherwise read this request's
        # response.
        except BaseException:
            self.close_nowait()
            raise

    async def _connect(self) -> trio.SocketStream:
        if self._stream is None:
            try:
                self._stream = await trio.open_tcp_stream(self._host, self._port)
            except OSError as error:
                raise RequestNotSent(f"cannot connect to {self._host}:{self._port}: {error!r}") from error
        return self._stream

    async def _receive(self, stream: trio.SocketStream, parsed: _ResponseParser, *, count_only: bool) -> Response:
        while not parsed.done:
            data = await stream.receive_some(_READ_BYTES)
            if not data:
                raise ConnectionFailed(_ENDED_EARLY)
            parsed.parser.feed_data(data)
            if count_only and parsed.remaining_body_bytes:
                await _discard_and_count_body(stream, parsed)
        if parsed.close:
            self.close_nowait()
        return parsed.response

    def close_nowait(self) -> None:
        """Close the connection; the next request opens a new one."""
        if self._stream is not None:
            self._stream.socket.close()
            self._stream = None


async def _discard_and_count_body(stream: trio.SocketStream, parsed: _ResponseParser) -> None:
    """Receive and count the rest of a body, bypassing the parser, which would copy each piece into a new object."""
    while left := parsed.remaining_body_bytes:
        count = await stream.socket.recv_into(_DISCARD_BUFFER[:left])
        if not count:
            raise ConnectionFailed(_ENDED_EARLY)
        parsed.response.size += count
    parsed.on_message_complete()
