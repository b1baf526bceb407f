"""Spans of a service's requests, and what the environment selects."""

import sys

import pytest

from cluster.errors import Corrupt
from cluster.tracing.spans import RATIO_VARIABLE, VARIABLES, open_exporter, traced
from tests.cluster.rpc.connection_pair import running
from tests.cluster.rpc.service import ECHO, FAIL, INLINE, RecordingService, soon

TRACE = "0123456789abcdef"


class Parts:
    """Keeps the spans."""

    def __init__(self) -> None:
        self.found: list[tuple[str, str, str]] = []

    def part(self, name: str, trace_id: str, seconds: float, error: str) -> None:
        assert 0 <= seconds < 60
        self.found.append((name, trace_id, error))


async def test_each_request_of_a_traced_one_has_a_span() -> None:
    parts, service = Parts(), RecordingService().service
    async with running(traced(service, parts)) as pair:  # type: ignore[arg-type]
        channel = await pair.channel()
        for method in (ECHO, INLINE):
            assert await channel.call(method, b"x", deadline=soon(), trace_id=TRACE) == b"x"
            assert await channel.call(method, b"x", deadline=soon()) == b"x"
        with pytest.raises(Corrupt) as failed:
            await channel.call(FAIL, b"", deadline=soon(), trace_id=TRACE)
    names = [f"{service.name} {method}" for method in (ECHO, INLINE, FAIL)]
    assert parts.found == [(names[0], TRACE, ""), (names[1], TRACE, ""), (names[2], TRACE, failed.value.code)]


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({}, None),
        ({VARIABLES[1]: "http://127.0.0.1:1", RATIO_VARIABLE: "25%"}, "25% is not a number"),
        ({VARIABLES[0]: "http://127.0.0.1:1"}, "install trilith[tracing]"),
    ],
)
def test_a_process_runs_without_traces(
    variables: dict[str, str], reason: str | None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in (*VARIABLES, RATIO_VARIABLE):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delitem(sys.modules, "cluster.tracing.exporter", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry.context", None)
    assert open_exporter("api", "api-1") is None
    captured = capsys.readouterr()
    assert (reason or "") in captured.err + captured.out
    service = RecordingService().service
    assert traced(service, None) is service
