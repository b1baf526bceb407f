"""Limits client connections: their number, their timeouts, and the resources of stalled clients.

A client is stalled when it has read nothing for STALL_S. Examples are a proxy with full buffers, a paused download and
a paused media player. A stall may last for hours, so a stalled connection must not hold resources that others need. Its
buffers are released, and it does not count as a request in progress. When a limit on stalled clients is exceeded, the
connection that has been stalled longest is closed first. `api.runtime.admission.request_slots` limits the concurrent
requests.

A connection is idle while it has no request in progress. At a connection limit, a new connection replaces the one that
has been idle longest, or else the one that has been stalled longest. If all connections are busy, a few spare
connections remain for health checks.
"""

import os
import ssl
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import trio
from hypercorn.typing import HTTPScope

from api.runtime.http.conditions import http_date
from api.runtime.http.messages import Response
from api.runtime.server.http1 import approximate_asgi_scope, encode_closing_response
from api.runtime.server.site_links import FindLinkKey
from api.runtime.server.sockets import AcceptedConnection
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.fairness import is_within_fair_share
from cluster.idle import sleep_until_next_poll
from cluster.limits import KIB, Limits
from cluster.local.public import KEY_PASSWORD_VARIABLE
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.rpc import streams

_log = get_logger("http")

READ_BYTES = 256 * KIB
"""The size of one socket read, which is also the maximum size of a piece of a request body."""

HEAD_TIMEOUT_S = 5.5
"""The time within which a request head must be complete, counted from its first byte."""

FIRST_REQUEST_GRACE_S = 1.0
"""How long a newly connected client has to begin its first request while the server is stopping."""

HANDSHAKE_S = 10.0

LINGER_S = 2.0
"""How long the server discards the rest of an unread request body before closing the connection, so that the client
receives the response."""

STALL_S = 1.0
"""How long a client may read nothing before it counts as stalled. This is well below the 5 s that other requests wait
for memory."""

SPARE_CONNECTIONS = 64
"""The number of connections that are accepted beyond a limit. They serve health checks, and refuse other requests."""

_SETTLED_S = 1.0
"""A connection that has been idle for less than this is the last to be replaced, because its request may be on the
way."""

_WATCH_S = 0.5
"""The interval between checks for timed-out and stalled connections."""

type Stream = streams.Connection
type ErrorResponse = Callable[[TrilithError, str, HTTPScope], Response]
"""A function that returns the response for an error, in the format of the request's protocol.

The scope may be incomplete, like a scope from `http1.approximate_asgi_scope`.
"""


CLIENT_ERRORS = (OSError, trio.BrokenResourceError, trio.TooSlowError)
"""The errors that a client can cause on its own connection. They leave no state behind, and are not logged."""


class ClientGone(OSError):
    """The client has closed the connection or stopped reading."""


class ClosableConnection(Protocol):
    """An open connection that the server can close. `overdue_at` is its timeout on trio's clock, or infinity while a
    request is running."""

    overdue_at: float

    def close_if_idle(self) -> None:
        """Close the connection if it is waiting for a request."""

    def close_overdue(self) -> None:
        """Close the connection after a timeout, because it is idle or its request head is too slow."""

    def maybe_evict(self) -> bool:
        """Close an idle connection in favor of a new one, unless a request has just arrived. Return whether it
        closes."""


class StallableSender(Protocol):
    """The sending side of a connection. `address` is the client's IP address."""

    address: str

    def release_buffers(self) -> int:
        """Release borrowed buffers because the client has stalled. Return the approximate number of bytes of memory
        that stay in use."""

    def reset_connection(self) -> None:
        """Reset the connection, and discard what is in its socket's buffer."""


class StalledClientTracker:
    """Tracks the sends that are waiting for their clients to read, and detects which clients have stalled."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        # The time at which each send began to wait for its client, on trio's clock. Both dicts are ordered oldest
        # first.
        self._waiting: dict[StallableSender, float] = {}
        self._stalled: dict[StallableSender, int] = {}  # the bytes of memory that each stalled send holds

    def __len__(self) -> int:
        return len(self._stalled)

    def begin_wait_for_client(self, sending: StallableSender) -> None:
        """Record that a send has started to wait for its client."""
        self._waiting[sending] = trio.current_time()

    def end_wait_for_client(self, sending: StallableSender) -> None:
        """Record that a send has stopped waiting for its client."""
        del self._waiting[sending]
        self._stalled.pop(sending, None)

    def detect_stalls_and_enforce_limits(self) -> None:
        """Mark stalled clients, and close connections that exceed a limit."""
        limits, now = self._limits, trio.current_time()
        for sending, since in list(self._waiting.items()):
            if now - since > limits.send_idle_s:
                self._drop_stalled_connection(sending, "send_idle_s")
            elif now - since < STALL_S:
                break
            elif sending not in self._stalled:
                self._stalled[sending] = sending.release_buffers()
        while len(self._stalled) > limits.stalled_connections_max:
            self.close_longest_stalled_connection("stalled_connections_max")
        while sum(self._stalled.values()) > memory_budget.stalled_bytes_max(limits):
            self.close_longest_stalled_connection("stalled_bytes_max")

    def close_longest_stalled_connection(self, limit: str, address: str | None = None) -> bool:
        """Close the connection that has been stalled longest, optionally only among those from `address`. Return False
        if there is none."""
        for sending in self._stalled:
            if address in (None, sending.address):
                self._drop_stalled_connection(sending, limit)
                return True
        return False

    def close_stalled_longer_than(self, least_s: float) -> None:
        """Close the stalled connections that have waited for longer than `least_s`."""
        now = trio.current_time()
        for sending in list(self._stalled):
            if now - self._waiting[sending] > least_s:
                self._drop_stalled_connection(sending, "shutdown_s")

    def _drop_stalled_connection(self, sending: StallableSender, limit: str) -> None:
        stalled_s = round(trio.current_time() - self._waiting[sending], 1)
        _log.info("stalled_connection_ended", client=sending.address, stalled_s=stalled_s, limit=limit)
        self._stalled.pop(sending, None)
        sending.reset_connection()


class Connections:
    """Tracks the open client connections: enforces the connection limits, closes idle connections, and builds the
    responses to refused connections."""

    def __init__(self, limits: Limits, error_response: ErrorResponse, find_link_key: FindLinkKey | None = None) -> None:
        self.limits = limits
        self.find_link_key = find_link_key  # set on a port that accepts standbys and edges
        self.connections_max = memory_budget.connections_max(limits)
        self.stalls = StalledClientTracker(limits)
        self._error_response = error_response
        self.open: dict[ClosableConnection, str] = {}  # the client address of each connection
        self.idle: dict[ClosableConnection, float] = {}
        """The time since which each idle connection has been idle, oldest first. The connections maintain it."""
        self.is_crowded = False  # whether the newest connection found half of a limit in use
        self._addresses: Counter[str] = Counter()
        self._callers: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()  # the number of refused requests, by error code
        self.last_activity = ("", 0), 0.0  # the client and the time of the latest start or completion of a request
        # The remaining attributes are used to distribute connections among extra API processes (`api.operator.extras`).
        self.checked = trio.lowlevel.ParkingLot()
        """Tasks that wait here are woken after each periodic check of the connections' timeouts, if more than one
        connection is open."""
        self.pass_on: Callable[[list[AcceptedConnection], bool], list[AcceptedConnection]] | None = None
        """A callback that may pass new connections to extra processes.

        It receives the connections and whether they arrived at the public port, and returns the connections that this
        process should serve.
        """
        self.surplus: float = 0
        """The number of connections to close after their next response, to shed load."""
        self.waiting: Callable[[], int] = self.stalls.__len__
        """Returns the number of requests that are only waiting, either for a stalled client or in a long poll."""

    def count_busy_connections(self) -> int:
        """Return the number of busy connections, which have a request in progress or have just finished one.

        Requests that are only waiting, for a stalled client or in a long poll, do not count.
        """
        recent = trio.current_time() + self.limits.keep_alive_s - _WATCH_S
        return max(0, sum(connection.overdue_at > recent for connection in self.open) - self.waiting())

    def check_new_connection(self, address: str, spare: int = 0) -> TrilithError | None:
        """Return the error to send if a new connection from this address would exceed a limit by more than `spare`, or
        None if it may be accepted.

        If possible, an idle or stalled connection is closed to stay within the limit.
        """
        for name, most, among in self._limits_for(address):
            used = len(self.open) if among is None else self._addresses[among]
            if not (
                used < most
                or self._evict_idle_connection(among, _SETTLED_S)
                or self.stalls.close_longest_stalled_connection(name, among)
                or used < most + spare
                or self._evict_idle_connection(among, 0.0)
            ):
                return _connection_limit_error(name, most)
        return None

    def _limits_for(self, address: str) -> tuple[tuple[str, int, str | None], ...]:
        """Return the name and value of each connection limit, and the address that it counts, or None for all."""
        return (
            ("connections_per_address_max", self.limits.connections_per_address_max, address),
            ("connections_max", self.connections_max, None),
        )

    def _evict_idle_connection(self, address: str | None, idle_s_min: float) -> bool:
        latest = trio.current_time() - idle_s_min
        for connection, since in self.idle.items():
            if since > latest:
                break
            if connection in self.open and address in (None, self.open[connection]) and connection.maybe_evict():
                self.discard(connection)
                return True
        return False

    def build_and_log_refusal(self, error: TrilithError, request_id: str, client: str, head: bytes = b"") -> bytes:
        """Count and log a request that is refused before it reaches the application, and return the complete response
        as bytes.

        `head` is the part of the request that was received.
        """
        self.refused[error.code] += 1
        scope = approximate_asgi_scope(head)
        response = self._error_response(error, request_id, scope)
        _log.info("refused", request_id=request_id, status=response.status, reason=error.message, client=client)
        date = http_date(int(time.time() * 1000))
        return encode_closing_response(response, request_id, date, head_only=scope["method"] == "HEAD")

    def add(self, connection: ClosableConnection, address: str) -> None:
        """Add a new connection, which is idle until its first request."""
        self.open[connection], self.idle[connection] = address, trio.current_time()
        self._addresses[address] += 1
        self.is_crowded = 2 * len(self.open) > min(self.connections_max, self.limits.connections_per_address_max)

    def discard(self, connection: ClosableConnection) -> None:
        """Remove a connection that is closing, unless it is already removed."""
        self.idle.pop(connection, None)
        if (address := self.open.pop(connection, None)) is not None and (left := self._addresses.pop(address) - 1):
            self._addresses[address] = left

    def count_connection_for_caller(self, caller: str, address: str, *, is_upload: bool) -> TrilithError | None:
        """Count an open connection towards a caller's share of the connection limits. Return an error instead if the
        share or the limit is exhausted.

        Idle and stalled connections count as free, because a new connection closes one of them. Uploads get a smaller
        share than other requests, so that a caller can still read while its uploads are refused.
        """
        for name, most, among in self._limits_for(address):
            used = len(self.open) if among is None else self._addresses[among]
            others = max(0, used - 1 - len(self.stalls) - len(self.idle))
            free = (most - others) * (1 if is_upload else 2)
            if not is_within_fair_share(caller, min(self._callers[caller], others), free):
                return _connection_limit_error(name, most)
        self._callers[caller] += 1
        return None

    def uncount_connection_for_caller(self, caller: str) -> None:
        """Stop counting a connection towards a caller's share. Does nothing if `caller` is empty."""
        if left := self._callers.pop(caller, 1) - 1:
            self._callers[caller] = left

    def close_idle_connections(self, graceful_s: float) -> None:
        """Close connections that wait for a request, and those whose clients have read nothing for `graceful_s`."""
        for connection in self.open:
            connection.close_if_idle()
        self.stalls.close_stalled_longer_than(graceful_s)

    async def enforce_timeouts(self) -> None:
        """Close overdue connections until cancelled.

        All connections share this timer, because a timer for each would cost more than parsing the request.
        """
        while True:
            await (trio.sleep if self.open else sleep_until_next_poll)(_WATCH_S)
            now = trio.current_time()
            for connection in self.open:
                if connection.overdue_at < now:
                    connection.close_overdue()
            self.stalls.detect_stalls_and_enforce_limits()
            if len(self.open) > 1:
                self.checked.unpark_all()


async def send_all(stream: Stream, data: bytes | memoryview, idle_s: float) -> None:
    """Send all data. Raises ClientGone if there is no progress for `idle_s`."""
    view = memoryview(data)
    try:
        while view:
            with trio.fail_after(idle_s):
                view = view[await stream.send_some(view) :]
    except (trio.BrokenResourceError, trio.TooSlowError) as error:
        raise ClientGone(
            f"the client has disconnected or stopped reading: {str(error) or type(error).__name__}"
        ) from error


async def lingering_close(stream: Stream) -> None:
    """Close the sending side, and discard for LINGER_S what the client still sends (RFC 9112 9.6)."""
    with trio.move_on_after(LINGER_S), suppress(trio.BrokenResourceError):  # the client may close first
        if not stream.tls_version:
            await stream.send_eof()
        while await stream.receive_some(READ_BYTES):
            pass


async def reject_connection(stream: Stream, answer: bytes) -> None:
    """Refuse a connection that exceeds a connection limit, without reading a request.

    A TLS connection gets no response, because the handshake would cost more than the refusal saves.
    """
    if not isinstance(stream, streams.TlsConnection):
        try:
            await send_all(stream, answer, LINGER_S)
        except ClientGone:
            return
        await lingering_close(stream)


def _connection_limit_error(limit: str, value: int) -> TrilithError:
    return Unavailable(
        "SlowDown",
        f"the server has too many connections (the limit {limit} is {value}); try again",
        limit={limit: value},
        retry_after_s=1,
    )


def tls_context(certificate: str, key: str) -> ssl.SSLContext:
    """Return the server's TLS context, which allows TLS 1.2 or later and only HTTP/1.1.

    Raises Refused (BadKeys) if the certificate or the key cannot be loaded.
    """
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION  # a send must never wait for a read
    context.set_alpn_protocols(["http/1.1"])
    try:
        context.load_cert_chain(
            certificate, key or None, password=os.environ.get(KEY_PASSWORD_VARIABLE, "")
        )  # an empty password keeps OpenSSL from prompting
    except (OSError, ssl.SSLError) as error:
        raise Refused("BadKeys", f"tls_cert {certificate} and tls_key {key} cannot be used: {error}") from error
    return context
