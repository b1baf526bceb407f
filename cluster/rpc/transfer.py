"""Bulk transfers: pooled connections that carry one transfer at a time as raw bytes, without decoding or copying.

An exchange consists of a REQUEST frame, DATA pieces from the client, a RESPONSE frame and DATA pieces from the server,
as the method defines. An ERROR frame may replace the response or any piece, and finishes the exchange. A piece is a
header with its length, followed by raw bytes that go straight between the socket and the caller's buffer. Raw bytes can
therefore never be parsed as a frame, and after an error frame both ends agree where the next exchange begins.

No read or write waits longer than `transfer_idle_s` without progress. After a transfer that was cancelled, broken or
left incomplete, the connection is closed; otherwise it goes back to the pool.
"""

from collections.abc import AsyncGenerator, Buffer, Callable, Generator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from math import inf

import trio

from cluster.config import Address
from cluster.errors import OutcomeUnknown, TrilithError, Unavailable
from cluster.fairness import FairSemaphore, current_caller
from cluster.identity import NodeIdentity
from cluster.limits import KIB, Limits, Timings
from cluster.rpc import trace_context
from cluster.rpc.frames import (
    HEADER_BYTES,
    Frame,
    FrameError,
    Header,
    Kind,
    decode_error,
    decode_header,
    encode,
    encode_error,
    encode_header,
    remaining_ms,
    trace_id_to_bytes,
)
from cluster.rpc.handshake import connect, connection_lost_error, handshake_timeout_s
from cluster.rpc.streams import Connection

_SCRATCH_BYTES = 256 * KIB
_REQUEST_IDS = 2**32

IDLE_CONNECTION_S = 30.0
"""How long a pool keeps an idle connection open."""

type OnBytes = Callable[[int], None]
"""A progress callback that receives the number of bytes each time some have arrived."""


class TransferStream:
    """One end of a transfer connection. One task at a time may send, and one may receive.

    All methods raise OutcomeUnknown (ConnectionLost, TransferStalled, DeadlineExceeded) when the connection failed,
    and Unavailable (NotConnected, ...) if no byte of the request was sent; the connection is closed then.
    """

    def __init__(self, connection: Connection, peer: str, limits: Limits, timings: Timings) -> None:
        self.peer = peer
        self.deadline = inf
        """The deadline of the current exchange, on trio's clock. It also limits each read and write."""
        self.failure: TrilithError | None = None
        """The error that the peer sent in the current exchange, if any."""
        self.context = b""
        """On the server, the trace id that preceded the request of the current exchange."""
        self._connection = connection
        connection.prepare_for_transfers()  # a disk may stall for seconds, up to `transfer_idle_s`
        self._limits = limits
        self._idle_s = timings.transfer_idle_s
        self.used_at = 0.0
        self._exchange = 0
        self._raw_left = 0
        self._unfinished = 0  # number of reads and writes that are in progress or were interrupted
        self._requested = False
        self.responded = False
        """Whether the response or error of the current exchange has been sent or received."""

    @property
    def reusable(self) -> bool:
        """Whether another exchange can follow: no read or write was interrupted, and every piece was read
        completely."""
        return self._unfinished == 0 and self._raw_left == 0 and not self._connection.closed

    def close(self) -> None:
        """Close the connection immediately."""
        self._connection.close()

    async def send_request(
        self, method: int, body: bytes, *, remaining_s: float, trace_id: str = "", space: int = 1, raw: Buffer = b""
    ) -> None:
        """On the client, begin an exchange that must finish within `remaining_s`.

        The `raw` bytes are sent in the same system call as the request, so that the peer wakes only once.
        """
        self._exchange = (self._exchange + 1) % _REQUEST_IDS
        self._reset_exchange(trio.current_time() + remaining_s)
        if remaining_s <= 0:
            raise self._stall_error()
        ms, trace = remaining_ms(remaining_s), trace_id_to_bytes(trace_id)
        frame = encode(Kind.REQUEST, method, self._exchange, body, remaining_ms=ms, trace=trace, space=space)
        frame = trace_context.with_trace_context(frame, trace)
        await self._send(frame, *self._build_data_frame(raw))

    async def send_raw(self, data: Buffer) -> None:
        """Send raw bytes. Piece sizes need not match those of the receiver."""
        if piece := self._build_data_frame(data):
            await self._send(*piece)

    def _build_data_frame(self, data: Buffer) -> tuple[bytes | memoryview, ...]:
        view = memoryview(data).cast("B")
        return (encode_header(Kind.DATA, 0, self._exchange, len(view)), view) if view else ()

    async def receive_raw_into(self, view: memoryview, on_bytes: OnBytes | None = None) -> None:
        """Fill `view` with raw bytes. Raises the peer's error if it sent one instead."""
        view = view.cast("B") if view.format != "B" else view
        while view:
            if self._raw_left == 0:
                header = await self._receive_next_header(self._idle_s)
                if header.kind != Kind.DATA:
                    await self._raise_peer_error(header)
                    raise self._connection_error(
                        FrameError(f"received a frame of kind {header.kind} where raw data was expected")
                    )
                self._raw_left = header.body_bytes
                continue
            part = view[: self._raw_left]
            await self._receive(part, on_bytes=on_bytes)
            self._raw_left -= len(part)
            view = view[len(part) :]

    @property
    def passes_files(self) -> bool:
        """Whether `send_file` and `receive_file` are available, which requires both ends to be on one host."""
        return self._connection.passes_files

    async def send_file(self, fd: int) -> None:
        """Pass an open file to the peer, which must expect it."""
        try:
            if self._connection.send_file_nowait(fd):
                return
        except trio.BrokenResourceError as error:
            raise self._connection_error(error) from error
        with self._idle_timeout():
            await self._connection.send_file(fd)

    async def receive_file(self) -> int:
        """Receive a file descriptor from the peer. The caller must close it."""
        try:
            if (fd := self._connection.receive_file_nowait()) is not None:
                return fd
        except trio.BrokenResourceError as error:
            raise self._connection_error(error) from error
        with self._idle_timeout():
            return await self._connection.receive_file()

    def fileno(self) -> int:
        """Return the socket's descriptor. On an idle stream, it becomes readable when the peer disconnects."""
        return self._connection.socket.fileno()

    async def wait_closed(self) -> None:
        """Wait, without a timeout, until the peer disconnects or sends anything, and then close the connection."""
        try:
            with suppress(trio.BrokenResourceError):
                await self._connection.wait_and_receive_into(memoryview(bytearray(1)))
        finally:
            self.close()

    async def send_response(self, body: bytes, raw: Buffer = b"") -> None:
        """On the server, send the response, with `raw` bytes in the same system call. More raw bytes may follow."""
        self.responded = True
        await self._send(encode(Kind.RESPONSE, 0, self._exchange, body), *self._build_data_frame(raw))

    async def send_error(self, error: TrilithError) -> None:
        """On the server, finish the exchange with an error."""
        self.responded = True
        await self._send(encode(Kind.ERROR, 0, self._exchange, encode_error(error)))

    async def receive_response(self, *, waits_until_deadline: bool = False) -> bytes:
        """On the client, receive the body of the response. Raises the peer's error if it sent one.

        With `waits_until_deadline`, the idle timeout does not apply, so the peer may work silently until the deadline.
        """
        header = await self._receive_next_header(inf if waits_until_deadline else self._idle_s)
        if header.kind != Kind.RESPONSE:
            await self._raise_peer_error(header)
            raise self._connection_error(
                FrameError(f"received a frame of kind {header.kind} where the response was expected")
            )
        body = await self._receive_body(header)
        self.responded = True
        return body

    async def receive_request(self) -> Frame | None:
        """On the server, wait without a timeout for the next request. Returns None if the client has disconnected.

        Data that the client still sends for an exchange that has failed is read and discarded.
        """
        self._reset_exchange(inf)
        self.context = b""
        while True:
            header = await self._receive_first_header()
            if header is None:
                return None
            if header.kind == Kind.DATA:
                await self._discard_bytes(header.body_bytes)
                continue
            if header.kind == Kind.ONE_WAY and header.method == trace_context.METHOD:
                self.context = await self._receive_body(header)
                continue
            if header.kind != Kind.REQUEST:
                raise self._connection_error(
                    FrameError(f"received a frame of kind {header.kind} where a request was expected")
                )
            self._exchange = header.request_id
            return Frame(*header[:6], await self._receive_body(header))

    def _reset_exchange(self, deadline: float) -> None:
        self.deadline = deadline
        self.failure = None
        self.responded = False
        self._requested = False

    async def _raise_peer_error(self, header: Header) -> None:
        """If `header` belongs to an ERROR frame, read its body and raise the peer's error."""
        if header.kind != Kind.ERROR:
            return
        body = await self._receive_body(header)
        try:
            self.failure = decode_error(body)
        except FrameError as error:
            raise self._connection_error(error) from error
        self.responded = True
        raise self.failure

    async def _receive_first_header(self) -> Header | None:
        """Wait for the first header of the next exchange. Returns None if the client has disconnected."""
        head = memoryview(bytearray(HEADER_BYTES))
        try:
            size = await self._connection.wait_and_receive_into(head)
        except trio.BrokenResourceError as error:
            raise self._connection_error(error) from error
        if size == 0:
            return None
        await self._receive(head[size:])
        return self._decode_header(head)

    async def _receive_next_header(self, idle_s: float) -> Header:
        """Receive the next header of this exchange. Unread pieces of an earlier exchange are discarded."""
        while True:
            head = memoryview(bytearray(HEADER_BYTES))
            await self._receive(head, idle_s)
            header = self._decode_header(head)
            if header.request_id == self._exchange:
                return header
            if header.kind == Kind.REQUEST:
                raise self._connection_error(FrameError("received a new request in the middle of another request"))
            await self._discard_bytes(header.body_bytes)

    def _decode_header(self, head: memoryview) -> Header:
        try:
            return decode_header(head, self._limits.frame_bytes_max)
        except FrameError as error:
            raise self._connection_error(error) from error

    async def _receive_body(self, header: Header) -> bytes:
        body = bytearray(header.body_bytes)
        await self._receive(memoryview(body))
        return bytes(body)

    async def _discard_bytes(self, size: int) -> None:
        scratch = memoryview(bytearray(min(size, _SCRATCH_BYTES)))
        while size:
            part = scratch[:size]
            await self._receive(part)
            size -= len(part)

    async def _receive(self, view: memoryview, first_s: float | None = None, on_bytes: OnBytes | None = None) -> None:
        """Receive bytes until `view` is full. `first_s` overrides the idle timeout for the first byte."""
        if view:
            size = self._connection.receive_nowait(view)
            view = view[size:]
            if on_bytes is not None:
                on_bytes(size)
        if view:  # set up the timeout's cancel scope and switch tasks only if more bytes must be awaited
            with self._idle_timeout(first_s) as scope:
                while view:
                    size = await self._connection.receive_announced_bytes_into(view)
                    if size == 0:
                        raise trio.BrokenResourceError(f"{self.peer} closed the connection")
                    view = view[size:]
                    if on_bytes is not None:
                        on_bytes(size)
                    scope.deadline = min(self.deadline, trio.current_time() + self._idle_s)

    async def _send(self, *parts: bytes | memoryview) -> None:
        connection = self._connection
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            rest = _unsent_parts(parts, connection.send_nowait(*parts))
        except trio.BrokenResourceError as error:
            raise self._connection_error(error) from error
        self._requested = True
        if rest or connection.unsent:
            with self._idle_timeout() as scope:
                while rest or connection.unsent:
                    await connection.wait_writable()
                    rest = _unsent_parts(rest, connection.send_nowait(*rest or (b"",)))
                    scope.deadline = min(self.deadline, trio.current_time() + self._idle_s)

    @contextmanager
    def _idle_timeout(self, first_s: float | None = None) -> Generator[trio.CancelScope]:
        """Guard one read or write with the idle timeout, and translate its errors to OutcomeUnknown or Unavailable."""
        self._unfinished += 1
        try:
            idle_s = self._idle_s if first_s is None else first_s
            with trio.CancelScope(deadline=min(self.deadline, trio.current_time() + idle_s)) as scope:
                yield scope
            if scope.cancelled_caught:
                raise self._stall_error()
        except trio.BrokenResourceError as error:
            raise self._connection_error(error) from error
        self._unfinished -= 1

    def _stall_error(self) -> TrilithError:
        self._connection.close()
        error = OutcomeUnknown if self._requested else Unavailable
        if trio.current_time() >= self.deadline:
            return error("DeadlineExceeded", f"the transfer with {self.peer} did not finish before its deadline")
        return error("TransferStalled", f"the transfer with {self.peer} made no progress for {self._idle_s} s")

    def _connection_error(self, error: Exception) -> TrilithError:
        self._connection.close()
        return connection_lost_error(self.peer, sent=self._requested, reason=str(error))


def _unsent_parts(parts: Sequence[bytes | memoryview], sent: int) -> list[memoryview]:
    """Return what remains of the buffers after the first `sent` bytes."""
    rest = []
    for part in parts:
        if sent < len(part):
            rest.append(memoryview(part)[max(sent, 0) :])
        sent -= len(part)
    return rest


class TransferPool:
    """A pool of up to `limits.chunk_connections_max` transfer connections to one peer. Its owner must call `close`."""

    def __init__(
        self, dial: Address, peer: str, service: str, me: NodeIdentity, limits: Limits, timings: Timings
    ) -> None:
        self._dial = dial
        self._peer = peer
        self._service = service
        self._me = me
        self._limits = limits
        self._timings = timings
        self._idle: list[TransferStream] = []
        self.slots = FairSemaphore(lambda: limits.chunk_connections_max)
        self._closed = False

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[TransferStream]:
        """Borrow a connection for one transfer, or for several in sequence.

        Raises Unavailable (NotConnected, Overloaded) or the peer's refusal. The connection goes back to the pool if the
        context exits without an error, or with the error that the peer sent; otherwise it is closed.
        """
        caller = await self.acquire_slot()
        stream: TransferStream | None = None
        good = False
        try:
            stream = self._pop_idle_stream()
            if stream is None:
                timeout_s = handshake_timeout_s(self._timings)
                connection = await connect(self._dial, self._service, "transfer", self._peer, self._me, timeout_s)
                stream = TransferStream(connection, self._peer, self._limits, self._timings)
            yield stream
            good = stream.responded
        except TrilithError as error:
            good = stream is not None and error is stream.failure
            raise
        finally:
            if stream is not None:
                if good and stream.reusable and not self._closed:
                    stream.used_at = trio.current_time()
                    self._idle.append(stream)
                else:
                    stream.close()
            self.slots.release(caller)

    def close(self) -> None:
        """Close the idle connections now, and the connections in use when they are returned."""
        self._closed = True
        while self._idle:
            self._idle.pop().close()

    def close_unused_connections(self) -> None:
        """Close the connections that have been idle for `IDLE_CONNECTION_S`, because a peer limits its total
        connections."""
        while self._idle and self._idle[0].used_at <= trio.current_time() - IDLE_CONNECTION_S:
            self._idle.pop(0).close()

    async def acquire_slot(self, deadline: float = inf) -> str:
        """Acquire a slot for one transfer, even one that needs no connection of its own.

        Returns the caller id to pass to `slots.release`. Raises Unavailable (Overloaded) if no slot becomes free in
        time.
        """
        if self.slots.acquire_nowait(caller := current_caller.get()):
            return caller
        if not await self.slots.acquire(caller, min(deadline, trio.current_time() + self._timings.transfer_idle_s)):
            limit: dict[str, int | float | str] = {"chunk_connections_max": self._limits.chunk_connections_max}
            message = f"too many transfers with {self._peer} are in progress"
            raise Unavailable("Overloaded", message, retry_after_s=1.0, limit=limit)
        return caller

    def _pop_idle_stream(self) -> TransferStream | None:
        while self._idle:
            stream = self._idle.pop()  # the most recently used connection is the least likely to be closed
            if stream._connection.is_idle():
                return stream
            stream.close()
        return None
