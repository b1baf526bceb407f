"""ASGI adapter: turns ASGI messages into `Request` and `Response` values, for all calls on objects and buckets.

Bodies are pulled from and pushed to the server piece by piece, so both directions have back-pressure. A request body
that stalls or is too slow ends the request; only the time spent waiting for the client counts. Requests over the cap on
requests in flight are refused before anything is read.
"""

from collections.abc import Awaitable, Callable, Container, Iterator, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

import trio
from hypercorn.typing import ASGIReceiveCallable, ASGIReceiveEvent, ASGISendCallable, HTTPScope

from api.http.counters import RequestCounters
from api.http.messages import (
    NO_BODY,
    Handler,
    Notes,
    Request,
    RequestBody,
    Response,
    Returnable,
    encode_headers,
    parse_headers,
)
from api.server.connection_limits import HAS_BODY_BYTES, LATE_HEADERS, TAKE_BACK, TLS_VERSION, ClientGone, ErrorResponse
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


class AsgiBody:
    """A request's body as an async iterator. Raises Refused (RequestTimeout, IncompleteBody)."""

    __slots__ = ("_counters", "_has_data", "_limits", "_more", "_receive", "_received", "_waited", "total")

    def __init__(
        self,
        receive: ASGIReceiveCallable,
        limits: Limits,
        *,
        has_data: Callable[[], bool] | None = None,
        counters: RequestCounters,
    ) -> None:
        self._counters = counters
        self._has_data = has_data
        self._receive = receive
        self._limits = limits
        self._more = True
        self._waited = 0.0
        self._received = 0
        self.total = 0

    def __aiter__(self) -> "AsgiBody":
        return self

    async def __anext__(self) -> bytes:
        while self._more:
            if self._has_data is not None and self._has_data():  # no wait, so no timer
                data = self._data_of(await self._receive())
                self._received += len(data)
                self.total += len(data)
                if data:
                    return data
                continue
            began = trio.current_time()
            with trio.move_on_after(self._limits.body_idle_s) as scope:
                message = await self._receive()
            if scope.cancelled_caught:
                raise _too_slow(
                    f"no byte of the body came for {self._limits.body_idle_s:g} s",
                    {"body_idle_s": self._limits.body_idle_s},
                )
            data = self._data_of(message)
            self._measure(len(data), trio.current_time() - began)
            if data:
                return data
        raise StopAsyncIteration

    def _data_of(self, message: ASGIReceiveEvent) -> bytes:
        if message["type"] != "http.request":
            self._more = False
            raise Refused("IncompleteBody", f"the connection ended after {self.total} bytes of the body")
        self._more = message["more_body"]
        self._counters.received_bytes += len(message["body"])
        return message["body"]

    def _measure(self, size: int, waited: float) -> None:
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
    """An ASGI application around a handler of requests."""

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
        """One request."""
        began = trio.current_time()
        request_id = next(self._ids)
        exchange = _Exchange(scope, send, request_id, self._counters)
        request: Request | None = None
        span = None if self._spans is None else self._spans.begin(request_id, scope["method"], scope["headers"])
        self.in_flight += 1
        try:
            if self.in_flight - self._stalled() > (most := self.requests_max()):
                raise _too_many(most)
            request = self._request(scope, receive, request_id, began)
            if self._admit is not None:
                request = await self._admit(request)
            await exchange.respond(await self._handler(request))
        except TrilithError as error:
            await self._failed(exchange, error)
        except ClientGone:
            exchange.status = 499
            raise
        except Exception:  # noqa: BLE001 - a failing request ends here, its traceback is in the log
            _log.exception("handler_failed", request_id=request_id)
            await self._failed(exchange, _internal_error())
        finally:
            self.in_flight -= 1
            peer, seconds = scope["client"], trio.current_time() - began
            self._counters.ended(
                "" if request is None else request.notes.operation,
                exchange.status,
                exchange.code,
                exchange.started_at and exchange.started_at - began,
                seconds,
            )
            if exchange.status != 200 or scope["raw_path"] not in self._polled:
                self._request_log.request(
                    request_id,
                    scope["method"],
                    scope["raw_path"],
                    exchange.status,
                    exchange.sent,
                    seconds,
                    exchange.code,
                    client=request.client if request is not None else peer[0] if peer else "",
                    user="" if request is None else request.notes.user,
                )
            if self._spans is not None and span is not None:
                operation = "" if request is None else request.notes.operation
                self._spans.end(span, request_id, operation, exchange.status, exchange.code)
            if request is not None:
                self._audit(request, exchange.status, exchange.code)

    async def _failed(self, exchange: "_Exchange", error: TrilithError) -> None:
        if exchange.started:  # part of the body was sent: only closing the connection can signal the error
            _log.error("download_aborted", request_id=exchange.request_id, code=error.code, reason=error.message)
            exchange.status, exchange.code = 599, error.code
            raise ClientGone(error.code) from error
        await exchange.respond(self._error_response(error, exchange.request_id, exchange.scope))

    def _request(self, scope: HTTPScope, receive: ASGIReceiveCallable, request_id: str, began: float) -> Request:
        headers = parse_headers(scope["headers"])
        length: int | None = int(headers.get("content-length", "0"))
        if "transfer-encoding" in headers:
            length = None
        peer = scope["client"]
        client, scheme = self._origin(peer[0] if peer else "", scope["scheme"], headers)
        extensions: dict[str, Any] = scope["extensions"]
        body: RequestBody = NO_BODY
        if length != 0:
            body = AsgiBody(receive, self._limits, has_data=extensions.get(HAS_BODY_BYTES), counters=self._counters)
        method, path, query = scope["method"], scope["raw_path"], scope["query_string"]
        deadline = began + self._deadline_s
        tls = extensions.get(TLS_VERSION, "") if peer and client == peer[0] else ""
        return Request(method, path, query, headers, body, length, client, request_id, deadline, scheme, Notes(), tls)


class _Exchange:
    """Sends the response to one request, and records what the request log needs."""

    __slots__ = ("_counters", "_send", "code", "request_id", "scope", "sent", "started", "started_at", "status")

    def __init__(self, scope: HTTPScope, send: ASGISendCallable, request_id: str, counters: RequestCounters) -> None:
        self._counters = counters
        self.scope = scope
        self._send: Callable[[Any], Awaitable[None]] = send  # our extensions add keys and types
        self.request_id = request_id
        self.started = False
        self.started_at: float | None = None
        self.status = 0
        self.sent = 0
        self.code = ""

    async def respond(self, response: Response) -> None:
        if response.stream is None or self.scope["method"] == "HEAD":
            await self._start(response)
            await self._send({"type": "http.response.body", "body": response.body, "more_body": False})
            self._count(len(response.body))
            return
        async with response.stream() as pieces:
            if response.late_headers is not None and LATE_HEADERS in self.scope["extensions"]:
                await self._start(response, late=True)
                async with aclosing(response.late_headers()) as late_headers:
                    async for headers in late_headers:
                        await self._send({"type": LATE_HEADERS, "headers": encode_headers(headers)})
            returnable = pieces if isinstance(pieces, Returnable) else None
            async for piece in pieces:  # the head is sent only once the first bytes are verified
                if not self.started:
                    await self._start(response)
                await self._body(piece, more=True, returnable=returnable)
            if not self.started:
                await self._start(response)
            await self._body(b"", more=False)

    def _start(self, response: Response, *, late: bool = False) -> Awaitable[None]:
        self.status = response.status
        self.started_at = trio.current_time()
        self.code = response.error_code
        headers = encode_headers(response.headers)
        headers.append((b"x-request-id", (response.request_id or self.request_id).encode()))
        if response.length is not None:
            headers.append((b"content-length", b"%d" % response.length))
        elif response.stream is None and response.status not in (204, 304):
            headers.append((b"content-length", b"%d" % len(response.body)))
        self.started = response.stream is not None
        start = {"type": "http.response.start", "status": response.status, "headers": headers}
        return self._send({**start, LATE_HEADERS: True} if late else start)

    async def _body(self, data: Any, *, more: bool, returnable: Returnable | None = None) -> None:
        message = {"type": "http.response.body", "body": data, "more_body": more}
        size = len(data)

        def take_back(unsent: int) -> int:
            nonlocal size
            size -= unsent
            assert returnable is not None
            return returnable.take_back(unsent)

        if returnable is not None:
            message[TAKE_BACK] = take_back
        await self._send(message)
        self._count(size)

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
