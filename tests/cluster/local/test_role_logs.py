"""The last line of a role's log, and the rotation of logs."""

from pathlib import Path

import pytest

from cluster.local.role_logs import last_logged_error, last_logged_reason, reason_in_last_log_line, rotate_log_if_large


@pytest.mark.parametrize(
    ("log", "reason"),
    [
        (b"", ""),
        (b'{"event":"ready"}\n{"event":"refused","reason":"no such disk"}\n', "no such disk"),
        (b'{"event":"failed"}\n', "failed"),
        (b"Traceback\nValueError: x\n", "ValueError: x"),
        (b"[1]\n", "[1]"),
        (b"[" * 5000, "[" * 5000),
        (b"\xff\n", "\ufffd"),
    ],
)
def test_reason_is_that_of_the_last_line(log: bytes, reason: str, tmp_path: Path) -> None:
    assert reason_in_last_log_line(log) == reason
    (tmp_path / "x.log").write_bytes(log)
    assert last_logged_reason(tmp_path / "x.log") == reason
    assert last_logged_reason(tmp_path / "none.log") == ""


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (b'{"level": "critical", "event": "disk_failed", "reason": "it is rotten"}', "it is rotten"),
        (b'{"level": "error", "event": "refused"}', "refused"),
        (b'{"level": "info", "event": "ready"}', ""),
        (b"no JSON", ""),
        (b"", ""),
    ],
)
def test_the_last_error_is_that_of_the_last_line(tmp_path: Path, line: bytes, error: str) -> None:
    (tmp_path / "x.log").write_bytes(line)
    assert last_logged_error(tmp_path / "x.log") == error


def test_log_that_is_too_large_is_rotated_while_it_is_written(tmp_path: Path) -> None:
    log = tmp_path / "api-1.log"
    with log.open("ab", buffering=0) as writer:
        writer.write(b"12345678")
        rotate_log_if_large(log, 8)
        assert log.read_bytes() == b"12345678"
        writer.write(b"9")
        rotate_log_if_large(log, 8)
        writer.write(b"new")
    assert log.read_bytes() == b"new"
    assert (tmp_path / "api-1.log.1").read_bytes() == b"123456789"
    rotate_log_if_large(tmp_path / "none.log", 8)
