"""Logging: one JSON object per line on standard error, with timestamps in UTC.

JSON escapes control characters, so no value can forge a log line. Callers never log secrets; as a second defence,
values whose names suggest a secret are redacted. Logging never fails: on a full disk, lines are lost.

Each line has the fields `time`, `level`, `part`, `event`, `role` and `node`.
"""

import io
import json
import logging
import os
import select
import stat
import sys
import traceback
from collections.abc import MutableMapping
from typing import Any, TextIO, cast

from cluster.imports import import_libraries

logging.logAsyncioTasks = False  # type: ignore[attr-defined] # otherwise structlog's first record imports asyncio
# structlog would import two large packages that Trilith does not need: rich for colours, and asyncio.
import_libraries("structlog._config", "structlog.exceptions")

import structlog  # noqa: E402
from structlog.typing import FilteringBoundLogger  # noqa: E402

# Python imports part of its traceback formatter on first use, which would fail without a free file descriptor.
traceback.format_exception(Exception())

_SECRET_NAMES = ("secret", "password", "passwd", "token", "authorization", "private_key", "credential", "cookie")
_TEXT_MAX = 16 * 1024
"""The maximum length of one logged value. Longer values are truncated, so that a peer cannot fill the disk."""


def configure(role: str, node: str) -> None:
    """Send this process's log to standard error, with role and node in each line."""
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True, key="time"),
            structlog.processors.format_exc_info,
            _redact_and_truncate_fields,
            structlog.processors.JSONRenderer(serializer=_encode_json),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(20),
        logger_factory=_make_stderr_logger,
        cache_logger_on_first_use=False,
    )
    structlog.contextvars.clear_contextvars()
    structlog.contextvars.bind_contextvars(role=role, node=node)


def redirect_log_to_file(file: TextIO) -> None:
    """Send the log to a file."""
    structlog.configure(logger_factory=lambda *_: LineLogger(file))


def get_logger(part: str) -> FilteringBoundLogger:
    """Return a logger for one component, whose name is added to each line as `part`."""
    return cast(FilteringBoundLogger, structlog.get_logger(part=part))


def _redact_and_truncate_fields(
    _logger: Any, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    for name, value in event.items():
        lower = name.lower()
        if any(word in lower for word in _SECRET_NAMES):
            event[name] = "[hidden]"
        elif isinstance(value, str) and len(value) > _TEXT_MAX:
            event[name] = f"{value[:_TEXT_MAX]}... ({len(value)} characters)"
    return event


def _encode_json(event: Any, **_ignored: Any) -> str:
    try:
        return json.dumps(event, default=str, skipkeys=True, allow_nan=False)
    except ValueError:  # the event contains NaN or a circular reference
        return json.dumps({str(name): repr(value) for name, value in event.items()})


class LineLogger:
    """A logger that writes each line with one system call, and drops lines that cannot be written.

    Buffering a failed line would only fail again at exit. A slow reader fills its pipe, and a write to a full pipe
    would block the entire process. So a line is written to a pipe in pieces of PIPE_BUF bytes, which a pipe with any
    free space accepts without blocking (pipe(7)). If the pipe is full, the rest of the line is dropped.
    """

    def __init__(self, file: TextIO | None) -> None:
        """Log to `file`, which is None if the process was started without standard error."""
        self._file = file
        self._in_memory = isinstance(getattr(file, "buffer", None), io.BytesIO)
        self._is_pipe = not self._in_memory and _is_pipe(file)
        self._never_blocks = file is not None and self._is_pipe and not os.get_blocking(file.fileno())
        self._pending_newline = b""  # a pending newline that terminates a partly written line

    def msg(self, line: str | bytes) -> None:
        """Write a line."""
        text = line.encode(errors="backslashreplace") if isinstance(line, str) else line
        if self._file is None:
            return
        try:
            if self._in_memory:
                self._file.write(f"{text.decode()}\n")
            elif self._is_pipe:
                self._write_to_pipe(self._file.fileno(), text + b"\n")
            else:
                os.write(self._file.fileno(), text + b"\n")
        except OSError, ValueError:  # ValueError: the file is closed
            return

    def _write_to_pipe(self, descriptor: int, line: bytes) -> None:
        text = self._pending_newline + line
        if self._never_blocks:  # the supervisor's log pipe is non-blocking
            self._pending_newline = b"\n" * (os.write(descriptor, text) < len(text))
            return
        poll = select.poll()
        poll.register(descriptor, select.POLLOUT)
        for start in range(0, len(text), select.PIPE_BUF):
            if not poll.poll(0):
                self._pending_newline = b"\n" if start else self._pending_newline
                return
            os.write(descriptor, text[start : start + select.PIPE_BUF])
        self._pending_newline = b""

    debug = info = warning = error = critical = exception = msg


def _is_pipe(file: TextIO | None) -> bool:
    """Return whether the file is a pipe or a socket, such as the socket of the systemd journal."""
    try:
        return file is not None and stat.S_IFMT(os.fstat(file.fileno()).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK)
    except OSError, ValueError:
        return False


def _make_stderr_logger(*_ignored: Any) -> LineLogger:
    return LineLogger(sys.stderr)


# Keeps logs off standard output even before `configure` is called.
structlog.configure(logger_factory=_make_stderr_logger)


def log_only_errors() -> None:
    """Log only errors. Commands use this, because connection events belong only in the logs of nodes."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
