"""The server of node-to-node RPC, and the names that users of RPC import: `serve`, `Channel`, `TransferPool`.

One listener serves both multiplexed calls and bulk transfers; the client's HELLO selects the mode.

Rules:
* The requests in flight on a connection are limited, and a request over the limit fails immediately.
* The server stops reading from a peer that does not read its responses, and eventually disconnects it (see SendQueue).
* A malformed frame closes only its own connection.
* An exception in a handler is logged, and its caller gets an error.
* Any other exception is logged and closes its connection. Only the errors that `cluster.containment` re-raises stop the
  server.
"""

import os
import socket
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NoReturn

import msgspec
import trio

from cluster.config import Address
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from cluster.log import get_logger
from cluster.node_keys.peer_check import peer_check_for_node
from cluster.rpc import trace_context
from cluster.rpc.client import Channel
from cluster.rpc.frames import (
    HEADER_BYTES,
    Frame,
    FrameError,
    FrameParser,
    Kind,
    deadline_from_remaining_ms,
    encode,
    encode_error,
    trace_id_from_bytes,
)
from cluster.rpc.handshake import handshake_timeout_s, server_handshake
from cluster.rpc.send_queue import SendQueue
from cluster.rpc.sockets import Listener, open_listener
from cluster.rpc.streams import Connection
from cluster.rpc.transfer import TransferPool, TransferStream

__all__ = [
    "Channel",
    "Peer",
    "Reply",
    "Request",
    "ResponseBatcher",
    "Service",
    "TransferPool",
    "TransferStream",
    "serve",
]

_ACCEPT_PAUSE_S = 0.1
"""The pause after `accept` fails for lack of file descriptors, so that other tasks can close some."""

_log = get_logger("rpc")


@dataclass(eq=False, slots=True)
class Peer:
    """The other end of one connection. `name` and `role` are from its certificate; on a Unix socket, from its HELLO.

    One node may have several connections; each is a Peer of its own, compared by identity.
    """

    name: str
    address: Address
    role: str = ""
    predates_encryption: bool = False


class Request:
    """An incoming RPC request, as passed to a handler.

    `deadline` is on trio's clock. `context` is the request's trace context if it is sampled. `file` is the descriptor
    that came with the request, which is closed when the inline handler returns.
    """

    __slots__ = ("_trace", "body", "context", "deadline", "file", "method", "peer", "space")

    def __init__(self, frame: Frame, deadline: float, peer: Peer, context: bytes = b"") -> None:
        self.context = context
        self.file: int | None = None
        self.method = frame.method
        self.body = frame.body
        self.deadline = deadline
        self.space = frame.space
        self.peer = peer
        self._trace = frame.trace

    @property
    def trace_id(self) -> str:
        """The request's trace id as 16 hex digits, or the empty string if it has none."""
        return trace_id_from_bytes(self._trace)

    def decode_body[T](self, decode: Callable[[bytes], T], code: str = "BadRequest") -> T:
        """Decode the request body with `decode`. Raises Refused with `code` if the body is malformed."""
        try:
            return decode(self.body)
        except UNDECODABLE as error:
            message = f"the request of {self.peer.name} for method {self.method} cannot be decoded: {error}"
            raise Refused(code, message) from error


class Reply(msgspec.Struct, eq=False):
    """The object through which an inline handler (one that runs directly in the connection's read loop) responds,
    exactly once, either immediately or later.

    Its methods never wait, and must be called in the same trio run. A response that is not `is_awaited` any more is
    dropped.
    """

    _session: _Session
    _request_id: int
    _given: bool = False
    on_given: Callable[[TrilithError | None], None] | None = None
    """A callback that runs when the response is given. It receives the error, or None for a success."""

    @property
    def is_awaited(self) -> bool:
        """Whether the peer is still waiting: the request was not cancelled, and the connection was not lost."""
        return self._session.replies.get(self._request_id) is self

    def ok(self, body: bytes) -> None:
        """Send a successful response with this body."""
        self._send(Kind.RESPONSE, body, None)

    def error(self, error: TrilithError) -> None:
        """Respond with an error."""
        self._send(Kind.ERROR, encode_error(error), error)

    def _send(self, kind: Kind, body: bytes, error: TrilithError | None) -> None:
        assert not self._given, "a request must get only one response"
        self._given = True
        if self.on_given is not None:
            self.on_given(error)
        session, request_id = self._session, self._request_id
        if session.replies.get(request_id) is self:
            del session.replies[request_id]
            session.respond(kind, request_id, body)


class ResponseBatcher:
    """Batches the responses that a service produces, on any of its connections, while it handles received frames.

    The responses are sent together afterwards, without a task switch.
    """

    def __init__(self) -> None:
        self.is_gathering = False
        self.queues: dict[SendQueue, None] = {}  # a dict used as a set with a deterministic order

    def flush(self) -> None:
        """Send the responses that were gathered so far."""
        for queue in self.queues:
            queue.flush()
        self.queues.clear()


@dataclass(frozen=True)
class Service:
    """The handlers that an RPC listener serves, by method number.

    * `handlers` run as one task per request. The task is cancelled at its deadline, by the caller, or when the
      connection is lost.
    * `inline` handlers are for hot paths. They are called from the read loop, respond through a Reply, and never wait.
      If one raises WouldBlock, the request goes to the same method's entry in `handlers`.
    * `with_file` lists the inline methods whose requests pass an open file if the caller is on this host.
    * `one_way` messages have no response.
    * `transfers` have exclusive use of a connection while they run.
    * `on_peer` is called with True when a multiplexed connection opens, and with False when it closes.
    * `on_received` is called after a group of frames was handled, so that their work can be done as one batch.
    """

    name: str
    handlers: Mapping[int, Callable[[Request], Awaitable[bytes]]] = field(default_factory=dict)
    inline: Mapping[int, Callable[[Request, Reply], None]] = field(default_factory=dict)
    with_file: Collection[int] = ()
    one_way: Mapping[int, Callable[[Request], None]] = field(default_factory=dict)
    transfers: Mapping[int, Callable[[Request, TransferStream], Awaitable[None]]] = field(default_factory=dict)
    on_peer: Callable[[Peer, bool], None] = lambda _peer, _connected: None
    on_received: Callable[[], None] = lambda: None
    responses: ResponseBatcher = field(default_factory=ResponseBatcher)


async def serve(
    service: Service,
    listen: Address,
    me: NodeIdentity,
    limits: Limits,
    timings: Timings,
    *,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> NoReturn:
    """Serve RPC until cancelled, and pass the actual address to `task_status`. Raises the errors of `open_listener`."""
    async with open_listener(listen, me) as listener, trio.open_nursery() as nursery:
        task_status.started(listener.address)
        if (check := peer_check_for_node(me)) is not None:
            nursery.start_soon(check.watch)
        free_slots = trio.Semaphore(limits.rpc_connections_max)
        server = _Server(service, listener, me, limits, timings, free_slots)
        while True:
            try:
                sock = await listener.accept()
            except OSError as error:
                _log.error("accept_failed", address=str(listener.address), reason=str(error))
                await trio.sleep(_ACCEPT_PAUSE_S)
                continue
            try:
                free_slots.acquire_nowait()
            except trio.WouldBlock:
                _log.warning("connection_refused", reason="rpc_connections_max", limit=limits.rpc_connections_max)
                sock.close()
                continue
            nursery.start_soon(server.serve_socket, sock)
    raise AssertionError("the accept loop must never exit")


@dataclass(frozen=True)
class _Server:
    """An RPC listener, and the service, settings and connection limit that all its connections share."""

    service: Service
    listener: Listener
    me: NodeIdentity
    limits: Limits
    timings: Timings
    free_slots: trio.Semaphore

    async def serve_socket(self, sock: socket.socket) -> None:
        """Serve one connection from handshake to close. Raises only the fatal errors that
        `log_or_reraise_connection_error` re-raises."""
        connection: Connection | None = None
        try:
            with trio.move_on_after(handshake_timeout_s(self.timings)) as scope:
                connection = await self.listener.authenticate(sock)
                hello = await server_handshake(connection, self.service.name, self.me)
            if scope.cancelled_caught or connection is None or hello is None:
                return
            peer = Peer(hello.name, self.listener.address, hello.role, hello.trace_contexts is None)
            if hello.mode == "mux":
                await _Session(self, connection, peer).run()
            else:
                await self._serve_transfers(connection, peer)
        except (trio.BrokenResourceError, FrameError, Refused, Unavailable) as error:
            _log.info("connection_ended", address=str(self.listener.address), reason=str(error))
        # `log_or_reraise_connection_error` re-raises cancellations and fatal errors.
        except BaseException as error:  # noqa: BLE001
            log_or_reraise_connection_error(error, address=str(self.listener.address))
        finally:
            if connection is not None:
                connection.close()
            self.free_slots.release()

    async def _serve_transfers(self, connection: Connection, peer: Peer) -> None:
        stream = TransferStream(connection, peer.name, self.limits, self.timings)
        try:
            while stream.reusable:
                frame = await stream.receive_request()
                if frame is None:
                    return
                request = Request(
                    frame, deadline_from_remaining_ms(frame.remaining_ms, trio.current_time()), peer, stream.context
                )
                stream.deadline = request.deadline
                await self._run_transfer(request, stream)
        except TrilithError as error:
            _log.info("connection_ended", peer=peer.name, reason=error.message)

    async def _run_transfer(self, request: Request, stream: TransferStream) -> None:
        """Run the handler of one transfer. If it fails, send the error to the peer, provided the stream is still
        usable."""
        handler = self.service.transfers.get(request.method)
        failure: TrilithError | None = None
        with trio.CancelScope(deadline=request.deadline) as scope:
            if handler is None:
                failure = _no_such_method_error(self.service, request.method)
            else:
                try:
                    await handler(request, stream)
                except Exception as error:  # noqa: BLE001 - a handler's failure must not escape its request
                    failure = _error_for_caller(self.service, request, error)
                except BaseExceptionGroup as errors:
                    _log_errors_and_reraise_cancellation(self.service, request, errors)
        if scope.cancelled_caught:
            failure = OutcomeUnknown("DeadlineExceeded", "the transfer's deadline has passed")
        elif failure is None and not stream.responded:
            failure = _error_for_caller(self.service, request, AssertionError("the handler sent no response"))
        if failure is not None and not stream.reusable:
            _log.info("transfer_failed", peer=request.peer.name, code=failure.code, reason=failure.message)
        elif failure is not None:
            stream.deadline = inf
            await stream.send_error(failure)


class _Session:
    """The server's side of one multiplexed connection."""

    def __init__(self, server: _Server, connection: Connection, peer: Peer) -> None:
        self.replies: dict[int, Reply] = {}
        self._tasks: dict[int, trio.CancelScope] = {}
        self._server = server
        self._service = server.service
        self._in_flight_max = server.limits.rpc_requests_in_flight_max
        self._connection = connection
        self._peer = peer
        self._context = b""
        self._queue = SendQueue(connection, server.limits.rpc_send_queue_bytes_max, server.timings.transfer_idle_s)
        connection.set_tls_record_timeout(server.timings.transfer_idle_s)
        self._responses = server.service.responses
        if server.service.with_file:
            connection.accept_file_descriptors()

    async def run(self) -> None:
        """Serve the connection until it closes. Raises BrokenResourceError if it breaks, FrameError for a bad frame."""
        failure: Exception | None = None
        try:
            self._service.on_peer(self._peer, True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write)
                try:
                    await self._read(nursery)
                except (trio.BrokenResourceError, FrameError) as error:
                    failure = error
                nursery.cancel_scope.cancel()
        finally:
            self.replies.clear()
            self._service.on_peer(self._peer, False)
        if failure is not None:
            raise failure

    def respond(self, kind: Kind, request_id: int, body: bytes) -> None:
        """Queue a response. If it is too long or the queue is full, queue an error instead."""
        queue, limits, size = self._queue, self._server.limits, len(body)
        if size > limits.frame_bytes_max or (queue.bytes and queue.would_overflow(HEADER_BYTES + size)):
            kind, body = Kind.ERROR, encode_error(_unsendable_response_error(size, limits))
        queue.put(encode(kind, 0, request_id, body))
        if self._responses.is_gathering:
            self._responses.queues[queue] = None
        elif self.replies or self._tasks:
            queue.wake_writer()  # the writer task batches this frame with other responses
        else:
            queue.flush()

    async def _write(self) -> None:
        try:
            await self._queue.run()
        except trio.BrokenResourceError:
            # Closing the connection stops the reader task, which then raises the connection error.
            self._connection.close()

    async def _read(self, nursery: trio.Nursery) -> None:
        parser = FrameParser(self._server.limits.frame_bytes_max)
        queue, connection = self._queue, self._connection
        half = queue.bytes_max // 2
        try:
            while data := memoryview(await connection.receive()):
                now, frames = trio.current_time(), iter(parser.feed(data))
                while not self._handle_frames(frames, half, now, nursery):
                    await queue.wait_for_space(half)  # the peer must read responses before more requests are handled
        except trio.BrokenResourceError as error:
            raise queue.broken or error from None

    def _handle_frames(self, frames: Iterator[Frame], queued_max: int, now: float, nursery: trio.Nursery) -> bool:
        """Handle frames until the send queue exceeds `queued_max` bytes. Return whether all frames were handled."""
        responses, queue, is_done = self._responses, self._queue, True
        responses.is_gathering = True
        try:
            for frame in frames:
                if frame.kind == Kind.REQUEST:
                    self._handle_request(frame, now, nursery)
                else:
                    self._handle_message(frame)
                if queue.bytes > queued_max:
                    is_done = False
                    break
            self._service.on_received()
        finally:
            responses.is_gathering = False
            if responses.queues:
                responses.flush()
        return is_done

    def _handle_request(self, frame: Frame, now: float, nursery: trio.Nursery) -> None:
        method, request_id, replies, tasks = frame.method, frame.request_id, self.replies, self._tasks
        if request_id in replies or request_id in tasks:
            raise FrameError(f"request id {request_id} is in flight already")
        request = Request(frame, deadline_from_remaining_ms(frame.remaining_ms, now), self._peer, self._context)
        self._context = b""
        if (files := self._connection.files) and method in self._service.with_file:
            request.file = files.popleft()
        refusal: TrilithError | None = None
        if len(replies) + len(tasks) >= self._in_flight_max:
            text, limit = "too many requests are in flight on this connection", self._in_flight_max
            refusal = Unavailable("Overloaded", text, retry_after_s=1.0, limit={"rpc_requests_in_flight_max": limit})
        elif not frame.remaining_ms:
            refusal = Unavailable("DeadlineExceeded", "the deadline had passed when the request arrived")
        elif (inline := self._service.inline.get(method)) is not None:
            reply = replies[request_id] = Reply(self, request_id)
            try:
                inline(request, reply)
            except trio.WouldBlock:
                del replies[request_id]
                self._start_handler(request, request_id, nursery)
            except Exception as error:  # noqa: BLE001 - a handler's failure must not escape its request
                failure = _error_for_caller(self._service, request, error)
                if reply.is_awaited:
                    reply.error(failure)
        elif method in self._service.handlers:
            self._start_handler(request, request_id, nursery)
        else:
            refusal = _no_such_method_error(self._service, method)
        if refusal is not None:
            self.respond(Kind.ERROR, request_id, encode_error(refusal))
        if request.file is not None:
            os.close(request.file)
            request.file = None

    def _handle_message(self, frame: Frame) -> None:
        """Handle a frame that gets no response."""
        kind, method = frame.kind, frame.method
        if kind == Kind.ONE_WAY and method == trace_context.METHOD:
            self._context = frame.body
        elif kind == Kind.ONE_WAY:
            if (one_way := self._service.one_way.get(method)) is None:
                raise FrameError(f"{self._service.name} has no one-way message {method}")
            one_way(Request(frame, inf, self._peer))
        elif kind == Kind.CANCEL:
            self.replies.pop(frame.request_id, None)
            if (running := self._tasks.get(frame.request_id)) is not None:
                running.cancel()
        else:
            raise FrameError(f"a client sent a frame of kind {kind}")

    def _start_handler(self, request: Request, request_id: int, nursery: trio.Nursery) -> None:
        self._tasks[request_id] = scope = trio.CancelScope(deadline=request.deadline)
        nursery.start_soon(self._run_handler, request, request_id, scope)

    async def _run_handler(self, request: Request, request_id: int, scope: trio.CancelScope) -> None:
        kind, body = Kind.ERROR, b""
        with scope:
            try:
                kind, body = Kind.RESPONSE, await self._service.handlers[request.method](request)
            except Exception as error:  # noqa: BLE001 - a handler's failure must not escape its request
                body = encode_error(_error_for_caller(self._service, request, error))
            except BaseExceptionGroup as errors:
                _log_errors_and_reraise_cancellation(self._service, request, errors)
            await self._queue.wait_for_space(HEADER_BYTES + len(body))
        del self._tasks[request_id]
        if scope.cancelled_caught:
            kind = Kind.ERROR
            body = encode_error(OutcomeUnknown("DeadlineExceeded", "the request was cancelled or its deadline passed"))
        self.respond(kind, request_id, body)


def _no_such_method_error(service: Service, method: int) -> Refused:
    return Refused("NoSuchMethod", f"{service.name} has no method {method} for this kind of request")


def _unsendable_response_error(size: int, limits: Limits) -> OutcomeUnknown:
    """Return the error that replaces a response that cannot be sent. It is OutcomeUnknown, as the request was
    handled."""
    if size > limits.frame_bytes_max:
        _log.error("response_too_large", size=size, limit=limits.frame_bytes_max)
        return OutcomeUnknown(
            "AnswerTooLarge",
            f"the response has {size} bytes, more than frame_bytes_max",
            limit={"frame_bytes_max": limits.frame_bytes_max},
        )
    return OutcomeUnknown(
        "AnswerDropped",
        "the send queue was full: the caller does not read its responses",
        retry_after_s=1.0,
        limit={"rpc_send_queue_bytes_max": limits.rpc_send_queue_bytes_max},
    )


def _log_errors_and_reraise_cancellation(
    service: Service, request: Request, errors: BaseExceptionGroup[BaseException]
) -> None:
    """Log the errors of a handler that failed while being cancelled, and re-raise the cancellation."""
    log_or_reraise_connection_error(
        errors, "handler_failed", (TrilithError,), service=service.name, method=request.method
    )


def _error_for_caller(service: Service, request: Request, error: Exception) -> TrilithError:
    """Convert a handler's exception to the error for the caller. Unexpected exceptions are logged."""
    if isinstance(error, TrilithError):
        return error
    _log.error(
        "handler_failed",
        service=service.name,
        method=request.method,
        peer=request.peer.name,
        trace_id=request.trace_id,
        exc_info=error,
    )
    return OutcomeUnknown(
        "InternalError", f"{service.name} had an internal error in RPC method {request.method}; see its log"
    )
