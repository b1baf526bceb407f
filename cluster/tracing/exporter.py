"""Exports spans with OpenTelemetry's SDK. Imported only if a collector is configured (`cluster.tracing.spans`).

The id of a request's root span is the request id, which every process has. A request with a `traceparent` header joins
that trace (W3C Trace Context). For any other request, the trace id is the request id repeated twice.

A request that joins a trace is sampled if its caller has sampled it. A span counts as an error only for a 5xx response
or a failure inside the cluster, but `trilith.error_code` is also set for a 4xx response.
"""

import atexit
import random
import threading
import time
from collections.abc import Iterable, Mapping
from typing import Any

import requests
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio
from opentelemetry.trace import (
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    set_span_in_context,
)
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from requests.adapters import HTTPAdapter

from cluster.outside_proxy import proxy_url
from cluster.outside_tls import outbound_tls_context
from cluster.rpc.trace_context import SAMPLED

FLUSH_S = 1.0
"""How long an exiting process may wait to send its remaining spans to the collector."""

_PROPAGATOR = TraceContextTextMapPropagator()
_HEADERS = (b"traceparent", b"tracestate")


class _RequestIdGenerator(IdGenerator):
    """Derives trace and span ids from `request`, which holds the request id while a root span is created, or else 0."""

    request = 0

    def generate_span_id(self) -> int:
        return self.request or random.getrandbits(64) or 1

    def generate_trace_id(self) -> int:
        return trace_id_for_request(self.request)


class _OutboundTlsAdapter(HTTPAdapter):
    """An HTTP adapter that uses `outbound_tls_context`. The SDK adds the certificates from the `OTEL_*` variables."""

    def __init__(self) -> None:
        super().__init__()
        self._context = outbound_tls_context()

    def build_connection_pool_key_attributes(self, *arguments: Any, **named: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **named)
        return host, {**pool, "ssl_context": self._context}


class _ProxyAwareSession(requests.Session):
    """An HTTP session that prefers the proxy in `[outbound]` to the proxy in the environment variables."""

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        if (proxy := proxy_url(request.url or "")) is not None:
            options["proxies"] = {"all": proxy}
        return super().send(request, **options)


def _make_session() -> requests.Session:
    session = _ProxyAwareSession()
    session.mount("https://", _OutboundTlsAdapter())
    return session


def trace_id_for_request(request: int) -> int:
    """Return the trace id for a request id.

    The request id is repeated, because other systems expect 128 bits and samplers use the last 64.
    """
    return request << 64 | request


class SpanExporter:
    """Sends spans in a background thread. Spans are dropped while the thread's queue is full."""

    def __init__(self, names: Mapping[str, str], ratio: float | None, *, joins: bool) -> None:
        """Set up the exporter. `names` are resource attributes of this process, which the environment can override.

        `ratio` is the fraction of requests without a parent that are traced; None leaves the choice to
        OTEL_TRACES_SAMPLER. With `joins`, a request's `traceparent` header is honoured.
        """
        self._ids = _RequestIdGenerator()
        self._joins = joins
        provider = TracerProvider(
            sampler=None if ratio is None else ParentBasedTraceIdRatio(ratio),
            resource=Resource.create(dict(names)).merge(OTELResourceDetector().detect()),
            id_generator=self._ids,
            # Shutting the span provider down at exit would wait for a collector that does not respond.
            shutdown_on_exit=False,
        )
        self._processor = BatchSpanProcessor(OTLPSpanExporter(session=_make_session()))
        provider.add_span_processor(self._processor)
        atexit.register(self.flush)
        self._tracer = provider.get_tracer("trilith")

    def flush(self) -> None:
        """Send the queued spans, waiting at most `FLUSH_S`."""
        sending = threading.Thread(target=self._processor.force_flush, daemon=True)
        sending.start()
        sending.join(FLUSH_S)

    def begin_request_span(self, request_id: str, method: str, headers: Iterable[tuple[bytes, bytes]]) -> Span:
        """Start the span of an HTTP request, and decide whether the request is sampled. `end_request_span` must
        follow."""
        carried = {name.decode(): value.decode("latin-1") for name, value in headers if name in _HEADERS}
        parent = _PROPAGATOR.extract(carried if self._joins else {}, Context())
        self._ids.request = int(request_id, 16)
        try:
            span = self._tracer.start_span(method, parent, SpanKind.SERVER, {"http.request.method": method})
        finally:
            self._ids.request = 0
        if span.is_recording():
            SAMPLED[bytes.fromhex(request_id)] = span.get_span_context().trace_id.to_bytes(16)
        return span

    def end_request_span(self, span: Span, request_id: str, operation: str, status: int, code: str) -> None:
        """Finish and export the span of an HTTP request. `code` is the request's error code, or empty."""
        SAMPLED.pop(bytes.fromhex(request_id), None)
        if operation:
            span.update_name(operation)
        span.set_attributes({"http.response.status_code": status, "trilith.request_id": request_id})
        _end_span(span, code, failed=status >= 500)  # by OpenTelemetry's HTTP server conventions, a 4xx is not an error

    def export_child_span(
        self, name: str, trace: bytes, request_id: str, seconds: float, code: str, *, failed: bool
    ) -> None:
        """Export a child span for the last `seconds` of this process's work on a request. `trace` is the trace id."""
        root = SpanContext(int.from_bytes(trace), int(request_id or "0", 16), True, TraceFlags(TraceFlags.SAMPLED))
        parent = set_span_in_context(NonRecordingSpan(root), Context())
        span = self._tracer.start_span(name, parent, SpanKind.SERVER, start_time=time.time_ns() - int(seconds * 1e9))
        _end_span(span, code, failed=failed)


def _end_span(span: Span, code: str, *, failed: bool) -> None:
    if code:
        span.set_attribute("trilith.error_code", code)
    if failed:
        span.set_attribute("error.type", code or "_OTHER")
        span.set_status(Status(StatusCode.ERROR))
    span.end()
