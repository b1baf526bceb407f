"""OpenTelemetry tracing, which is enabled if the environment specifies a collector (OTEL_EXPORTER_OTLP_ENDPOINT).

The API process decides whether a request is sampled, and each process exports its own part of a sampled request.
Without a collector, no tracing code runs for a request. OpenTelemetry's SDK reads the other variables itself.
"""

import os
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from enum import IntEnum
from functools import partial

import trio

from cluster.errors import Refused, TrilithError
from cluster.log import get_logger
from cluster.rpc.server import Reply, Request, Service
from cluster.rpc.transfer import TransferStream
lazy from cluster.tracing.exporter import SpanExporter

VARIABLES = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
RATIO_VARIABLE = "OTEL_TRACES_SAMPLER_ARG"

_PROTOCOL = "http/protobuf"

_log = get_logger("tracing")


def open_exporter(role: str, node: str) -> SpanExporter | None:
    """Return the exporter of this process, or None if no collector is set or traces are switched off.

    If tracing cannot work, this logs a warning and returns None. It is not an error, because the variables may be meant
    for other programs.
    """
    switched_off = _environment_variable_values("OTEL_SDK_DISABLED") == ["true"] or _environment_variable_values(
        "OTEL_TRACES_EXPORTER"
    ) == ["none"]
    if switched_off or not any(os.environ.get(name) for name in VARIABLES):
        return None
    names = {"service.name": "trilith", "service.instance.id": node, "trilith.node": node, "trilith.role": role}
    try:
        _require_otlp_over_http()
        ratio = None if _environment_variable_values("OTEL_TRACES_SAMPLER") else _sampling_ratio()
        return SpanExporter(
            names, ratio, joins="tracecontext" in _environment_variable_values("OTEL_PROPAGATORS", "tracecontext")
        )
    except ImportError as error:
        _log.warning("not_traced", reason=f"{error}: install trilith[tracing], or unset {VARIABLES[0]}")
    except ValueError as error:  # the SDK also raises this for a variable with an invalid value
        _log.warning("not_traced", reason=str(error))
    return None


def _environment_variable_values(variable: str, default: str = "") -> list[str]:
    """Return the list of values in an environment variable, in lower case. An empty variable counts as unset."""
    return (os.environ.get(variable) or default).lower().replace(",", " ").split()


def _require_otlp_over_http() -> None:
    if "otlp" not in _environment_variable_values("OTEL_TRACES_EXPORTER", "otlp"):
        raise ValueError("OTEL_TRACES_EXPORTER does not include otlp, which is the only supported exporter")
    protocol = _environment_variable_values("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or _environment_variable_values(
        "OTEL_EXPORTER_OTLP_PROTOCOL", _PROTOCOL
    )
    if protocol != [_PROTOCOL]:
        raise ValueError(f"the OTLP protocol is {','.join(protocol)}; only {_PROTOCOL} is supported")


def _sampling_ratio() -> float:
    text = os.environ.get(RATIO_VARIABLE) or "1"
    with suppress(ValueError):
        if 0 <= float(text) <= 1:
            return float(text)
    raise ValueError(f"{RATIO_VARIABLE}={text} is not a number from 0 to 1")


def wrap_service_with_tracing(service: Service, spans: SpanExporter | None) -> Service:
    """Wrap a service so that it exports a span for each call that is part of a traced request."""
    if spans is None:
        return service

    def export(name: str, request: Request, began: float, error: BaseException | None) -> None:
        code = "" if error is None else error.code if isinstance(error, TrilithError) else type(error).__name__
        failed = error is not None and not isinstance(error, Refused)  # a refusal is a correct response, like a 4xx
        spans.export_child_span(
            name, request.context, request.trace_id, trio.current_time() - began, code, failed=failed
        )

    @contextmanager
    def span(name: str, request: Request) -> Iterator[None]:
        began, error = trio.current_time(), None
        try:
            yield
        except BaseException as failure:
            error = failure
            raise
        finally:
            if request.context:
                export(name, request, began, error)

    def wrap_handler(name: str, handle: Callable[[Request], Awaitable[bytes]]) -> Callable[[Request], Awaitable[bytes]]:
        async def run(request: Request) -> bytes:
            with span(name, request):
                return await handle(request)

        return run

    def wrap_transfer(
        name: str, handle: Callable[[Request, TransferStream], Awaitable[None]]
    ) -> Callable[[Request, TransferStream], Awaitable[None]]:
        async def run(request: Request, stream: TransferStream) -> None:
            with span(name, request):
                await handle(request, stream)

        return run

    def wrap_inline(name: str, handle: Callable[[Request, Reply], None]) -> Callable[[Request, Reply], None]:
        def run(request: Request, reply: Reply) -> None:
            if request.context:
                reply.on_given = partial(export, name, request, trio.current_time())
            handle(request, reply)

        return run

    def wrap_all[H](wrap: Callable[[str, H], H], handlers: Mapping[int, H]) -> dict[int, H]:
        return {method: wrap(_span_name(service, method), handle) for method, handle in handlers.items()}

    return replace(
        service,
        handlers=wrap_all(wrap_handler, service.handlers),
        transfers=wrap_all(wrap_transfer, service.transfers),
        inline=wrap_all(wrap_inline, service.inline),
    )


def _span_name(service: Service, method: int) -> str:
    return f"{service.name} {method.name if isinstance(method, IntEnum) else method}"
