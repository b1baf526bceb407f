"""Reads and rotates the logs of the roles, which the supervisor writes to files."""

import os
import shutil
from pathlib import Path

import msgspec

from cluster.errors import UNDECODABLE

_REASON_BYTES = 16 * 1024  # read from the end of a log to find its last line


def last_reason(log_file: Path) -> str:
    """The `reason` (else the event) in the last line of a role's log, or nothing."""
    return reason_in(_read_end(log_file))


def last_error(log_file: Path) -> str:
    """Like `last_reason`, but empty unless the last line of the log is an error."""
    text = _read_end(log_file)
    return reason_in(text) if last_entry(text).get("level") in ("error", "critical") else ""


def _read_end(log_file: Path) -> bytes:
    try:
        with log_file.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _REASON_BYTES))
            return log.read()
    except OSError:
        return b""


def reason_in(text: bytes) -> str:
    """The `reason` (else the event) in the last line of a log's text. A last line that is not JSON is returned as it
    is."""
    entry = last_entry(text)
    return str(entry.get("reason") or entry.get("event") or "")


def last_entry(text: bytes) -> dict[str, object]:
    """The fields in the last line of a log's text."""
    line = text.splitlines()[-1] if text else b""
    try:
        return msgspec.json.decode(line, type=dict[str, object])
    except UNDECODABLE:
        return {"event": line.decode("utf-8", "replace").strip()}


def set_aside(log_file: Path, bytes_max: int) -> None:
    """If a log exceeds `bytes_max`, copy it to `.log.1` and truncate it. The role keeps appending to the same file, so
    lines that are written between the copy and the truncation are lost."""
    if log_file.exists() and log_file.stat().st_size > bytes_max:
        shutil.copyfile(log_file, log_file.with_suffix(".log.1"))
        os.truncate(log_file, 0)
