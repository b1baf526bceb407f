"""The warnings of the roles on the supervisor's standard error."""

import json
import os

from cluster.local.stderr_echo import PERIOD_S, REPEATS_MAX, BackgroundWriter, WarningEcho


def line(level, event, **more):
    return json.dumps({**more, "event": event, "level": level}).encode() + b"\n"


def shown(warnings, output, now=0.0):
    return [text for _, text in warnings.select(output, now)]


def test_a_terminal_gets_plain_text(monkeypatch, capsys):
    monkeypatch.delenv("TRILITH_DETACHED", raising=False)
    monkeypatch.setattr(os, "isatty", lambda _: True)
    WarningEcho("a").show(line("warning", "slow", node="a", seconds=2, path="\x1b") + b"Traceback\n")
    assert capsys.readouterr().err == "warning: a: slow seconds=2 path='\\x1b'\na: Traceback\n"


def test_only_warnings_errors_and_tracebacks_are_shown():
    request, warning = line("info", "request", path='"level": "error"\nx'), line("warning", "disk_down")
    assert shown(WarningEcho("a"), request * 2) == []
    assert shown(WarningEcho("a"), request + warning + request) == [warning.decode().strip()]
    assert shown(WarningEcho("a"), request + b"Traceback\n") == ["a: Traceback"]


def test_a_repeated_event_is_limited_and_hides_no_other():
    warnings, flood = WarningEcho("a"), line("warning", "overloaded") * 1000
    *_, note, other = first = shown(warnings, flood + line("critical", "failed"))
    assert (len(first), "run/a.log" in note, "failed" in other) == (REPEATS_MAX + 2, True, True)
    assert shown(warnings, flood, PERIOD_S - 1) == []
    assert shown(warnings, flood, PERIOD_S) == first[:-1]


def test_a_pipe_that_nobody_reads_loses_lines_and_blocks_nothing():
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as reader, open(writing, "wb"), BackgroundWriter(writing) as writer:
        for _ in range(100):
            writer.write(b"x" * 100_000)
        received = b""
        while b"!" not in received:
            received += reader.read(1 << 20)
            writer.write(b"!")
        reader.close()
        writer.wait(60)
    assert len(received) < 3_000_000
