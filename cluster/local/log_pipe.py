"""Forwards the output of a process to its log file, through a pipe and the supervisor.

A write to a frozen or hanging drive cannot be interrupted, and a process with a thread in such a write cannot even
exit. Only a thread of the supervisor therefore accesses the file. Lines are dropped while the drive does not accept
them.
"""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from cluster.disk import DISK_FULL_ERRNOS
from cluster.limits import KIB, MIB
from cluster.linux import fcntl
from cluster.local.exits import wait_readable
from cluster.local.role_logs import parse_last_log_line, reason_in_last_log_line, rotate_log_if_large

FILE_BYTES_MAX = 64 * MIB
"""The size at which a log is rotated. Each process has at most two logs of this size."""

_PIPE_BYTES = 512 * KIB  # holds the log lines of 2,000 requests; all pipes of a user may total 64 MiB (pipe(7))
_TAIL_BYTES = 32 * KIB
_BATCH_S = 0.2  # log lines are batched for this long, because each file write costs as much as serving a small request
_WRITE_S = 1.0  # how long to wait for a write to the log file; a slower write continues in the background


class LogPipe:
    """The pipe that all successive processes of one node write to."""

    def __init__(self) -> None:
        self._ends: tuple[int, int] | None = None
        self._tail = self._pending = b""
        self._unwritten = b""  # lines that failed to be written; retried first, possibly on another drive
        self._file: Callable[[], Path] = Path
        self._show: Callable[[bytes], None] | None = None
        self._busy: set[Path] = set()
        self._batch_s = _BATCH_S
        self._flushing = trio.Lock()
        self._is_open = trio.Event()

    def open(self) -> int:
        """Return the write end of the pipe, creating the pipe if needed. Raises OSError if that fails."""
        if self._ends is None:
            self._ends = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
            with suppress(OSError):
                fcntl.fcntl(self._ends[0], fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
            self._is_open.set()
        return self._ends[1]

    def last_failure_reason(self) -> str:
        """Return the reason for the process's last failure from its recent output, even if the log file was
        unwritable."""
        return reason_in_last_log_line(self._tail)

    def last_logged_event(self) -> object:
        return parse_last_log_line(self._tail).get("event")

    @asynccontextmanager
    async def forwarding_output_to_file(
        self, file: Callable[[], Path], show: Callable[[bytes], None] | None = None
    ) -> AsyncIterator[None]:
        """Append the output to the log file while the context is active, and also pass it to `show`.

        `file` is called for each write to get the current path. Leaving the context closes the pipe.
        """
        self._file, self._show = file, show
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run)
                yield
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await self.flush()
            for end in self._ends or ():
                os.close(end)

    async def flush(self) -> None:
        """Write the pipe's current content to the log file."""
        async with self._flushing:
            with suppress(BlockingIOError):
                new = os.read(self._ends[0], _PIPE_BYTES) if self._ends else b""
                # Several busy processes may share the log pipe, so shorten the batching interval until one batch fills
                # a quarter of the pipe.
                self._batch_s = min(_BATCH_S, self._batch_s * min(2, _PIPE_BYTES / 4 / (1 + len(new))) + 0.001)
                self._tail = (self._tail + new)[-_TAIL_BYTES:]
                if new and self._show:
                    self._show(new)
                self._pending += new if len(self._pending) < 8 * _PIPE_BYTES else b""
            if self._pending and (file := self._file()) not in self._busy:
                lines, self._pending = self._pending, b""
                with trio.move_on_after(_WRITE_S, shield=True):
                    thread = trio.CapacityLimiter(1)  # abandoned threads must not exhaust trio's default limiter
                    await trio.to_thread.run_sync(
                        self._append_to_log_file, file, lines, abandon_on_cancel=True, limiter=thread
                    )

    async def _run(self) -> None:
        await self._is_open.wait()
        while self._ends is not None:
            if not self._pending:
                await wait_readable(self._ends[0])
            await self.flush()
            await trio.sleep(self._batch_s)

    def _append_to_log_file(self, file: Path, lines: bytes) -> None:
        self._busy.add(file)
        lines, self._unwritten = self._unwritten + lines, b""
        try:
            rotate_log_if_large(file, FILE_BYTES_MAX)
            with file.open("ab") as log:
                log.write(lines)
        except OSError as error:
            # A full drive may have stored a part of the lines, so do not retry the write in that case.
            if error.errno not in DISK_FULL_ERRNOS:
                self._unwritten = lines if len(lines) <= _PIPE_BYTES else b""
        self._busy.discard(file)
