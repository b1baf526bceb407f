"""Reads and rotates the log files of the nodes, which the supervisor writes."""

import os
import shutil
from pathlib import Path

import msgspec

from cluster.errors import UNDECODABLE

_REASON_BYTES = 16 * 1024  # number of bytes read from the end of a log to find its last line


def last_logged_reason(log_file: Path) -> str:
    """Return the `reason` field, or else the event, of the last line of a node's log. Empty if there is none."""
    return reason_in_last_log_line(_read_log_tail(log_file))


def last_logged_error(log_file: Path) -> str:
    """Return the reason in the last line of a node's log if that line is an error, or else the empty string."""
    text = _read_log_tail(log_file)
    return reason_in_last_log_line(text) if parse_last_log_line(text).get("level") in ("error", "critical") else ""


def _read_log_tail(log_file: Path) -> bytes:
    try:
        with log_file.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _REASON_BYTES))
            return log.read()
    except OSError:
        return b""


def reason_in_last_log_line(text: bytes) -> str:
    """Return the `reason` field, or else the event, of the last line of log text. A non-JSON line is returned as is."""
    entry = parse_last_log_line(text)
    return str(entry.get("reason") or entry.get("event") or "")


def parse_last_log_line(text: bytes) -> dict[str, object]:
    """Parse the last line of log text into its fields."""
    line = text.splitlines()[-1] if text else b""
    try:
        return msgspec.json.decode(line, type=dict[str, object])
    except UNDECODABLE:
        return {"event": line.decode("utf-8", "replace").strip()}


def rotate_log_if_large(log_file: Path, bytes_max: int) -> None:
    """Rotate a log that exceeds `bytes_max`, by copying it to `.log.1` and truncating it.

    The node keeps appending to the same file, so lines that are written between the copy and the truncation are lost.
    """
    if log_file.exists() and log_file.stat().st_size > bytes_max:
        shutil.copyfile(log_file, log_file.with_suffix(".log.1"))
        os.truncate(log_file, 0)
