"""Echoes the warnings of all nodes to the supervisor's standard error, which is a container's log or the journal.

The log files contain all lines. Here, repeated lines are suppressed, and lines are dropped while nothing reads them. A
terminal gets plain text instead of JSON.
"""

import atexit
import io
import os
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Buffer, Iterator
from contextlib import suppress
lazy import json

from cluster.limits import KIB

DETACHED_VARIABLE = "TRILITH_DETACHED"
"""The environment variable that marks a detached supervisor.

Such a supervisor echoes no warnings, because its standard error is a file that is never rotated.
"""

PERIOD_S = 60.0
REPEATS_MAX = 3
"""The maximum number of log lines with the same event that are echoed to standard error for one node in one rate-limit
period."""
TEXT_LINES_MAX = 100
"""The maximum number of non-JSON log lines that are echoed to standard error for one node in one rate-limit period. It
fits a traceback."""

_LEVEL = re.compile(rb'"level": ?"(warning|error|critical)"')  # cannot match inside a value, where quotes are escaped
_EVENT = re.compile(rb'"event": ?"(\w*)')
_TEXT = re.compile(rb"\n[^{\n]")
_REFUSALS = (b"refused", b"refused_to_start", b"retired")  # the supervisor reports or handles these events itself
_CONTEXT_FIELDS = ("time", "role", "node", "part")
_PRIORITIES = {b"warning": "<4>", b"error": "<3>", b"critical": "<2>"}  # journal priority prefixes from sd-daemon(3)
_PENDING_BYTES_MAX = 256 * KIB
_WRITE_S = 0.1  # how long to wait for a write to standard error; a slower write continues in the background


class WarningEcho:
    """Selects the warnings and errors in one node's output, and echoes them with a rate limit."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._counts = Counter[bytes | None]()
        self._period_end = 0.0

    def show(self, output: bytes) -> None:
        if sys.stderr is not None and DETACHED_VARIABLE not in os.environ:
            with suppress(OSError):
                if lines := [*self.select(output, time.monotonic())]:
                    if os.isatty(2):
                        lines = [(level, self.as_plain_text(line)) for level, line in lines]
                    is_journal = _is_stderr_journal()
                    sys.stderr.write("".join(f"{_PRIORITIES[level] * is_journal}{line}\n" for level, line in lines))

    def as_plain_text(self, line: str) -> str:
        """Return a JSON log line in a form for people, and any other line unchanged."""
        try:
            fields = json.loads(line)
            title = f"{fields.pop('level')}: {self._node}: {fields.pop('event')}"
        except ValueError, KeyError:
            return line
        values = (f"{name}={value!r}" for name, value in fields.items() if name not in _CONTEXT_FIELDS)
        return " ".join((title, *values))

    def select(self, output: bytes, now: float) -> Iterator[tuple[bytes, str]]:
        """Yield the level and the text of each line that should be echoed."""
        if output.startswith(b"{") and not _LEVEL.search(output) and not _TEXT.search(output):
            return  # fast path: the output usually has only request lines
        if now >= self._period_end:
            self._counts, self._period_end = Counter(), now + PERIOD_S
        for line in filter(None, output.splitlines()):
            if not line.startswith(b"{"):
                level, kind, most, prefix = b"error", None, TEXT_LINES_MAX, f"{self._node}: "
            elif found := _LEVEL.search(line):
                level, kind, most, prefix = found[1], b"".join(_EVENT.findall(line)), REPEATS_MAX, ""
            else:
                continue
            if kind in _REFUSALS:
                continue
            self._counts[kind] += 1
            if self._counts[kind] <= most:
                yield level, prefix + line.decode(errors="replace")
            elif self._counts[kind] == most + 1:
                what = f"`{kind.decode()}`" if kind else "such"
                yield level, f"{self._node}: more {what} lines in this minute are written only to run/{self._node}.log"


def _is_stderr_journal() -> bool:
    """Return whether standard error is connected to the journal (systemd.exec(5), $JOURNAL_STREAM)."""
    info = os.fstat(2)
    return os.environ.get("JOURNAL_STREAM") == f"{info.st_dev}:{info.st_ino}"


def make_stderr_nonblocking() -> None:
    """Make writes to `sys.stderr` non-blocking, so that a stalled reader or a hanging drive cannot stop this
    process."""
    if (first := sys.__stderr__) is sys.stderr and first is not None:
        writer = BackgroundWriter(first.fileno())
        sys.stderr = io.TextIOWrapper(writer, first.encoding, "backslashreplace", write_through=True)
        atexit.register(writer.wait, 20 * _WRITE_S)


class BackgroundWriter(io.RawIOBase):
    """Writes to a descriptor from a background thread, which exists only while there is something to write.

    O_NONBLOCK would not work for a file, and would also affect the shell that shares the descriptor.
    """

    name = "<stderr>"

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._pending = b""
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def writable(self) -> bool:
        return True

    def write(self, content: Buffer, /) -> int:
        """Queue the bytes, or drop them if the queue is full."""
        new = bytes(content)
        with self._lock:
            self._pending += new if len(self._pending) < _PENDING_BYTES_MAX else b""
            if self._thread is not None or not self._pending:
                return len(new)
            with suppress(RuntimeError):  # no thread can start; the next write tries again
                (thread := threading.Thread(target=self._write_queued_bytes, daemon=True)).start()
                self._thread = thread
        self.wait(_WRITE_S)
        return len(new)

    def wait(self, seconds: float) -> None:
        """Wait until all queued bytes are written, or at most `seconds`."""
        if (thread := self._thread) is not None:
            thread.join(seconds)

    def _write_queued_bytes(self) -> None:
        while True:
            with self._lock:
                left, self._pending = self._pending, b""
                if not left:
                    self._thread = None
                    return
            with suppress(OSError):  # the terminal was closed, or the drive is full
                while left:
                    left = left[os.write(self._descriptor, left) :]
