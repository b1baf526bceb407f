"""OpenTelemetry traces, if the environment names a collector (OTEL_EXPORTER_OTLP_ENDPOINT).

Each process exports its own part of a request. An RPC frame carries the request's id, from which the ids of the trace
are derived, so every process samples the same requests. Without a collector, no tracing code runs for a request.
"""

import os
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from enum import IntEnum
from typing import TYPE_CHECKING

import trio

from cluster.errors import TrilithError
from cluster.log import get_logger
from cluster.rpc.server import Reply, Request, Service
from cluster.rpc.transfer import TransferStream

if TYPE_CHECKING:
    from cluster.tracing.exporter import SpanExporter

VARIABLES = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
RATIO_VARIABLE = "OTEL_TRACES_SAMPLER_ARG"

_log = get_logger("tracing")


def open_exporter(role: str, node: str) -> "SpanExporter | None":
    """Return the exporter of this process, or None if no collector is set.

    If tracing cannot work, this logs a warning and returns None. It is not an error, because the variables may be meant
    for other programs.
    """
    if not any(os.environ.get(name) for name in VARIABLES):
        return None
    text = os.environ.get(RATIO_VARIABLE) or "1"
    try:
        ratio = float(text)
    except ValueError:
        ratio = -1
    if not 0 <= ratio <= 1:
        _log.warning("not_traced", reason=f"{RATIO_VARIABLE}={text} is not a number from 0 to 1")
        return None
    try:
        from cluster.tracing.exporter import SpanExporter  # imported late: the SDK takes some MiB of memory
    except ImportError as error:
        _log.warning("not_traced", reason=f"{error}: install trilith[tracing], or unset {VARIABLES[0]}")
        return None
    return SpanExporter({"service.name": "trilith", "service.instance.id": node, "trilith.role": role}, ratio)


def traced(service: Service, spans: "SpanExporter | None") -> Service:
    """Wrap a service so that it exports a span for each call that is part of a traced request."""
    if spans is None:
        return service

    @contextmanager
    def span(name: str, request: Request) -> Iterator[None]:
        began, error = trio.current_time(), ""
        try:
            yield
        except BaseException as failure:
            error = failure.code if isinstance(failure, TrilithError) else type(failure).__name__
            raise
        finally:
            if request.trace_id:
                spans.part(name, request.trace_id, trio.current_time() - began, error)

    def handler(name: str, handle: Callable[[Request], Awaitable[bytes]]) -> Callable[[Request], Awaitable[bytes]]:
        async def run(request: Request) -> bytes:
            with span(name, request):
                return await handle(request)

        return run

    def transfer(
        name: str, handle: Callable[[Request, TransferStream], Awaitable[None]]
    ) -> Callable[[Request, TransferStream], Awaitable[None]]:
        async def run(request: Request, stream: TransferStream) -> None:
            with span(name, request):
                await handle(request, stream)

        return run

    def inline(name: str, handle: Callable[[Request, Reply], None]) -> Callable[[Request, Reply], None]:
        def run(request: Request, reply: Reply) -> None:
            if request.trace_id:
                began, trace_id = trio.current_time(), request.trace_id
                reply.on_given = lambda code: spans.part(name, trace_id, trio.current_time() - began, code)
            handle(request, reply)

        return run

    def wrapped[H](wrap: Callable[[str, H], H], handlers: Mapping[int, H]) -> dict[int, H]:
        return {method: wrap(_name(service, method), handle) for method, handle in handlers.items()}

    return replace(
        service,
        handlers=wrapped(handler, service.handlers),
        transfers=wrapped(transfer, service.transfers),
        inline=wrapped(inline, service.inline),
    )


def _name(service: Service, method: int) -> str:
    return f"{service.name} {method.name if isinstance(method, IntEnum) else method}"
