"""The client of multiplexed RPC: one connection to one peer, which is reopened when it is lost.

Rules:
* A call that was not sent fails with Unavailable. A call that was sent but got no response fails with OutcomeUnknown.
  Neither affects other calls on the connection.
* A cancelled call sends CANCEL, or leaves the queue if it was not sent yet.
* Calls in flight and queued bytes are limited, and a call over a limit is refused immediately.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

import trio
from outcome import Error, Outcome, Value

from cluster.config import Address, TcpAddress
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from cluster.log import get_logger
from cluster.machine import available_cores
from cluster.node_keys.peer_check import CHECK_S, PeerCheck, peer_check_for_node
from cluster.rpc.frames import (
    HEADER_BYTES,
    NO_TRACE,
    Frame,
    FrameError,
    FrameParser,
    Kind,
    decode_error,
    encode,
    remaining_ms,
    trace_id_to_bytes,
)
from cluster.rpc.handshake import connect, connection_lost_error
from cluster.rpc.send_queue import SendQueue
from cluster.rpc.streams import Connection
from cluster.rpc.trace_context import SAMPLED, with_trace_context

FILE_NOT_TAKEN = "FileNotTaken"
"""The error code for a passed file descriptor that the socket or the peer cannot accept now. Nothing was done."""

_FIRST_RETRY_S = 0.05
_REQUEST_IDS = 2**32

_INFREQUENT_CALL_GAP_S = 0.05
"""The gap between RPC calls above which the shared deadline timer is stopped after each response.

For such infrequent calls, stopping the timer costs less than letting it wake the process.
"""

_BATCHING_S = 0.05
"""How long requests are still sent in batches after calls have overlapped on a connection.

Concurrent calls come in bursts, because their responses arrive together. If the first call of a burst were sent
immediately, it would get a Raft log entry and a sync of its own. A batch waits only for the tasks that are ready to
run, and the calls of a single client never overlap.
"""

_log = get_logger("rpc")

type ResponseCallback = Callable[[Outcome[bytes]], None]
"""A callback that receives the response to a call, or its error."""


class Channel:
    """A multiplexed RPC client for one peer. `run` maintains the connection; without one, calls fail immediately.

    `on_change` is called with True when a connection is ready and with False when it is lost. `failure` is the reason
    why the last attempt or connection failed. `is_foreign` means that the peer belongs to another cluster.
    """

    def __init__(
        self,
        dial: Address,
        peer: str,
        service: str,
        me: NodeIdentity,
        limits: Limits,
        timings: Timings,
        on_change: Callable[[bool], None] | None = None,
    ) -> None:
        self.peer = peer
        self.failure: str | None = None
        self.is_foreign = False
        self.dial = dial
        self._service = service
        self._me = me
        self._limits = limits
        self._timings = timings
        self._on_change = on_change or (lambda _connected: None)
        self._session: _Session | None = None
        self._is_local = False
        self._up = trio.Event()
        self._attempting = trio.CancelScope()

    @property
    def connected(self) -> bool:
        """Whether a connection is ready for calls."""
        return self._session is not None

    @property
    def is_local(self) -> bool:
        """Whether the channel is connected through a Unix socket."""
        return self._session is not None and self._is_local

    def change_address(self, dial: Address) -> None:
        """Switch to this address. An open connection to another address is closed, and its calls fail."""
        if dial != self.dial:
            self.dial = dial
            self._attempting.cancel()

    def idle_s(self) -> float:
        """Return how long the peer has been silent while calls are waiting for responses, or 0 if no call is
        waiting."""
        session = self._session
        return trio.current_time() - session.heard_at if session is not None and session.calls else 0.0

    @property
    def has_pending_calls(self) -> bool:
        """Whether any call is waiting for its response."""
        return self._session is not None and bool(self._session.calls)

    def expire_calls(self) -> None:
        """Fail all calls in flight as if their deadlines had passed."""
        if self._session is not None:
            for call in list(self._session.calls.values()):
                call.expire()

    async def wait_connected(self) -> None:
        """Wait until a connection is ready (it may be lost again when the caller runs)."""
        await self._up.wait()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Connect, and reconnect with backoff, until cancelled. Signals `task_status` before the first attempt."""
        task_status.started()
        if (check := peer_check_for_node(self._me)) is None:
            await self._keep_connected()
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._propagate_key_registry, check)
            await self._keep_connected()

    async def _propagate_key_registry(self, check: PeerCheck) -> None:
        """Send each new revision of the host's key registry to the peer, through the handshake of an extra
        connection."""
        passed = check.current_registry().revision
        while True:
            await check.wait_for_registry_change(passed)
            revision = check.current_registry().revision
            if not isinstance(self.dial, TcpAddress):
                passed = revision
            elif self.connected:
                with suppress(TrilithError):
                    timeout_s = self._timings.connect_s
                    (await connect(self.dial, self._service, "transfer", self.peer, self._me, timeout_s)).close()
                    passed = revision
            await trio.sleep(CHECK_S)

    async def _keep_connected(self) -> None:
        delay = _FIRST_RETRY_S
        while True:
            failure = "the peer's address has changed"
            with trio.CancelScope() as self._attempting:
                failure = await self._connect_and_run()
            # This connection attempt had succeeded before it was lost, so reset the reconnect backoff.
            if self._up.is_set():
                self._up = trio.Event()
                delay = _FIRST_RETRY_S
            if failure != self.failure:
                self.failure = failure
                _log.info("peer_unreachable", peer=self.peer, address=str(self.dial), reason=failure)
            await trio.sleep(delay)
            delay = min(delay * 2, self._timings.reconnect_s)

    async def call(
        self,
        method: int,
        body: bytes,
        *,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
        file: int | None = None,
        may_linger: bool = False,
    ) -> bytes:
        """Send a request and wait for its response until `deadline` (on trio's clock).

        Raises the peer's error; Unavailable (NotConnected, Overloaded, DeadlineExceeded) if the request was certainly
        not sent; OutcomeUnknown (ConnectionLost, DeadlineExceeded) if it was sent and got no response; and Refused
        (FrameTooLarge) if it is too long. A cancellation is forwarded to the peer.

        If the channel `is_local`, a request may pass an open `file`. Such a request is never queued, and raises
        Unavailable (FileNotTaken) if the socket is full.

        Pass `may_linger` if the peer syncs once for all requests that arrive together. If the peer shares this
        process's only core and calls overlap, the request then waits a moment for others (`cluster.rpc.send_queue`).
        """
        try:
            resume = partial(trio.lowlevel.reschedule, trio.lowlevel.current_task())
            call = Call(self._connected_session(), deadline, resume)
            call.send(method, body, trace_id_to_bytes(trace_id), space, file, may_linger=may_linger)
        except TrilithError:
            await trio.lowlevel.checkpoint()
            raise
        return await trio.lowlevel.wait_task_rescheduled(call.abort)  # type: ignore[no-any-return]

    def call_nowait(self, method: int, body: bytes, on_response: ResponseCallback, *, deadline: float) -> None:
        """Send a request without waiting, and pass its outcome to the callback `on_response`.

        `on_response` is called exactly once, possibly before this method returns, and must not raise.
        """
        try:
            Call(self._connected_session(), deadline, on_response).send(method, body, NO_TRACE, 1)
        except TrilithError as error:
            on_response(Error(error))

    def start_call(
        self,
        method: int,
        body: bytes,
        on_response: ResponseCallback,
        *,
        deadline: float,
        trace_id: str,
        space: int,
        file: int | None = None,
        may_linger: bool = False,
    ) -> Call:
        """Send a request without waiting, and return the call. Its outcome is passed to the callback `on_response`
        later.

        Unlike `call_nowait`, this raises if the request cannot be queued, so `on_response` is never called before it
        returns.
        """
        call = Call(self._connected_session(), deadline, on_response)
        call.send(method, body, trace_id_to_bytes(trace_id), space, file, may_linger=may_linger)
        return call

    def _connected_session(self) -> _Session:
        if self._session is None or self._session.is_closed:
            raise connection_lost_error(
                self.peer, sent=False, reason=self.failure or "no connection attempt has finished yet"
            )
        return self._session

    def send_one_way_nowait(self, method: int, body: bytes) -> bool:
        """Send a one-way message. Returns False if it was dropped: too long, a full queue, or no connection."""
        session = self._session
        if (
            session is None
            or len(body) > self._limits.frame_bytes_max
            or session.queue.would_overflow(HEADER_BYTES + len(body))
        ):
            return False
        session.queue.send(encode(Kind.ONE_WAY, method, 0, body))
        return True

    @property
    def is_sending(self) -> bool:
        """Whether any frames are still waiting to be sent."""
        return self._session is not None and not self._session.queue.is_empty

    def send_one_way_if_queue_empty(self, method: int, body: bytes) -> None:
        """Send a short one-way message, unless other frames are waiting to be sent.

        Another thread may call this, provided that it keeps the event loop blocked during the call.
        """
        if self._session is not None:
            self._session.queue.send_if_queue_empty(encode(Kind.ONE_WAY, method, 0, body))

    async def _connect_and_run(self) -> str:
        """Connect once, run the connection until it is lost, and return the reason."""
        try:
            connection = await connect(self.dial, self._service, "mux", self.peer, self._me, self._timings.connect_s)
        except TrilithError as error:
            self.is_foreign = "authority" in (error.detail or {})
            return error.message
        session = _Session(connection, self.peer, self._limits, self._timings)
        self._session, self._is_local = session, connection.passes_files
        try:
            self._up.set()
            self._on_change(True)
            _log.info("peer_connected", peer=self.peer, address=str(self.dial))
            self.failure, self.is_foreign = None, False
            return await session.run()
        finally:
            self._session = None
            self._on_change(False)


class _Session:
    """One connection, and the calls that wait for responses on it."""

    def __init__(self, connection: Connection, peer: str, limits: Limits, timings: Timings) -> None:
        self.peer = peer
        self.limits = limits
        self.queue = SendQueue(connection, limits.rpc_send_queue_bytes_max, timings.transfer_idle_s)
        connection.set_tls_record_timeout(timings.transfer_idle_s)
        self.calls: dict[int, Call] = {}
        self.heard_at = trio.current_time()
        self.is_closed = False
        self.batches_until = -inf
        # A peer on another core can work meanwhile, so lingering would lower the throughput (measured).
        self.shares_core = connection.passes_files and available_cores() <= 1
        self._connection = connection
        self.last_id = 0
        self.next_deadline = inf
        self._alarm = trio.CancelScope()

    async def run(self) -> str:
        """Run until the connection is lost, fail all its pending calls, and return the reason."""
        reason = "closed"
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write)
                nursery.start_soon(self._watch_deadlines)
                reason = await self._read()
                nursery.cancel_scope.cancel()
        finally:
            self.is_closed = True
            self._connection.close()
            for call in list(self.calls.values()):
                call.fail_connection_lost(reason)
        return reason

    def schedule_deadline_check(self, deadline: float) -> None:
        """Make sure that the calls' deadlines are checked no later than this time."""
        if deadline < self.next_deadline:
            self.next_deadline = self._alarm.deadline = deadline

    async def _watch_deadlines(self) -> None:
        """Expire RPC calls at their deadlines with one shared timer. A trio cancel scope for each RPC call would cost
        more than the RPC call itself."""
        while True:
            with trio.CancelScope(deadline=self.next_deadline) as self._alarm:
                await trio.sleep_forever()
            now = trio.current_time()
            for call in [call for call in self.calls.values() if call.deadline <= now]:
                call.expire()
            self.next_deadline = min((call.deadline for call in self.calls.values()), default=inf)

    async def _write(self) -> None:
        with suppress(trio.BrokenResourceError):  # the reader task reports why the connection broke
            await self.queue.run()
        self._connection.close()

    async def _read(self) -> str:
        parser = FrameParser(self.limits.frame_bytes_max)
        try:
            while data := memoryview(await self._connection.receive()):
                before, self.heard_at = self.heard_at, trio.current_time()
                self._receive(parser.feed(data))
                if not self.calls and self.heard_at > before + _INFREQUENT_CALL_GAP_S:
                    self.next_deadline = self._alarm.deadline = inf
        except (trio.BrokenResourceError, FrameError) as error:
            return str(self.queue.broken or error)
        return f"{self.peer} closed the connection"

    def _receive(self, frames: list[Frame]) -> None:
        for frame in frames:
            if frame.kind == Kind.RESPONSE:
                response: Value[bytes] | Error = Value(frame.body)
            elif frame.kind == Kind.ERROR:
                response = Error(decode_error(frame.body))
            else:
                raise FrameError(f"a server sent a frame of kind {frame.kind}")
            call = self.calls.pop(frame.request_id, None)
            if call is not None:  # the response has no pending RPC call if that call was cancelled
                call.on_response(response)


class Call:
    """One RPC call that is waiting for its response."""

    __slots__ = ("_request_id", "_session", "_ticket", "deadline", "on_response")

    def __init__(self, session: _Session, deadline: float, on_response: ResponseCallback) -> None:
        self.on_response = on_response
        self._session = session
        self.deadline = deadline

    def send(
        self, method: int, body: bytes, trace: bytes, space: int, file: int | None = None, *, may_linger: bool = False
    ) -> None:
        """Queue the request. Raises Refused if it is too large, and Unavailable if it cannot be queued or is
        overdue."""
        session, now, size = self._session, trio.current_time(), len(body)
        calls, limits, queue = session.calls, session.limits, session.queue
        if size > limits.frame_bytes_max:
            text = f"a request of {size} bytes is longer than frame_bytes_max"
            raise Refused("FrameTooLarge", text, limit={"frame_bytes_max": limits.frame_bytes_max})
        if not (ms := remaining_ms(self.deadline - now)):
            raise _deadline_before_send_error(session.peer)
        if len(calls) >= limits.rpc_requests_in_flight_max:
            raise _overloaded_error(session.peer, "rpc_requests_in_flight_max", limits.rpc_requests_in_flight_max)
        if queue.bytes and queue.would_overflow(HEADER_BYTES + size):
            raise _overloaded_error(session.peer, "rpc_send_queue_bytes_max", limits.rpc_send_queue_bytes_max)
        request_id = session.last_id
        while (request_id := (request_id + 1) % _REQUEST_IDS) in calls:
            pass
        self._request_id = session.last_id = request_id
        frame = encode(Kind.REQUEST, method, request_id, body, remaining_ms=ms, trace=trace, space=space)
        frame = with_trace_context(frame, trace) if SAMPLED else frame
        if file is not None:
            if not queue.try_send_with_descriptor(frame, file):
                raise Unavailable(FILE_NOT_TAKEN, f"the socket to {session.peer} is full")
            self._ticket = 0  # this ticket matches no frame in the send queue, so the request counts as sent
        else:
            self._ticket = queue.put(frame)
            if calls:
                session.batches_until = now + _BATCHING_S
            if now < session.batches_until:  # the writer task batches this frame with other calls' frames
                queue.wake_writer(may_linger=may_linger and session.shares_core)
            else:
                queue.flush()
        calls[request_id] = self
        if self.deadline < session.next_deadline:
            session.schedule_deadline_check(self.deadline)

    def shorten_deadline(self, deadline: float) -> None:
        """Move the call's deadline earlier. The failure is always delivered by another task, even if that time has
        passed."""
        self.deadline = min(self.deadline, deadline)
        self._session.schedule_deadline_check(self.deadline)

    def fail_connection_lost(self, reason: str) -> None:
        """Fail the call because its connection was lost."""
        sent = self._unregister()
        self.on_response(Error(connection_lost_error(self._session.peer, sent=sent, reason=reason)))

    def expire(self) -> None:
        """Fail the call because its deadline has passed."""
        peer = self._session.peer
        unanswered = OutcomeUnknown("DeadlineExceeded", f"{peer} did not respond before the deadline")
        self.on_response(Error(unanswered if self._cancel() else _deadline_before_send_error(peer)))

    def _unregister(self) -> bool:
        """Stop waiting for the response, and unqueue the request if possible. Return whether it was already sent."""
        session = self._session
        del session.calls[self._request_id]
        return not session.queue.remove(self._ticket)

    def _cancel(self) -> bool:
        """Stop waiting for the response, and send CANCEL if the request was already sent. Return whether it was."""
        sent = self._unregister()
        if sent:
            queue = self._session.queue
            queue.put(encode(Kind.CANCEL, 0, self._request_id))
            queue.wake_writer()
        return sent

    def abort(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        """Cancel the call because its waiting task was cancelled. This is the abort function for trio."""
        self._cancel()
        return trio.lowlevel.Abort.SUCCEEDED


def _deadline_before_send_error(peer: str) -> Unavailable:
    return Unavailable("DeadlineExceeded", f"the deadline passed before the request to {peer} was sent")


def _overloaded_error(peer: str, limit: str, value: int) -> Unavailable:
    text = f"too many calls or bytes are in flight to {peer}"
    return Unavailable("Overloaded", text, retry_after_s=1.0, limit={limit: value})
