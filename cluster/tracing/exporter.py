"""Exports spans by OpenTelemetry's SDK; imported only if there is a collector (`cluster.tracing.spans`).

A span is created only after its work has ended, so no context is passed through the program. The trace id is the
request id repeated twice, and the root span's id is the request id. So every process can compute both ids.
"""

import atexit
import random
import threading
import time
from collections.abc import Mapping
from typing import Any

import requests
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased
from opentelemetry.trace import (
    NonRecordingSpan,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    set_span_in_context,
)

from cluster.outside_tls import outside_context

FLUSH_S = 1.0
"""How long the end of a process may wait for the collector (chosen)."""


class _Ids(IdGenerator):
    """Derives ids from `request`, which is the request id while a root span is created, and 0 otherwise."""

    request = 0

    def generate_span_id(self) -> int:
        return self.request or random.getrandbits(64) or 1

    def generate_trace_id(self) -> int:
        return trace_of(self.request)


class _OutsideTls(requests.adapters.HTTPAdapter):
    """Connects with `outside_context`. The SDK adds the certificates that the `OTEL_*` variables name."""

    def __init__(self) -> None:
        super().__init__()
        self._context = outside_context()

    def build_connection_pool_key_attributes(self, *arguments: Any, **named: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **named)
        return host, {**pool, "ssl_context": self._context}


def _session() -> requests.Session:
    session = requests.Session()
    session.mount("https://", _OutsideTls())
    return session


def trace_of(request: int) -> int:
    """The id of a request's trace. The request id is repeated, because other systems expect 128 bits and samplers use
    the last 64."""
    return request << 64 | request


class SpanExporter:
    """Sends spans in a background thread. Spans are dropped while the thread's queue is full."""

    def __init__(self, names: Mapping[str, str], ratio: float) -> None:
        """`names` describe this process; `ratio` is the share of requests that are traced."""
        self._ids = _Ids()
        provider = TracerProvider(
            sampler=TraceIdRatioBased(ratio),
            resource=Resource.create(dict(names)),
            id_generator=self._ids,
            shutdown_on_exit=False,  # the shutdown would wait for a collector that does not respond
        )
        self._processor = BatchSpanProcessor(OTLPSpanExporter(session=_session()))
        provider.add_span_processor(self._processor)
        atexit.register(self.flush)
        self._tracer = provider.get_tracer("trilith")

    def flush(self) -> None:
        """Send what is left, for up to `FLUSH_S`."""
        sending = threading.Thread(target=self._processor.force_flush, daemon=True)
        sending.start()
        sending.join(FLUSH_S)

    def root(self, name: str, trace_id: str, seconds: float, method: str, status: int, error: str) -> None:
        """Export a whole HTTP request that ends now. `error` is its code, or empty."""
        facts: dict[str, str | int] = {"http.request.method": method, "http.response.status_code": status}
        self._ids.request = int(trace_id, 16)
        try:
            self._export(name, Context(), seconds, facts, error)
        finally:
            self._ids.request = 0

    def part(self, name: str, trace_id: str, seconds: float, error: str) -> None:
        """Export what this process did for a request until now. `error` is its code, or empty."""
        request = int(trace_id, 16)
        root = SpanContext(trace_of(request), request, is_remote=True, trace_flags=TraceFlags(TraceFlags.SAMPLED))
        self._export(name, set_span_in_context(NonRecordingSpan(root)), seconds, {}, error)

    def _export(self, name: str, parent: Context, seconds: float, facts: dict[str, str | int], error: str) -> None:
        ended = time.time_ns()
        began = ended - int(seconds * 1e9)
        span = self._tracer.start_span(name, parent, SpanKind.SERVER, facts, start_time=began)
        if error:
            span.set_attribute("error.type", error)
            span.set_status(Status(StatusCode.ERROR))
        span.end(ended)
