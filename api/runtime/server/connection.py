"""Serves one HTTP/1.1 connection for an application, in a single task and without queues.

The application runs in the connection's task. It reads the request body from the socket and writes the response to the
socket, so no intermediate buffer can grow. `100 Continue` is sent when the application first reads the body, which is
after authentication and the check of conditions. For an empty body, `100 Continue` is sent just before the response,
because otherwise botocore 1.29 (Debian 12) misreads its next response. If a response is sent before the body has been
read, the connection is closed.

A busy process serves reads in batches: it receives all of them, then handles all of them, then sends all responses, and
then logs them. The code of each stage then stays in the CPU caches, which saves a sixth of the time.
"""

import math
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator

import trio
from hypercorn.typing import ConnectionState, HTTPScope

from api.runtime.http.conditions import http_date_of_second
from api.runtime.http.messages import Buffer, Headers
from api.runtime.server.connection_limits import (
    FIRST_REQUEST_GRACE_S,
    HANDSHAKE_S,
    HEAD_TIMEOUT_S,
    LINGER_S,
    SPARE_CONNECTIONS,
    ClientGone,
    Connections,
    Stream,
    lingering_close,
    reject_connection,
)
from api.runtime.server.exchanges import Exchange
from api.runtime.server.http1 import (
    LAST_CHUNK,
    ChunkedDecoder,
    RequestHead,
    drop_empty_lines,
    encode_chunk_size_line,
    find_request_head_end,
    header_lines,
    parse_request_head,
    response_head,
)
from api.runtime.server.sending import Sender, TakeBack
from api.runtime.server.site_links import LinkRefusal, find_link_identity, link_connection, receive_client_hello
from cluster.errors import Refused
from cluster.ports import unmap_ipv4_address
from cluster.rpc import streams
from cluster.rpc.streams import TlsConnection

_JOIN_BYTES_MAX = 72 * 1024
"""The maximum combined size at which a response's head and body are joined into one send. Up to this size, a second
system call costs more than the copy."""

_CONSECUTIVE_READS_MAX = 4
"""The maximum number of consecutive reads of a body before the task yields to the event loop. Yielding costs as much as
one read (measured)."""

_HEAD_READ_BYTES = 32 * 1024
"""The size of a socket read while waiting for the request line and headers. It is enough for them and a small body."""

_BATCH_CONNECTIONS_MIN = 6
"""The minimum number of open connections at which the server handles requests in batches. With fewer connections,
batching saves less time than its additional iterations of the event loop cost."""

_BUSY_GAP_S = 0.0003
"""The longest gap between serving two connections at which the process counts as busy. A longer gap means that the
process was waiting for input."""

_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_BODILESS = frozenset({204, 304})


class Connection:
    """One client's connection. `stopping` is set when the server shuts down."""

    def __init__(
        self,
        stream: Stream,
        app: Callable[[Exchange], Awaitable[None]],
        connections: Connections,
        ids: Iterator[str],
        stopping: trio.Event,
    ) -> None:
        self._stream = stream
        self._app = app
        self.connections = connections
        self.limits = connections.limits
        self.sender = Sender(stream, connections.stalls)
        self._ids = ids
        self.now: Callable[[], float] = trio.lowlevel.current_clock().current_time
        self.stopping = stopping
        self.buffer = bytearray()
        """The bytes that were read from the socket but not yet consumed."""
        self._scope = trio.CancelScope()
        self._idle = self._closes_soon = False  # `_closes_soon`: the scope has a deadline
        self._had_request = self._is_reused = self._is_lingering = False
        self._reads_left = 0
        self.overdue_at = math.inf
        self.client = self.server = ("", 0)
        self.scheme = "https" if isinstance(stream, TlsConnection) else "http"
        self.tls_version = ""
        self.caller = ""  # the caller that sent the most recent request on this connection

    async def run(self) -> None:
        """Serve requests until the connection should be closed.

        Raises one of CLIENT_ERRORS if the connection fails, and passes on the errors of the application.
        """
        stream = self._stream
        try:
            self.client, self.server = map(
                unmap_ipv4_address, (stream.socket.getpeername(), stream.socket.getsockname())
            )
        except OSError:  # the client closed the connection before it was served
            return
        address = self.sender.address = self.client[0]
        full = self.connections.check_new_connection(address, SPARE_CONNECTIONS)
        if full is not None:
            await reject_connection(stream, self.connections.build_and_log_refusal(full, next(self._ids), address))
            return
        self.connections.add(self, address)
        try:
            with self._scope:
                if isinstance(stream, TlsConnection):
                    with trio.fail_after(HANDSHAKE_S):
                        key = await self._find_link_key(streams.Connection(stream.socket))
                        await self._begin_tls(link_connection(stream, key) if isinstance(key, bytes) else stream)
                while await self._serve_one_request():
                    self._is_reused = True
                # Send close_notify only after a complete response. After an error, its absence tells the client that
                # the response is truncated.
                if self.tls_version:
                    with trio.move_on_after(LINGER_S):
                        await self._stream.send_eof()
        finally:
            self.connections.discard(self)
            self.connections.uncount_connection_for_caller(self.caller)

    async def _find_link_key(self, plain: Stream) -> bytes | LinkRefusal | None:
        """Read the ClientHello into `buffer`, and look up the key that it names. Return None for an ordinary client."""
        if self.connections.find_link_key is None:
            return None
        await receive_client_hello(plain, self.buffer)
        identity = find_link_identity(bytes(self.buffer))
        return None if identity is None else await self.connections.find_link_key(identity)

    async def _begin_tls(self, stream: TlsConnection) -> None:
        """Do the handshake, whose first bytes are in `buffer`, and use `stream` from now on."""
        self._stream, self.sender = stream, Sender(stream, self.connections.stalls)
        self.sender.address = self.client[0]
        stream.return_ciphertext(bytes(self.buffer))
        self.buffer.clear()
        await stream.handshake()
        self.scheme, self.tls_version = "https", stream.tls_version
        self.connections.idle.pop(self, None)  # the wait for the first request makes it the newest

    def close_if_idle(self) -> None:
        """Close the connection if it is waiting for a request and none is arriving."""
        if self._idle and self._stream.is_idle():
            self._closes_soon = True
            self._scope.deadline = self.now() + (0 if self._had_request else FIRST_REQUEST_GRACE_S)

    def close_overdue(self) -> None:
        """Close the connection after a timeout, because it is idle or its request head is too slow."""
        self._scope.cancel()

    def maybe_evict(self) -> bool:
        """Close an idle connection in favor of a new one, unless a request has just arrived. Return whether it
        closes."""
        if closes := self._is_lingering or self._stream.is_idle():
            self._scope.cancel()
        return closes

    def should_close_to_shed_load(self) -> bool:
        """Return whether to close this connection to shed load, and if so, subtract it from `Connections.surplus`.

        A connection is kept if its client has already sent another request. A new connection may be about to close
        anyway, so it is only shed if all connections must close.
        """
        is_shed = (self._is_reused or self.connections.surplus == math.inf) and not self._has_unread_input()
        self.connections.surplus -= is_shed
        return is_shed

    def _record_activity_and_check_busy(self) -> bool:
        """Record activity on this connection, and return whether the process served another connection immediately
        before."""
        (client, at), now = self.connections.last_activity, self.now()
        self.connections.last_activity = self.client, now
        return client != self.client and now < at + _BUSY_GAP_S

    def _has_unread_input(self) -> bool:
        return bool(self.buffer) or not self._stream.is_idle()

    async def _serve_one_request(self) -> bool:
        """Serve one request. Returns whether the connection stays open."""
        try:
            head = await self._read_request_head()
        except Refused as error:
            return await self._handle_invalid_head(error)
        if head is None:
            return False
        exchange = _Exchange(self, head)
        # The request body has often arrived together with the headers.
        self._reads_left = 0 if head.expects_continue else _CONSECUTIVE_READS_MAX
        if (
            head.method in ("GET", "HEAD")
            and len(self.connections.open) >= _BATCH_CONNECTIONS_MIN
            and self._record_activity_and_check_busy()
        ):
            exchange.is_batched = True
            await trio.lowlevel.cancel_shielded_checkpoint()
        await self._app(exchange)
        if len(self.connections.open) >= _BATCH_CONNECTIONS_MIN:
            self.connections.last_activity = self.client, self.now()
        if not exchange.ended:
            return False  # the application failed: closing shows the client that the response is incomplete
        if not exchange.close:
            return not (self.buffer and self.stopping.is_set())  # the wait for a request checks that too
        # Closing with unread bytes would reset the connection, and the response could be lost (RFC 9112 9.6). A client
        # that requested the close sends no more requests.
        if not exchange.body_read or (self.scheme == "http" and (head.keep_alive or self._has_unread_input())):
            self._is_lingering, self.connections.idle[self] = True, self.now()
            await lingering_close(self._stream)
        return False

    async def _handle_invalid_head(self, error: Refused) -> bool:
        """Refuse bytes that are no request, unless they begin the TLS of a standby or an edge on a port without a
        certificate. Return whether the connection stays open.

        Looking for a ClientHello only after the bytes have failed to parse as HTTP costs other clients nothing.
        """
        key = None
        if not (self._had_request or self.tls_version):
            with trio.fail_after(HANDSHAKE_S):
                if isinstance(key := await self._find_link_key(self._stream), bytes):
                    await self._begin_tls(link_connection(self._stream, key))
                    return True
        await self.sender.send(
            key.alert
            if isinstance(key, LinkRefusal)
            else self.connections.build_and_log_refusal(error, next(self._ids), self.client[0], bytes(self.buffer))
        )
        await lingering_close(self._stream)
        return False

    async def _read_request_head(self) -> RequestHead | None:
        """Read and parse the head of the next request. Return None if the connection closes or times out.

        Raises Refused if the head is malformed or too large.
        """
        buffer, searched = self.buffer, 0
        # Yield to other tasks: pipelined requests might otherwise run one after another without ever waiting.
        if buffer:
            await trio.lowlevel.checkpoint()
        idle, now = self.connections.idle, self.now()
        idle[self], idle_until = now, now + self.limits.keep_alive_s
        # The first request has usually arrived by the time the connection is accepted.
        read_immediately = not self._had_request
        while True:
            if buffer.startswith(b"\r"):
                drop_empty_lines(buffer)
            if buffer:
                end = find_request_head_end(buffer, searched, self.limits)
                if end >= 0:
                    self.overdue_at = math.inf
                    head = parse_request_head(bytes(buffer[:end]), self.limits)
                    # Remove the request head from the buffer only after parsing, because an error response needs the
                    # head to choose its format.
                    del buffer[: end + 4]
                    self._had_request = True
                    if self not in idle:  # the connection was evicted just before this request arrived
                        return None
                    del idle[self]
                    if self._closes_soon:
                        self._closes_soon, self._scope.deadline = False, math.inf
                    return head
                if not searched:
                    self.overdue_at = self.now() + HEAD_TIMEOUT_S
                searched = len(buffer)
            elif self.stopping.is_set():
                if self._had_request:
                    return None
                self._closes_soon = True
                self._scope.deadline = min(self._scope.deadline, self.now() + FIRST_REQUEST_GRACE_S)
            else:
                searched, self.overdue_at = 0, idle_until
            self._idle = not buffer
            data = await self._stream.receive_some(_HEAD_READ_BYTES, at_once=read_immediately)
            self._idle = read_immediately = False
            if not data:
                return None
            buffer += data

    async def read_next_bytes(self, announced: int, until: float) -> bytes:
        """Return the next bytes from the socket, or b"" if the client has closed the connection.

        `announced` is the minimum number of bytes that the client still has to send. A fast client is read several
        times before other tasks run. Raises TooSlowError if nothing has arrived by the time `until`.
        """
        stream = self._stream
        if not (self._reads_left and (data := stream.receive_some_nowait(stream.read_bytes))):
            self._reads_left = _CONSECUTIVE_READS_MAX
            data = await stream.receive_some_announced_bytes(announced, until)
        self._reads_left = self._reads_left - 1 if len(data) == stream.read_bytes else 0
        return data

    def return_bytes_to_buffer(self, data: bytes) -> None:
        """Return bytes that belong to the next request to the buffer."""
        self.buffer[:0] = data


class _Exchange:
    """One request and its response on a connection. Implements `Exchange`."""

    _response_head: bytes | None = None
    _response_left: int | None = None
    _bodiless = False
    _in_chunks = False
    ended = is_batched = False

    def __init__(self, connection: Connection, head: RequestHead) -> None:
        self._connection = connection
        self.method, minor, length, self._expects_continue = head.method, head.minor, head.length, head.expects_continue
        self.path, _, self.query = head.target.partition(b"?")
        self.headers: Iterable[tuple[bytes, bytes]] = head.headers
        self.now = connection.now
        self.peer, self.scheme, self.tls_version = connection.client[0], connection.scheme, connection.tls_version
        self._minor = minor
        # In HTTP/1.0, a response cut off within its headers would look like a response without a body.
        self.has_late_headers = minor > 0
        self._left = length or 0
        self._chunked = None if length is not None else ChunkedDecoder(connection.limits)
        self.body_read = length == 0
        self._before_response = _CONTINUE if self._expects_continue and length == 0 else b""
        self.close = not head.keep_alive

    @property
    def scope(self) -> HTTPScope:
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": "1.1" if self._minor else "1.0",
            "method": self.method,
            "scheme": self.scheme,
            "path": self.path.decode("latin-1"),  # lossy by ASGI's definition; handlers use raw_path
            "raw_path": self.path,
            "query_string": self.query,
            "root_path": "",
            "headers": self.headers,
            "client": self._connection.client,
            "server": self._connection.server,
            "state": ConnectionState({}),
            "extensions": {},
        }

    def claim_connection(self, caller: str) -> None:
        connection = self._connection
        # An upload can keep a connection busy for hours, so near the limits each upload checks the share again.
        if caller != connection.caller or (connection.connections.is_crowded and not self.body_read):
            connection.connections.uncount_connection_for_caller(connection.caller)
            connection.caller = ""
            error = connection.connections.count_connection_for_caller(caller, self.peer, is_upload=not self.body_read)
            if error is not None:
                self.close = True
                raise error
            connection.caller = caller

    async def receive(self, until: float) -> bytes | None:
        if self._expects_continue and not self._connection.buffer:
            self._expects_continue = False
            with trio.fail_at(until):
                await self._connection.sender.send(_CONTINUE)
        try:
            data = await (
                self._receive_fixed_length_body(until)
                if self._chunked is None
                else self._receive_chunked_body(self._chunked, until)
            )
        except OSError, trio.BrokenResourceError:
            data = None
        if data is None:
            self.close = True
        return data

    async def _receive_fixed_length_body(self, until: float) -> bytes | None:
        if buffer := self._connection.buffer:
            data = bytes(buffer)
            buffer.clear()
        elif not (data := await self._connection.read_next_bytes(self._left, until)):
            return None
        if len(data) > self._left:
            self._connection.return_bytes_to_buffer(data[self._left :])
            data = data[: self._left]
        self._left -= len(data)
        self.body_read = not self._left
        return data

    async def _receive_chunked_body(self, chunked: ChunkedDecoder, until: float) -> bytes | None:
        buffer = self._connection.buffer
        while True:
            data = chunked.decode_next_body_bytes(buffer)
            # Merge small chunks: each additional piece would cost a timer, and SDKs send even a small body in several
            # chunks.
            while (
                buffer
                and len(data) + len(buffer) <= _HEAD_READ_BYTES
                and (more := chunked.decode_next_body_bytes(buffer))
            ):
                data += more
            self.body_read = chunked.done
            if data or chunked.done:
                return data
            more = await self._connection.read_next_bytes(chunked.left, until)
            if not more:
                return None
            # Bypasses the connection's buffer, which is empty and would only cause extra copying.
            if len(more) < chunked.left:
                chunked.left -= len(more)
                return more
            buffer += more

    def start(self, status: int, headers: Headers, length: int | None) -> None:
        assert self._response_head is None, "the response has already been started"
        self._bodiless = self.method == "HEAD" or status in _BODILESS
        left = self._response_left = 0 if self._bodiless else length
        self._in_chunks = left is None and self._minor > 0  # in HTTP/1.0 closing the connection ends the body
        self.close = self.close or not self.body_read or self._connection.stopping.is_set()
        if self._connection.connections.surplus and not self.close:
            self.close = self._connection.should_close_to_shed_load()
        if length is not None:
            headers += (("content-length", str(length)),)
        elif self._in_chunks:
            headers += (("transfer-encoding", "chunked"),)
        head = response_head(status, headers, http_date_of_second(int(time.time())), close=self.close)
        self._response_head = self._before_response + head

    async def send_late_headers(self, headers: Headers) -> None:
        head, self._response_head = self._response_head, b"\r\n"
        assert head is not None, "start() must be called before late headers are sent"
        await self._connection.sender.send(head.removesuffix(b"\r\n") + header_lines(headers))

    async def send(self, data: Buffer, *, more: bool, take_back: TakeBack | None = None) -> int:
        head, self._response_head = self._response_head, b""
        assert head is not None, "start() must be called before the response body is sent"
        assert not self.ended, "the response is already complete"
        sender, suffix, unsent = self._connection.sender, b"", 0
        if self._bodiless:
            data = b""
        elif self._response_left is not None:
            self._response_left -= len(data)
            assert self._response_left >= 0, "a response has more bytes than its Content-Length"
        elif self._in_chunks and data:
            head, suffix = head + encode_chunk_size_line(len(data)), b"\r\n"
        if len(head) + len(data) > _JOIN_BYTES_MAX:
            # With chunked encoding, unsent bytes cannot be handed back to the application, because all of a chunk's
            # data must follow its size line.
            unsent = await sender.send(head, data, None if suffix else take_back)
            if self._response_left is not None:
                self._response_left += unsent
            if suffix:
                await sender.send(suffix)
        elif head or data:
            await sender.send(b"".join((head, data, suffix)), b"", take_back)
        if not more:
            if self._in_chunks:
                await sender.send(LAST_CHUNK)
            self.ended = True
            if self._response_left:
                self.close = True
                raise ClientGone(f"the response ended {self._response_left} bytes before its Content-Length")
        return unsent
