"""Spans of a service's requests, and what the environment selects."""

import os
import runpy
import sys

import pytest

from cluster.errors import Corrupt
from cluster.rpc.trace_context import SAMPLED
from cluster.tracing.spans import RATIO_VARIABLE, VARIABLES, open_exporter, wrap_service_with_tracing
from tests.cluster.rpc.connection_pair import running
from tests.cluster.rpc.service import ECHO, FAIL, INLINE, RecordingService, soon
from tests.cluster.tracing.collector import attributes, collecting

REQUEST, OTHER = "0123456789abcdef", "1123456789abcdef"
TRACE, PARENT = "5c" * 16, "7e" * 8


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch):
    """A collector, which is all that the environment names."""
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    with collecting() as found:
        monkeypatch.setenv(VARIABLES[0], found.url)
        yield found


def export(collector, status: int = 200, code: str = "", traceparent: str = "") -> list:
    """The spans of one request."""
    exporter = open_exporter("api", "api-1")
    span = exporter.begin_request_span(REQUEST, "GET", [(b"traceparent", traceparent.encode())])
    exporter.end_request_span(span, REQUEST, "GetObject", status, code)
    exporter._processor.shutdown()  # unlike `flush`, it waits on a busy machine too
    assert not SAMPLED
    return [span for _, span in collector.spans]


async def test_each_call_of_a_sampled_request_has_a_span_in_its_trace(collector) -> None:
    exporter, service = open_exporter("chunkd", "chunk-1"), RecordingService().service
    root = exporter.begin_request_span(REQUEST, "GET", [(b"traceparent", f"00-{TRACE}-{PARENT}-01".encode())])
    async with running(wrap_service_with_tracing(service, exporter)) as pair:
        channel = await pair.channel()
        for method in (ECHO, INLINE):
            for trace_id in (REQUEST, OTHER, ""):
                assert await channel.call(method, b"x", deadline=soon(), trace_id=trace_id) == b"x"
        with pytest.raises(Corrupt) as failed:
            await channel.call(FAIL, b"", deadline=soon(), trace_id=REQUEST)
    exporter.end_request_span(root, REQUEST, "", 200, "")
    exporter._processor.shutdown()
    *parts, _ = [span for _, span in collector.spans]
    assert [span.name for span in parts] == [f"{service.name} {method}" for method in (ECHO, INLINE, FAIL)]
    assert {(span.trace_id.hex(), span.parent_span_id.hex()) for span in parts} == {(TRACE, REQUEST)}
    assert [attributes(span).get("error.type") for span in parts] == [None, None, failed.value.code]


@pytest.mark.parametrize(
    ("variables", "traceparent", "found"),
    [
        ({}, "", [(REQUEST * 2, "")]),
        ({}, "nonsense", [(REQUEST * 2, "")]),
        ({}, f"00-{TRACE}-{PARENT}-00", []),
        ({RATIO_VARIABLE: "0"}, "", []),
        ({RATIO_VARIABLE: "0"}, f"00-{TRACE}-{PARENT}-01", [(TRACE, PARENT)]),
        ({RATIO_VARIABLE: "0", "OTEL_TRACES_SAMPLER": "traceidratio"}, f"00-{TRACE}-{PARENT}-01", []),
        ({"OTEL_TRACES_SAMPLER": "always_off"}, "", []),
        ({"OTEL_PROPAGATORS": "none"}, f"00-{TRACE}-{PARENT}-01", [(REQUEST * 2, "")]),
    ],
)
@pytest.mark.exhaustive
def test_the_parent_and_the_sampler_decide_on_the_trace(collector, monkeypatch, variables, traceparent, found) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    spans = export(collector, traceparent=traceparent)
    assert [(span.trace_id.hex(), span.parent_span_id.hex()) for span in spans] == found


@pytest.mark.parametrize(("status", "code", "error"), [(404, "NoSuchKey", None), (503, "SlowDown", "SlowDown")])
def test_only_a_5xx_is_an_error(collector, status: int, code: str, error: str | None) -> None:
    [span] = export(collector, status, code)
    assert (attributes(span)["trilith.error_code"], attributes(span).get("error.type")) == (code, error)
    assert bool(span.status.code) is bool(error)


def test_the_environment_names_the_service(collector, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SERVICE_NAME", "storage")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "site=north")
    export(collector)
    assert collector.resource.items() >= {"service.name": "storage", "site": "north", "trilith.node": "api-1"}.items()


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({VARIABLES[0]: ""}, None),
        ({"OTEL_SDK_DISABLED": "True"}, None),
        ({"OTEL_TRACES_EXPORTER": "none"}, None),
        ({"OTEL_TRACES_EXPORTER": "zipkin"}, "the only supported exporter"),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, "only http/protobuf"),
        ({RATIO_VARIABLE: "25%"}, "25% is not a number"),
        ({}, "install trilith[tracing]"),
    ],
)
@pytest.mark.usefixtures("collector")
def test_a_process_runs_without_traces(
    variables: dict[str, str], reason: str | None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delitem(sys.modules, "cluster.tracing.exporter", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry.context", None)
    fresh = runpy.run_path(open_exporter.__code__.co_filename)  # its lazy import of the exporter has not run yet
    assert fresh["open_exporter"]("api", "api-1") is None
    captured = capsys.readouterr()
    assert reason in captured.err + captured.out if reason else "not_traced" not in captured.err + captured.out
    service = RecordingService().service
    assert wrap_service_with_tracing(service, None) is service
