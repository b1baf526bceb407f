"""The edge's client for its origin, which consists of several hosts that can each serve any request.

Requests go to the healthy hosts round-robin. After a failure or a 503, a read is retried on the next host. A write is
retried only if it cannot have taken effect and its body has not been read yet.

Each host gets a health check every few seconds. A host that sends no data during an entire check is considered silent.
Its requests in progress are aborted, and it gets no new requests until it responds again.
"""

import math
import re
import ssl
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Container, Mapping
from contextlib import aclosing, asynccontextmanager, closing
from urllib.parse import unquote, urlsplit

import trio

from api.edge.upstream.connection import Connection, ConnectionBroken, Reply
from api.protocols.origin.link_tls import (
    NO_TLS_ADVICE,
    PLAIN_S,
    LinkTls,
    find_link_refusal,
    is_exposed,
    is_response_not_tls,
    link_header,
)
from api.protocols.origin.protocol import (
    BODY,
    CALL,
    CALL_PATH,
    CLAIMED,
    CLIENT,
    CREDENTIAL,
    ERROR,
    FRAMES,
    MESSAGE_BYTES_MAX,
    PREFIX,
    decode,
)
from api.runtime.http.messages import Request
from api.runtime.server.site_links import LinkRefusal
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, Unavailable, WireError, error_from_wire
from cluster.log import get_logger
from cluster.ports import format_listen_address
from cluster.rpc.streams import connection_from_stream

HEALTH_CHECK_INTERVAL_S = 2.0
"""The interval between the health checks of each origin host."""

HOST_TIMEOUT_S = 5.0
"""How long a host may take to accept a connection, or to respond to a health check."""

STALL_TIMEOUT_S = 90.0
"""How long a request may wait for the origin without any progress. The origin's own timeouts are shorter."""

_IDLE_S = 30.0
"""The time after which the edge closes an idle connection to its origin, well before the origin would close it."""

_IDLE_MAX = 64
"""The maximum number of idle connections to one host."""

_READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

_HOP_BY_HOP_HEADERS = frozenset({"connection", "keep-alive", "proxy-connection", "te", "upgrade"})
"""The hop-by-hop headers, which apply only to the client's own connection (RFC 9110 7.6.1)."""

_SIGNED_HEADERS_PATTERN = re.compile(r"SignedHeaders=([^,&\s]*)")

_TOKEN_REFUSAL = "the origin does not accept the token of this edge; create a new one with `trilith edge add`"  # noqa: S105 - a message

_log = get_logger("edge")


class _TokenRefused(ConnectionBroken):
    """The origin has ended the handshake, because it does not know the link's key."""


class OriginHost:
    """One host of the origin, with its connections. `failure` is empty while it is healthy."""

    def __init__(self, url: str, tls: LinkTls) -> None:
        parts = urlsplit(url)
        self.url, self.host_and_port = url, parts.netloc
        self._scheme, self._is_exposed = parts.scheme, is_exposed(url)
        self._tls = tls.context_for(url) if parts.scheme == "https" or self._is_exposed else None
        self._allows_plain, self._is_plain = tls.allows_plain, False
        self.call_headers = link_header(url)
        self.name, self._port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
        self.watching = trio.CancelScope()
        self._idle: deque[Connection] = deque()
        self._busy: set[Connection] = set()
        self._received_at = -math.inf
        self.failure = ""
        self.is_silent = False

    def url_with_host(self, name: str) -> str:
        """Return a URL with this host's scheme and port, but a different host name."""
        return f"{self._scheme}://{format_listen_address(name, self._port)}"

    def take_idle_connection(self) -> Connection | None:
        """Take a reusable idle connection from the pool, or return None if there is none."""
        while self._idle:
            connection = self._idle.pop()
            if connection.is_reusable():
                self._busy.add(connection)
                return connection
            connection.close()
        return None

    async def connect(self) -> Connection:
        """Open a new connection to this host. Raises ConnectionBroken if that fails or times out."""
        try:
            connection = await self._open(self._tls)
        except ConnectionBroken as error:
            refusal = find_link_refusal(error) if self._is_exposed else None
            if refusal is LinkRefusal.UNKNOWN_KEY:
                raise _TokenRefused(_TOKEN_REFUSAL) from error
            if refusal is LinkRefusal.NO_METADATA:
                raise ConnectionBroken("the host cannot read the metadata") from error
            if not (self._is_exposed and is_response_not_tls(error)):
                raise
            if not self._allows_plain:
                raise ConnectionBroken(NO_TLS_ADVICE) from error
        else:
            self._is_plain = False
            return connection
        if not self._is_plain:
            _log.warning("origin_without_tls", origin=self.url, reason=NO_TLS_ADVICE)
        self._is_plain, connection = True, await self._open(None)
        connection.reusable_until = trio.current_time() + PLAIN_S
        return connection

    async def _open(self, tls: ssl.SSLContext | None) -> Connection:
        with trio.move_on_after(HOST_TIMEOUT_S):
            try:
                stream = connection_from_stream(await trio.open_tcp_stream(self.name, self._port), tls, self.name)
            except OSError as error:
                cause = error.__cause__.exceptions[0] if isinstance(error.__cause__, ExceptionGroup) else error
                raise ConnectionBroken(str(cause)) from error
            connection = Connection(stream, self._on_request_finished)
            try:
                await connection.handshake()
            except BaseException:
                connection.close()
                raise
            self._busy.add(connection)
            return connection
        raise ConnectionBroken(f"connecting timed out after {HOST_TIMEOUT_S:g} s")

    def _on_request_finished(self, connection: Connection, is_reusable: bool) -> None:
        self._busy.discard(connection)
        self._received_at = max(self._received_at, connection.received_at)
        if is_reusable and len(self._idle) < _IDLE_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def record_health(self, failure: str) -> None:
        """Record why the host has failed, or that it is healthy if `failure` is empty. Logs each change of state."""
        if failure and not self.failure:
            _log.warning("origin_failed", origin=self.url, reason=failure)
        elif self.failure and not failure:
            _log.info("origin_recovered", origin=self.url)
        self.failure = failure

    async def monitor_health(self) -> None:
        """Run health checks and close connections that have timed out, until `watching` or the task is cancelled."""
        with self.watching:
            await self._run_health_check_loop()

    async def _run_health_check_loop(self) -> None:
        try:
            while True:
                began = trio.current_time()
                with trio.move_on_after(HOST_TIMEOUT_S):
                    self.record_health(await self._check_health())
                now = trio.current_time()
                received_at = max([self._received_at, *(one.received_at for one in self._busy)])
                self.is_silent = now >= began + HOST_TIMEOUT_S and received_at < began
                if self.is_silent:
                    self.record_health(f"no response for {HOST_TIMEOUT_S:g} s")
                for connection in self._busy:
                    # Requests that are still uploading get more time before they are aborted, because an upload may be
                    # what delays the origin host's health check.
                    timeout_s = (
                        STALL_TIMEOUT_S if not self.is_silent else HOST_TIMEOUT_S if connection.has_begun_body else 0
                    )
                    if connection.is_waiting_for_peer and now - connection.active_at >= timeout_s:
                        connection.close()
                while self._idle and (self.is_silent or self._idle[0].active_at < now - _IDLE_S):
                    self._idle.popleft().close()
                await trio.sleep_until(began + HEALTH_CHECK_INTERVAL_S)
        finally:
            for connection in (*self._idle, *self._busy):
                connection.close()

    async def _check_health(self) -> str:
        head = _encode_request_head("GET", b"/minio/health/cluster/read", {"host": self.host_and_port})
        try:
            reply = await (self.take_idle_connection() or await self.connect()).exchange("GET", head)
        except ConnectionBroken as error:
            return str(error)
        reply.close()
        return reply.fields.get("x-unhealthy", "the host is unavailable") if reply.status == 503 else ""


class Upstream:
    """Sends requests to the origin. `run` must be running. `refusal` is the reason why the origin last refused the
    edge.

    `open_paths` are the paths that the origin serves to anybody, without checking for an edge's credential.
    """

    def __init__(
        self,
        urls: tuple[str, ...],
        credential: str,
        tls: LinkTls,
        *,
        is_fixed: bool,
        open_paths: Container[bytes] = (),
    ) -> None:
        self.hosts = [OriginHost(url, tls) for url in urls]
        self._configured_urls, self._tls, self._is_fixed = urls, tls, is_fixed
        self._nursery: trio.Nursery | None = None
        self.refusal = ""
        self._credential = credential
        self._open_paths = open_paths
        self._round_robin_index = self._refused_at = 0

    async def run(self) -> None:
        """Monitor the health of the origin's hosts until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for host in self.hosts:
                self._nursery.start_soon(host.monitor_health)

    def update_hosts(self, names: list[str]) -> None:
        """Update the list of hosts from the names that the origin reports. The configured URLs are always kept.

        Does nothing if the token fixes the URLs, or if none of the names matches a host that the edge already uses.
        """
        model = next((host for host in self.hosts if host.name in names), None)
        if model is None or self._is_fixed or self._nursery is None:
            return
        for host in [host for host in self.hosts if host.name not in names and host.url not in self._configured_urls]:
            self.hosts.remove(host)
            host.watching.cancel()
        for name in set(names) - {host.name for host in self.hosts}:
            host = OriginHost(model.url_with_host(name), self._tls)
            host.failure = "the host has not been checked yet"
            self.hosts.append(host)
            self._nursery.start_soon(host.monitor_health)

    async def forward(self, request: Request, via: str) -> Reply:
        """Forward a client's request, and return the origin's reply, whatever its status. `via` is this edge's Via
        entry.

        Raises Unavailable (OriginUnreachable, EdgeRefused), OutcomeUnknown, and any error from reading the request's
        body.
        """
        headers = {name: value for name, value in request.headers.items() if not name.startswith(PREFIX)}
        for name in _HOP_BY_HOP_HEADERS.intersection(headers):
            if name not in _signed_headers(request):
                del headers[name]
        if "via" not in headers:
            headers["via"] = via
        elif "via" not in _signed_headers(request):
            headers["via"] += f", {via}"
        headers[CLIENT] = f"{request.client} {request.scheme} {request.tls_version}"
        if request.claimed:
            headers[CLAIMED] = " ".join(request.claimed)
        target = request.path + b"?" + request.query if request.query else request.path
        upload = None if request.length == 0 else request
        return await self._send(request.method, target, headers, upload=upload, is_read=request.method in _READ_METHODS)

    async def call(self, name: str, message: bytes, *, wait_s: float = STALL_TIMEOUT_S) -> bytes:
        """Call the idempotent method `name` of the origin's API for edges, and return its complete result.

        Raises the error that the origin returns, or Unavailable (OriginUnreachable, EdgeRefused).
        """
        with trio.move_on_after(wait_s):
            async with self.stream(name, message) as pieces:
                result = bytearray()
                async for piece in pieces:
                    result += piece
                    if len(result) > MESSAGE_BYTES_MAX:
                        raise ConnectionBroken(
                            f"the result of the edge call {name} has more than {MESSAGE_BYTES_MAX} bytes"
                        )
                return bytes(result)
        raise origin_unreachable_error(f"the origin did not answer the call {name} within {wait_s:g} s")

    @asynccontextmanager
    async def stream(self, name: str, message: bytes) -> AsyncIterator[AsyncGenerator[bytes]]:
        """Call the method `name` of the origin's API for edges, and yield an iterator over the pieces of its result.

        Raises the error that the origin returns, or Unavailable (OriginUnreachable, EdgeRefused).
        """
        headers = {CALL: name, "content-length": str(len(message))}
        with closing(await self._send("POST", CALL_PATH + name.encode(), headers, message, is_read=True)) as reply:
            if reply.status >= 300:
                raise _error_from_reply(reply)
            try:
                async with aclosing(reply.iter_body_pieces()) as pieces:
                    yield pieces
            except ConnectionBroken as error:
                raise origin_unreachable_error(str(error)) from error

    async def _send(
        self,
        method: str,
        target: bytes,
        headers: Mapping[str, str],
        body: bytes = b"",
        *,
        upload: Request | None = None,
        is_read: bool,
    ) -> Reply:
        self._round_robin_index += 1
        request_number = self._round_robin_index
        first = self._round_robin_index % len(self.hosts)
        hosts = sorted(self.hosts[first:] + self.hosts[:first], key=lambda host: bool(host.failure))
        busy: Reply | None = None
        for host in hosts:
            if host.is_silent:
                continue
            fields = {"host": host.host_and_port, **headers, CREDENTIAL: self._credential, FRAMES: "zstd"}
            if CALL in headers:
                fields |= host.call_headers
            message = _encode_request_head(method, target, fields) + body
            reply = await self._try_request_on_host(host, method, message, upload, is_read=is_read)
            if reply is None:
                continue
            if reply.status == 503 and is_read and upload is None and reply.body is not None:
                busy = reply
                continue
            is_open = target.partition(b"?")[0] in self._open_paths
            return reply if is_open and reply.status < 400 else self._check_origin_accepted_edge(reply, request_number)
        if busy is not None:
            return busy
        raise origin_unreachable_error("; ".join(f"{host.url}: {host.failure}" for host in hosts))

    async def _try_request_on_host(
        self, host: OriginHost, method: str, message: bytes, upload: Request | None, *, is_read: bool
    ) -> Reply | None:
        """Send a request to one host and return the reply. Returns None after a failure that is safe to retry on
        another host."""
        idle = host.take_idle_connection()
        while True:
            connection = None
            try:
                connection = idle or await host.connect()
                return await connection.exchange(method, message, upload)
            except _TokenRefused as error:
                raise self._record_refusal(_TOKEN_REFUSAL) from error
            except ConnectionBroken as error:
                if (
                    connection is not None
                    and not is_read
                    and (connection.has_sent_all or not _takes_effect_only_with_full_body(upload))
                ):
                    text = "the edge lost its connection to the origin before it received a response"
                    raise OutcomeUnknown("OriginUnreachable", text) from error
                if connection is not None and connection.has_begun_body:
                    raise origin_unreachable_error(f"{host.url}: {error}") from error
                if idle is None or host.is_silent:
                    host.record_health(str(error))
                    return None
                idle = None  # retry on a new connection: the host may have just closed the idle one

    def _check_origin_accepted_edge(self, reply: Reply, request_number: int) -> Reply:
        """Check that the origin treated the request as coming from an edge, and return the reply.

        Raises Unavailable (EdgeRefused) otherwise. If the edge protocol's response header `BODY` is missing, the
        request may have been authorized with the edge's address instead of the client's.
        """
        if BODY in reply.fields:
            # Ignore late replies to requests sent before the origin last refused this edge.
            if request_number > self._refused_at:
                self.refusal = ""
            return reply
        if reply.fields.get("x-error-code") == "InvalidEdgeToken":
            refusal = _TOKEN_REFUSAL
        elif reply.status < 400 or reply.status == 403:
            refusal = "the origin ignores the edge protocol; check its URL, and that no proxy removes headers"
        else:
            return reply
        reply.close()
        raise self._record_refusal(refusal)

    def _record_refusal(self, refusal: str) -> Unavailable:
        if refusal != self.refusal:
            _log.error("edge_refused", reason=refusal)
        self.refusal, self._refused_at = refusal, self._round_robin_index
        return Unavailable("EdgeRefused", refusal)


def origin_unreachable_error(reason: str) -> Unavailable:
    """Return the error for an unreachable origin. Clients do not see the reason, because it contains the origin's
    addresses."""
    return Unavailable("OriginUnreachable", "the edge cannot reach its origin", detail={"reason": reason})


def _signed_headers(request: Request) -> list[str]:
    found = _SIGNED_HEADERS_PATTERN.search(request.headers.get("authorization") or unquote(request.query))
    return found[1].split(";") if found else []


def _takes_effect_only_with_full_body(upload: Request | None) -> bool:
    """Return whether a write can only take effect once its entire body is sent. A delete or a copy may ignore its
    body."""
    return upload is not None and upload.method == "PUT" and not any("copy-source" in name for name in upload.headers)


def _encode_request_head(method: str, target: bytes, headers: Mapping[str, str]) -> bytes:
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    return b"%b %b HTTP/1.1\r\n%b\r\n" % (method.encode(), target, lines.encode())


def _error_from_reply(reply: Reply) -> TrilithError:
    if ERROR in reply.fields and reply.body:
        return error_from_wire(decode(reply.body, WireError))
    code = reply.fields.get("x-error-code", "InternalError")
    return (Corrupt if reply.status == 500 else Unavailable)(code, f"the origin responded with {reply.status} {code}")
