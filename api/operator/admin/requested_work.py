"""Runs a check, a backup or a restore for the operator API in a separate process, because it may take days and need
much memory or CPU time.

The process outlives the client's connection and the API process. Its state is stored in files in the host's `run`
folder, which keep the latest request of each kind. The process holds a lock while it runs.
"""

import os
import signal
import subprocess
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from cluster.config import Config
from cluster.disk import lock_file, write_file
from cluster.errors import UNDECODABLE
from cluster.linux import fcntl

KINDS = BACKUP, CHECK, RESTORE = "backup", "check", "restore"

POLL_S = 0.2

_SCRIPT = '"$@" >"$0.report" 2>"$0.notes"; echo $? >"$0.code"'


class StartedProcess(msgspec.Struct, frozen=True):
    """The record of a started background process. `request` is JSON, and `key` is the request's idempotency key."""

    key: str
    request: msgspec.Raw
    began_ms: int
    pid: int


class ProcessResult(NamedTuple):
    """The result of a background process: its exit `code`, its standard output and its lines of standard error.

    A process that was stopped has no code. If a later request has overwritten the result, only `is_replaced` is set.
    """

    code: str = ""
    report: str = ""
    notes: tuple[str, ...] = ()
    is_replaced: bool = False


@dataclass(frozen=True)
class BackgroundProcess:
    """The background process of one of the `KINDS` on this host. All methods except `wait` block."""

    config: Config
    kind: str

    def start(self, request: msgspec.Struct, key: str, command: list[str]) -> StartedProcess:
        """Start `command` in the background, and return its record.

        A retry of the latest request with the same idempotency `key` starts nothing, and returns the existing record.
        Raises BlockingIOError while another request is running, and OSError if the process cannot be started.
        """
        encoded = msgspec.Raw(msgspec.json.encode(request))
        if (started := self.read_latest_record()) is not None and (started.key, started.request) == (key, encoded):
            return started
        with open(lock_file(self.state_file(".lock")), "rb") as lock:
            for suffix in (".json", ".code"):
                self.state_file(suffix).unlink(missing_ok=True)
            process = subprocess.Popen(  # noqa: S603 - the request is passed only in arguments, never in the script
                ["/bin/sh", "-c", _SCRIPT, str(self.state_file("")), *command],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[lock.fileno()],
                start_new_session=True,
            )
            threading.Thread(target=process.wait, name=self.kind, daemon=True).start()
            started = StartedProcess(key, encoded, int(time.time() * 1000), process.pid)
            try:
                write_file(self.state_file(".json"), msgspec.json.encode(started))
            except OSError:  # without its record file, the background process could never be found and stopped
                os.killpg(process.pid, signal.SIGKILL)
                raise
        return started

    async def wait(self, started: StartedProcess) -> ProcessResult:
        """Wait until the process has exited, and return its result. Cancellation does not stop the process."""
        # This has to poll, because another process writes the files.
        while (ended := await trio.to_thread.run_sync(self.read_result, started)) is None:  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return ended

    def read_result(self, started: StartedProcess) -> ProcessResult | None:
        """Return the result of the process, or None while it is still running."""
        if self._is_running() and self.read_latest_record() == started:
            return None
        ended = ProcessResult(
            self._read_state_file(".code").strip(),
            self._read_state_file(".report"),
            (*self._read_state_file(".notes").splitlines(),),
        )
        return ended if self.read_latest_record() == started else ProcessResult(is_replaced=True)

    def read_latest_record(self) -> StartedProcess | None:
        with suppress(*UNDECODABLE):
            return msgspec.json.decode(self._read_state_file(".json"), type=StartedProcess)
        return None

    def stop(self) -> None:
        """Stop the running process and its children, if there is one. A backup gets time to release its locks."""
        if self._is_running() and (started := self.read_latest_record()) is not None:
            with suppress(ProcessLookupError):
                os.killpg(started.pid, signal.SIGTERM if self.kind == BACKUP else signal.SIGKILL)

    def state_file(self, suffix: str) -> Path:
        return self.config.path(self.config.run) / f"requested-{self.kind}{suffix}"

    def _is_running(self) -> bool:
        try:
            with suppress(FileNotFoundError), self.state_file(".lock").open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False

    def _read_state_file(self, suffix: str) -> str:
        with suppress(FileNotFoundError):
            return self.state_file(suffix).read_bytes().decode(errors="replace")
        return ""
