"""Connects an HTTP server to a handler: converts each exchange to a `Request` and a `Response`, and applies the port's
limits and logging.

Bodies are read from and written to the server piece by piece, so both directions have back-pressure. A request is
aborted if its body stalls or arrives too slowly; only the time spent waiting for the client counts. A request needs a
slot (`api.runtime.admission.request_slots`) before its body is read or its download begins.
"""

from collections.abc import Awaitable, Callable, Container, Iterator, Mapping
from contextlib import aclosing

import msgspec
import trio
from hypercorn.typing import ASGIReceiveCallable, ASGISendCallable, HTTPScope

from api.runtime.admission.request_slots import (
    SLOW_AFTER_S,
    UNTHROTTLED_BYTES,
    AdmissionTicket,
    RequestSlots,
    current_ticket,
)
from api.runtime.http.counters import RequestCounters
from api.runtime.http.messages import (
    NO_BODY,
    POLLED_OPERATIONS,
    BatchedOutcome,
    Handler,
    Request,
    RequestLogFields,
    Response,
    RewindableBody,
    parse_headers,
)
from api.runtime.server.connection_limits import ClientGone, ErrorResponse
from api.runtime.server.exchanges import AsgiExchange, Exchange
from api.runtime.server.failed_logins import FAILED_LOGIN_CODES, FailedLogins
from api.runtime.server.forwarded import Origin, TrustedProxies
from api.runtime.server.request_log import RequestLog
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.fairness import BACKGROUND_CALLER, current_caller
from cluster.limits import SLOW_UPLOAD_BYTES_PER_S, Limits
from cluster.log import get_logger
lazy from cluster.tracing.exporter import SpanExporter

RATE_WINDOW_S = 60.0
"""The time window over which the minimum transfer rate of a request body is measured."""

_BATCHED_BYTES_MAX = 8 * 1024
"""The largest response that may be held back until the other requests that were read in the same batch are handled. No
memory budget accounts for such responses, so they must be small."""

_STAGED_REQUESTS_MIN = 4
"""The number of other requests in progress from which a write runs in stages (`Request.is_staged`)."""

_NO_PROXIES = TrustedProxies(())

_log = get_logger("http")


class FinishedRequest(msgspec.Struct, frozen=True):
    """The summary of a finished request, which is passed to the observer of a port."""

    request_id: str
    client: str
    method: str
    path: bytes
    notes: RequestLogFields
    status: int
    code: str
    seconds: float
    received_bytes: int
    sent_bytes: int


class TimeLimitedRequestBody:
    """An async iterator over a request body that enforces timeouts and rate limits.

    Iteration raises Refused (RequestTimeout) if the client is too slow, Refused (IncompleteBody) if the connection
    closes early, and Unavailable (SlowDown) if the request exceeds a limit.
    """

    __slots__ = ("_began", "_counters", "_exchange", "_limits", "_received", "_ticket", "_waited", "total")

    def __init__(self, exchange: Exchange, limits: Limits, counters: RequestCounters, ticket: AdmissionTicket) -> None:
        self._ticket = ticket
        self._counters = counters
        self._exchange = exchange
        self._limits = limits
        self._began = self._waited = 0.0
        self._received = 0
        self.total = 0

    def __aiter__(self) -> TimeLimitedRequestBody:
        return self

    async def __anext__(self) -> bytes:
        exchange, ticket = self._exchange, self._ticket
        if not ticket.caller:
            await ticket.admit()
        while not exchange.body_read:
            began, idle_s = exchange.now(), self._limits.body_idle_s
            self._began = self._began or began
            ticket.places.receiving[ticket] = self._began + SLOW_AFTER_S + self.total / SLOW_UPLOAD_BYTES_PER_S
            try:
                data = await exchange.receive(began + idle_s)
            except trio.TooSlowError:
                raise _request_timeout_error(
                    f"the client sent no data of the request body for {idle_s:g} s", {"body_idle_s": idle_s}
                ) from None
            if exchange.body_read:
                del ticket.places.receiving[ticket]
            if data is None:
                raise Refused(
                    "IncompleteBody", f"the connection closed after only {self.total} bytes of the request body"
                )
            self._count_bytes_and_check_rate(len(data), exchange.now() - began)
            if ticket.limits or (self.total > UNTHROTTLED_BYTES and ticket.places.is_shared):
                # The bandwidth limit's delay for the last piece of the request body is deferred to the response, so
                # that it does not use up the request's deadline.
                await ticket.throttle(
                    len(data), self.total - len(data), may_refuse=True, may_wait=not exchange.body_read
                )
            if data:
                return data
        raise StopAsyncIteration

    def _count_bytes_and_check_rate(self, size: int, waited: float) -> None:
        self._counters.received_bytes += size
        self.total += size
        self._received += size
        self._waited += waited
        if self._waited >= RATE_WINDOW_S:
            least = self._limits.body_rate_bytes_per_s_min
            if self._received < least * self._waited:
                raise _request_timeout_error(
                    f"the request body arrived too slowly: less than {least} bytes per second for {RATE_WINDOW_S:g} s",
                    {"body_rate_bytes_per_s_min": least},
                )
            self._waited, self._received = 0.0, 0


class ObjectPort:
    """Serves the requests of one port with a handler, and applies admission, logging and metrics. It is also an ASGI
    application."""

    def __init__(
        self,
        handler: Handler,
        error_response: ErrorResponse,
        limits: Limits,
        ids: Iterator[str],
        *,
        deadline_s: float,
        places: RequestSlots | None = None,
        audit: Callable[[Request, int, str], object] = lambda _build_request, _status, _code: None,
        origin: Callable[[str, str, Mapping[str, str]], Origin] = _NO_PROXIES.resolve_client,
        admit: Callable[[Request], Awaitable[Request] | None] | None = None,
        polled: Container[bytes] = (),
        counters: RequestCounters | None = None,
        spans: SpanExporter | None = None,
        logins: FailedLogins | None = None,
    ) -> None:
        """Create a port that passes requests to `handler`.

        `audit` is called with each finished request, its status and its error code. `origin` determines the client from
        the connection's address, its scheme and the headers. `admit` may replace the request before it is handled and
        logged. `polled` lists additional paths that monitoring tools poll; successful requests for them are not logged.
        `counters` are the request counters of the process. `spans` receives a tracing span for every request.
        `logins` delays the responses to failed logins.
        """
        self._handler = handler
        self._error_response = error_response
        self._limits = limits
        self._ids = ids
        self._deadline_s = deadline_s
        self._audit = audit
        self._origin = origin
        self._admit = admit
        self._polled = polled
        self.request_slots = places or RequestSlots(limits)
        self._request_log = RequestLog()
        self._spans = spans
        self._logins = logins
        self.observer: Callable[[FinishedRequest], None] | None = None  # called for each request that is logged
        self._counters = counters or RequestCounters()

    @property
    def in_flight(self) -> int:
        """The number of admitted requests that are in progress."""
        return self.request_slots.slots.taken

    async def __call__(self, scope: HTTPScope, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        """Serve one request of an ASGI server."""
        await self.serve(AsgiExchange(scope, receive, send))

    async def serve(self, exchange: Exchange) -> None:  # noqa: PLR0912, PLR0915 - the hot path
        """Serve one request. Raises ClientGone if the client disconnects or the response must be aborted."""
        began = exchange.now()
        request_id = next(self._ids)
        ticket = AdmissionTicket(self.request_slots, began, exchange.claim_connection)
        reply, log_fields, client = (
            _ResponseWriter(exchange, request_id, self._counters, ticket),
            RequestLogFields(),
            exchange.peer,
        )
        request: Request | None = None
        waits_for_batch = False
        span = (
            None
            if self._spans is None
            else self._spans.begin_request_span(request_id, exchange.method, exchange.headers)
        )
        current_ticket.set(ticket)
        try:
            request = self._build_request(exchange, request_id, ticket, log_fields)
            if not self.request_slots.wait_s or not (
                "authorization" in request.headers or b"Signature=" in request.query
            ):
                await ticket.admit(request)
            if self._admit is not None and (replaced := self._admit(request)) is not None:
                request = await replaced
            response = await self._handler(request)
            if response.error_code in FAILED_LOGIN_CODES and self._logins is not None:
                await self._logins.delay_response(request.client)
            if not ticket.caller and (response.status >= 400 or request.method in ("GET", "HEAD", "OPTIONS")):
                await ticket.admit()  # the request has no slot yet, because its credentials were wrong or unchecked
            await reply.send(response)
            del response
            waits_for_batch = exchange.is_batched or request.is_staged
        except TrilithError as error:
            await self._send_error_response(reply, error)
        except ClientGone:
            reply.status = 499
            raise
        except Exception:  # noqa: BLE001 - a failing request must not stop the server; the traceback is logged
            _log.exception("handler_failed", request_id=request_id)
            await self._send_error_response(reply, _internal_error())
        finally:
            self.request_slots.receiving.pop(ticket, None)
            if ticket.has_place:
                self.request_slots.slow_uploads.discard(ticket)
                self.request_slots.slots.release(ticket.caller)
            if not ticket.responds:
                ticket.release_large_document_slot()
            current_ticket.set(None)
            current_caller.set(BACKGROUND_CALLER)
            status, code, seconds = reply.status, reply.code, exchange.now() - began
            if waits_for_batch:
                await trio.lowlevel.cancel_shielded_checkpoint()
            self._counters.record_request(
                log_fields.operation, status, code, reply.started_at and reply.started_at - began, seconds
            )
            if status != 200 or (exchange.path not in self._polled and log_fields.operation not in POLLED_OPERATIONS):
                client = client if request is None else request.client
                method, path, user = exchange.method, exchange.path, log_fields.user
                self._request_log.log_request(
                    request_id, method, path, status, reply.sent, seconds, code, client=client, user=user
                )
                if self.observer is not None:
                    read = request.body.total if request and isinstance(request.body, TimeLimitedRequestBody) else 0
                    self.observer(
                        FinishedRequest(
                            request_id, client, method, path, log_fields, status, code, seconds, read, reply.sent
                        )
                    )
            if span is not None and self._spans is not None:
                self._spans.end_request_span(span, request_id, log_fields.operation, status, code)
            if request is not None:
                self._audit(request, status, code)
            if log_fields.batched:
                self._record_batched_requests(log_fields.batched)

    def _record_batched_requests(self, outcomes: list[BatchedOutcome]) -> None:
        for request, status, code, seconds, sent in map(msgspec.structs.astuple, outcomes):
            name, client, method, path = request.request_id, request.client, request.method, request.path
            notes = request.notes
            self._counters.record_request(notes.operation, status, code, seconds, seconds)
            self._request_log.log_request(
                name, method, path, status, sent, seconds, code, client=client, user=notes.user
            )
            if self.observer is not None:
                self.observer(
                    FinishedRequest(name, client, method, path, notes, status, code, seconds, request.length, sent)
                )
            self._audit(request, status, code)

    async def _send_error_response(self, reply: _ResponseWriter, error: TrilithError) -> None:
        if reply.started:  # part of the body was sent: only closing the connection can signal the error
            _log.error("download_aborted", request_id=reply.request_id, code=error.code, reason=error.message)
            reply.status, reply.code = 599, error.code
            raise ClientGone(error.code) from error
        await reply.send(self._error_response(error, reply.request_id, reply.exchange.scope))

    def _build_request(
        self, exchange: Exchange, request_id: str, ticket: AdmissionTicket, log_fields: RequestLogFields
    ) -> Request:
        headers = parse_headers(exchange.headers)
        length = None if "transfer-encoding" in headers else int(headers.get("content-length", 0))
        client, scheme, claimed = self._origin(exchange.peer, exchange.scheme, headers)
        body = NO_BODY if length == 0 else TimeLimitedRequestBody(exchange, self._limits, self._counters, ticket)
        method, path, query = exchange.method, exchange.path, exchange.query
        ticket.client, deadline = client, ticket.began + self._deadline_s
        tls = exchange.tls_version if client == exchange.peer else ""
        return Request(
            method,
            path,
            query,
            headers,
            body,
            length,
            client,
            request_id,
            deadline,
            scheme,
            log_fields,
            tls,
            "",
            claimed,
            method not in ("GET", "HEAD") and self.request_slots.slots.taken >= _STAGED_REQUESTS_MIN,
        )


class _ResponseWriter(msgspec.Struct):
    """Sends the response to one request, and records what the request log needs."""

    exchange: Exchange
    request_id: str
    counters: RequestCounters
    ticket: AdmissionTicket
    started: bool = False
    started_at: float | None = None
    status: int = 0
    sent: int = 0
    code: str = ""

    async def send(self, response: Response) -> None:
        exchange, ticket = self.exchange, self.ticket
        ticket.release_large_document_slot()
        # Only a download may still be refused here: requests with other methods have already taken effect.
        is_download = exchange.method == "GET"
        if response.stream is None or exchange.method == "HEAD":
            if ticket.limits and response.status < 300 and exchange.method != "HEAD":
                await ticket.throttle(len(response.body), 0, may_refuse=is_download)
            slots = ticket.places.slots
            # Hold this response back until the other requests of its batch are handled, but only while half of the
            # request slots are free, so that batching never makes other requests wait for a slot.
            if exchange.is_batched and len(response.body) <= _BATCHED_BYTES_MAX and 2 * slots.taken <= slots.most():
                await trio.lowlevel.cancel_shielded_checkpoint()
            self._start_response(response)
            await exchange.send(response.body, more=False)
            self.sent = len(response.body)
            self.counters.sent_bytes += self.sent
            return
        async with response.stream() as pieces:
            if response.late_headers is not None and exchange.has_late_headers:
                self._start_response(response)
                await exchange.send_late_headers(())
                async with aclosing(response.late_headers()) as late_headers:
                    async for headers in late_headers:
                        await exchange.send_late_headers(headers)
            take_back = pieces.undo_progress if isinstance(pieces, RewindableBody) else None
            # The response headers are sent only after the first bytes of the body are verified.
            async for piece in pieces:
                size = len(piece)  # read the size first, because the buffer is released if the client stalls
                if ticket.limits or (self.sent + size > UNTHROTTLED_BYTES and ticket.places.is_shared):
                    await ticket.throttle(size, self.sent, may_refuse=is_download)
                if not self.started:
                    self._start_response(response)
                size -= await exchange.send(piece, more=True, take_back=take_back)
                self.sent += size
                self.counters.sent_bytes += size
            if not self.started:
                self._start_response(response)
            await exchange.send(b"", more=False)

    def _start_response(self, response: Response) -> None:
        self.status, self.code, self.started_at = response.status, response.error_code, self.exchange.now()
        length = response.length
        if length is None and response.stream is None and response.status not in (204, 304):
            length = len(response.body)
        headers = (*response.headers, ("x-request-id", response.request_id or self.request_id))
        self.exchange.start(response.status, headers, length)
        self.started = response.stream is not None


def _internal_error() -> Unavailable:
    return Unavailable("InternalError", "the request failed because of an internal error; see the log of the server")


def _request_timeout_error(message: str, limit: dict[str, int | float | str]) -> Refused:
    return Refused("RequestTimeout", message, limit=limit)
