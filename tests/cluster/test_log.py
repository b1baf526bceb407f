"""The log: one JSON object per line for any values, and no secrets."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import structlog

from cluster.log import configure, get_logger


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    before = structlog.get_config()
    yield
    structlog.configure(**before)
    structlog.contextvars.clear_contextvars()


def lines(capsys: pytest.CaptureFixture[str]) -> list[dict[str, object]]:
    captured = capsys.readouterr()
    assert captured.out == ""
    return [json.loads(line) for line in captured.err.splitlines()]


def test_a_line_has_role_node_part_time_and_event(capsys: pytest.CaptureFixture[str]) -> None:
    configure("chunkd", "node-1")
    get_logger("store").warning("copy_bad", chunk="ab12", size=7)
    (line,) = lines(capsys)
    time = datetime.fromisoformat(str(line.pop("time")))
    assert time.tzinfo == UTC
    assert line == {
        "role": "chunkd",
        "node": "node-1",
        "part": "store",
        "level": "warning",
        "event": "copy_bad",
        "chunk": "ab12",
        "size": 7,
    }


@pytest.mark.parametrize(
    "text", ['a\n{"event": "forged"}', "a\r\nb", "a\u2028b\u2029c\x85d", "\x1b[31mred", "\x00", "\udce4"]
)
def test_no_value_starts_a_new_line_or_sends_control_characters(capsys: pytest.CaptureFixture[str], text: str) -> None:
    configure("api", "api-1")
    get_logger("edge").info("request", key=text, **{text: 1})
    raw = capsys.readouterr().err
    assert raw.count("\n") == 1
    assert raw.isascii()
    assert raw.strip().isprintable()
    assert json.loads(raw)["key"] == text


def test_an_exception_is_one_line_with_its_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    configure("api", "api-1")
    try:
        raise KeyError("multi\nline")
    except KeyError as error:
        get_logger("x").error("failed", exc_info=error)
    (line,) = lines(capsys)
    assert "KeyError" in str(line["exception"])
    assert "test_log.py" in str(line["exception"])


def test_values_with_the_name_of_a_secret_are_hidden(capsys: pytest.CaptureFixture[str]) -> None:
    configure("api", "api-1")
    get_logger("x").info("login", secret_key="hunter2", Authorization="Bearer hunter2", access_key="AK")
    raw = capsys.readouterr().err
    assert "hunter2" not in raw
    assert json.loads(raw)["access_key"] == "AK"


@pytest.mark.parametrize("value", [b"\xff\x00", object(), {1, 2}, float("nan"), float("inf"), 2**80, {b"k": 1}, None])
def test_any_value_can_be_logged(capsys: pytest.CaptureFixture[str], value: object) -> None:
    configure("api", "api-1")
    get_logger("x").info("event", value=value)
    assert lines(capsys)[0]["event"] in ("event", "'event'")


def test_a_circular_reference_can_be_logged(capsys: pytest.CaptureFixture[str]) -> None:
    configure("api", "api-1")
    circle: list[object] = []
    circle.append(circle)
    get_logger("x").info("event", value=circle)
    assert len(lines(capsys)) == 1


def test_a_long_value_is_truncated(capsys: pytest.CaptureFixture[str]) -> None:
    configure("api", "api-1")
    get_logger("x").info("event", value="x" * 1_000_000)
    assert len(str(lines(capsys)[0]["value"])) < 17_000


def test_before_configure_the_log_leaves_standard_output_alone(capsys: pytest.CaptureFixture[str]) -> None:
    get_logger("x").info("early")
    captured = capsys.readouterr()
    assert captured.out == ""
    assert "early" in captured.err


@pytest.mark.slow
def test_a_full_disk_loses_lines_and_does_not_end_the_process() -> None:
    code = "from cluster.log import *; configure('api', 'api-1'); get_logger('x').info('lost'); print('goes on')"
    with Path("/dev/full").open("wb") as full:
        done = subprocess.run([sys.executable, "-P", "-c", code], check=False, stderr=full, stdout=subprocess.PIPE)
    assert (done.returncode, done.stdout) == (0, b"goes on\n")


def test_a_process_without_standard_error_runs_without_a_log() -> None:
    code = "from cluster.log import *; configure('api', 'api-1'); get_logger('x').info('lost'); print('goes on')"
    shell = f'exec "{sys.executable}" -P -c "$0" 2>&-'
    assert subprocess.run(["/bin/sh", "-c", shell, code], check=True, stdout=subprocess.PIPE).stdout == b"goes on\n"


@pytest.mark.slow
def test_a_slow_reader_of_the_log_does_not_block_the_process(tmp_path: Path) -> None:
    code = """
from cluster.log import configure, get_logger
configure("r", "n")
for number in range(2000):
    get_logger("p").info("event", number=number, text="x" * (10_000 if number % 3 else 10))
print("ended", flush=True)
input()
get_logger("p").info("last")
"""
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == b"ended\n"
        first = os.read(process.stderr.fileno(), 1 << 20)
        process.stdin.write(b"\n")
        process.stdin.close()
        *before, last = (first + process.stderr.read()).splitlines()
    if not before[-1].endswith(b"}"):  # it was partly lost
        del before[-1]
    assert [json.loads(line)["number"] for line in before] == list(range(len(before)))
    assert 5 < len(before) < 2000
    assert json.loads(last)["event"] == "last"
