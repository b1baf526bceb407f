"""Turns the exchanges of a server into `Request` and `Response` values, with the limits and the logs of a port.

Bodies are pulled from and pushed to the server piece by piece, so both directions have back-pressure. A request body
that stalls or is too slow ends the request; only the time spent waiting for the client counts. Requests over the cap on
requests in flight are refused before anything is read.
"""

from collections.abc import Awaitable, Callable, Container, Iterator, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING

import trio
from hypercorn.typing import ASGIReceiveCallable, ASGISendCallable, HTTPScope

from api.http.counters import RequestCounters
from api.http.messages import NO_BODY, Handler, Notes, Request, Response, Returnable, parse_headers
from api.server.connection_limits import ClientGone, ErrorResponse
from api.server.exchanges import AsgiExchange, Exchange
from api.server.forwarded import TrustedProxies
from api.server.request_log import RequestLog
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import Limits
from cluster.log import get_logger

if TYPE_CHECKING:
    from cluster.tracing.exporter import SpanExporter

RATE_WINDOW_S = 60.0
"""The window in which the minimum rate of a body is measured."""


_NO_PROXIES = TrustedProxies(())

_log = get_logger("http")


class TimedBody:
    """A request's body as an async iterator. Raises Refused (RequestTimeout, IncompleteBody)."""

    __slots__ = ("_counters", "_exchange", "_limits", "_received", "_waited", "total")

    def __init__(self, exchange: Exchange, limits: Limits, counters: RequestCounters) -> None:
        self._counters = counters
        self._exchange = exchange
        self._limits = limits
        self._waited = 0.0
        self._received = 0
        self.total = 0

    def __aiter__(self) -> "TimedBody":
        return self

    async def __anext__(self) -> bytes:
        exchange = self._exchange
        while not exchange.body_read:
            if exchange.has_bytes():  # no wait, so no timer
                data, waited = await exchange.receive(), 0.0
            else:
                began = trio.current_time()
                with trio.move_on_at(began + self._limits.body_idle_s) as scope:
                    data = await exchange.receive()
                if scope.cancelled_caught:
                    raise _too_slow(
                        f"no byte of the body came for {self._limits.body_idle_s:g} s",
                        {"body_idle_s": self._limits.body_idle_s},
                    )
                waited = trio.current_time() - began
            if data is None:
                raise Refused("IncompleteBody", f"the connection ended after {self.total} bytes of the body")
            self._measure(len(data), waited)
            if data:
                return data
        raise StopAsyncIteration

    def _measure(self, size: int, waited: float) -> None:
        self._counters.received_bytes += size
        self.total += size
        self._received += size
        self._waited += waited
        if self._waited >= RATE_WINDOW_S:
            least = self._limits.body_rate_bytes_per_s_min
            if self._received < least * self._waited:
                raise _too_slow(
                    f"the body came with less than {least} bytes per second over {RATE_WINDOW_S:g} s",
                    {"body_rate_bytes_per_s_min": least},
                )
            self._waited, self._received = 0.0, 0


class ObjectPort:
    """Serves exchanges with a handler of requests. It is also an ASGI application."""

    def __init__(
        self,
        handler: Handler,
        error_response: ErrorResponse,
        limits: Limits,
        ids: Iterator[str],
        *,
        deadline_s: float,
        stalled: Callable[[], int] = lambda: 0,
        requests_max: Callable[[], int] | None = None,
        audit: Callable[[Request, int, str], object] = lambda _request, _status, _code: None,
        origin: Callable[[str, str, Mapping[str, str]], tuple[str, str]] = _NO_PROXIES.origin,
        admit: Callable[[Request], Awaitable[Request]] | None = None,
        polled: Container[bytes] = (),
        counters: RequestCounters | None = None,
        spans: "SpanExporter | None" = None,
    ) -> None:
        """`stalled` returns the number of requests whose clients do not read.

        Such requests cost nothing, and `requests_max` returns how many others may be in progress (default:
        `limits.requests_in_flight_max`). `audit` is called with each request that has ended, its status and its error
        code. `origin` takes the address and scheme of the connection and the headers, and returns the client's address
        and scheme. `admit` returns the request that is handled and logged. `polled` has the paths that monitors read
        constantly; their successes are not logged. `counters` are those of the process. `spans` gets a span for every
        request.
        """
        self._handler = handler
        self._error_response = error_response
        self._limits = limits
        self._ids = ids
        self._deadline_s = deadline_s
        self._stalled = stalled
        self._audit = audit
        self._origin = origin
        self._admit = admit
        self._polled = polled
        self.requests_max = requests_max or (lambda: limits.requests_in_flight_max)
        self._request_log = RequestLog()
        self._spans = spans
        self._counters = counters or RequestCounters()
        self.in_flight = 0

    async def __call__(self, scope: HTTPScope, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        """Serve one request of an ASGI server."""
        await self.serve(AsgiExchange(scope, receive, send))

    async def serve(self, exchange: Exchange) -> None:
        """Serve one request. Raises ClientGone."""
        began = trio.current_time()
        request_id = next(self._ids)
        reply, notes, client = _Reply(exchange, request_id, self._counters), Notes(), exchange.peer
        request: Request | None = None
        span = None if self._spans is None else self._spans.begin(request_id, exchange.method, exchange.headers)
        self.in_flight += 1
        try:
            most = self.requests_max()
            if self.in_flight > most and self.in_flight - self._stalled() > most:
                raise _too_many(most)
            request = self._request(exchange, request_id, began, notes)
            if self._admit is not None:
                request = await self._admit(request)
            await reply.send(await self._handler(request))
        except TrilithError as error:
            await self._failed(reply, error)
        except ClientGone:
            reply.status = 499
            raise
        except Exception:  # noqa: BLE001 - a failing request ends here, its traceback is in the log
            _log.exception("handler_failed", request_id=request_id)
            await self._failed(reply, _internal_error())
        finally:
            self.in_flight -= 1
            status, code, seconds = reply.status, reply.code, trio.current_time() - began
            self._counters.ended(notes.operation, status, code, reply.started_at and reply.started_at - began, seconds)
            if status != 200 or exchange.path not in self._polled:
                client = client if request is None else request.client
                method, path, user = exchange.method, exchange.path, notes.user
                self._request_log.request(
                    request_id, method, path, status, reply.sent, seconds, code, client=client, user=user
                )
            if span is not None and self._spans is not None:
                self._spans.end(span, request_id, notes.operation, status, code)
            if request is not None:
                self._audit(request, status, code)

    async def _failed(self, reply: "_Reply", error: TrilithError) -> None:
        if reply.started:  # part of the body was sent: only closing the connection can signal the error
            _log.error("download_aborted", request_id=reply.request_id, code=error.code, reason=error.message)
            reply.status, reply.code = 599, error.code
            raise ClientGone(error.code) from error
        await reply.send(self._error_response(error, reply.request_id, reply.exchange.scope))

    def _request(self, exchange: Exchange, request_id: str, began: float, notes: Notes) -> Request:
        headers = parse_headers(exchange.headers)
        length = None if "transfer-encoding" in headers else int(headers.get("content-length", 0))
        client, scheme = self._origin(exchange.peer, exchange.scheme, headers)
        body = NO_BODY if length == 0 else TimedBody(exchange, self._limits, self._counters)
        method, path, query, deadline = exchange.method, exchange.path, exchange.query, began + self._deadline_s
        tls = exchange.tls_version if client == exchange.peer else ""
        return Request(method, path, query, headers, body, length, client, request_id, deadline, scheme, notes, tls)


class _Reply:
    """Sends the response to one request, and records what the request log needs."""

    __slots__ = ("_counters", "code", "exchange", "request_id", "sent", "started", "started_at", "status")

    def __init__(self, exchange: Exchange, request_id: str, counters: RequestCounters) -> None:
        self._counters = counters
        self.exchange = exchange
        self.request_id = request_id
        self.started = False
        self.started_at: float | None = None
        self.status = self.sent = 0
        self.code = ""

    async def send(self, response: Response) -> None:
        exchange = self.exchange
        if response.stream is None or exchange.method == "HEAD":
            self._start(response)
            await exchange.send(response.body, more=False)
            self._count(len(response.body))
            return
        async with response.stream() as pieces:
            if response.late_headers is not None and exchange.has_late_headers:
                self._start(response)
                await exchange.send_late(())
                async with aclosing(response.late_headers()) as late_headers:
                    async for headers in late_headers:
                        await exchange.send_late(headers)
            take_back = pieces.take_back if isinstance(pieces, Returnable) else None
            async for piece in pieces:  # the head is sent only once the first bytes are verified
                if not self.started:
                    self._start(response)
                size = len(piece)  # a piece that is taken back is released
                self._count(size - await exchange.send(piece, more=True, take_back=take_back))
            if not self.started:
                self._start(response)
            await exchange.send(b"", more=False)

    def _start(self, response: Response) -> None:
        self.status, self.code, self.started_at = response.status, response.error_code, trio.current_time()
        length = response.length
        if length is None and response.stream is None and response.status not in (204, 304):
            length = len(response.body)
        headers = (*response.headers, ("x-request-id", response.request_id or self.request_id))
        self.exchange.start(response.status, headers, length)
        self.started = response.stream is not None

    def _count(self, size: int) -> None:
        self.sent += size
        self._counters.sent_bytes += size


def _internal_error() -> Unavailable:
    return Unavailable("InternalError", "the request failed because of an internal error; see the log of the server")


def _too_slow(message: str, limit: dict[str, int | float | str]) -> Refused:
    return Refused("RequestTimeout", message, limit=limit)


def _too_many(most: int) -> Unavailable:
    return Unavailable(
        "SlowDown",
        f"{most} requests are in progress; try again",
        limit={"requests_in_flight_max": most},
        retry_after_s=1,
    )
