"""Runs `trilith check` for a request. It gets a process of its own, because it may need much memory and CPU time.

A check may take days, so it outlives its connection and its API process. Its state is in files of the host's folder
`run`, which keep the latest check. The process holds a lock while it runs.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from api.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest, LatestCheck
from cluster.config import Config
from cluster.disk import lock_file, write_file
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.linux import fcntl

LOCK_FILE = "requested-check.lock"

POLL_S = 0.2

_STATES = {str(code): state for state, code in CHECK_EXITS.items()}
_SCRIPT = '"$@" >"$0.report" 2>"$0.notes"; echo $? >"$0.code"'


class _Started(msgspec.Struct, frozen=True):
    key: str
    request: CheckRequest
    began_ms: int
    pid: int


async def run_check(config: Config, request: CheckRequest, key: str) -> CheckOutcome:
    """Start a check, unless the latest check has this idempotency key, and wait for its end. A cancel does not stop the
    check. Raises Refused (CheckRunning, NoSuchBucket, CheckFailed), Unavailable (CheckFailed)."""
    started = await trio.to_thread.run_sync(_start, config, request, key)
    while (outcome := await trio.to_thread.run_sync(_outcome, config, started)) is None:  # noqa: ASYNC110 - files
        await trio.sleep(POLL_S)
    return outcome


def latest_check(config: Config) -> LatestCheck:
    """The latest check that this host was asked for. Blocking."""
    if (started := _read_started(config)) is None:
        return LatestCheck()
    try:
        outcome = _outcome(config, started)
    except Refused as error:
        return LatestCheck(started.request, started.began_ms, error=error.message)
    return LatestCheck(started.request, started.began_ms, outcome is None, outcome)


def stop_check(config: Config) -> None:
    """End a running check, and the process in which it reads the metadata. Blocking."""
    if _is_running(config) and (started := _read_started(config)) is not None:
        with suppress(ProcessLookupError):
            os.killpg(started.pid, signal.SIGKILL)


def _start(config: Config, request: CheckRequest, key: str) -> _Started:
    if (started := _read_started(config)) is not None and (started.key, started.request) == (key, request):
        return started
    try:
        with open(lock_file(_file(config, ".lock")), "rb") as lock:
            for suffix in (".json", ".code"):
                _file(config, suffix).unlink(missing_ok=True)
            process = subprocess.Popen(  # noqa: S603 - the request is only in arguments, not in the script
                ["/bin/sh", "-c", _SCRIPT, str(_file(config, "")), *_command(config, request)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[lock.fileno()],
                start_new_session=True,
            )
            threading.Thread(target=process.wait, name="check", daemon=True).start()
            started = _Started(key, request, int(time.time() * 1000), process.pid)
            try:
                write_file(_file(config, ".json"), msgspec.json.encode(started))
            except OSError:  # nobody could stop this check later
                os.killpg(process.pid, signal.SIGKILL)
                raise
    except BlockingIOError:
        raise Refused("CheckRunning", "this host already runs a check; `trilith check --latest` waits for it") from None
    except OSError as error:
        raise Unavailable("CheckFailed", f"the check cannot be started: {error}") from error
    return started


def _command(config: Config, request: CheckRequest) -> list[str]:
    line = [sys.executable, "-P", "-X", "utf8", "-m", "api.cli.main", "check", config.base]
    line += [] if request.read is None else [f"--read={request.read}"]
    return line + ["--repair"] * request.repair + ["--json"] * (request.format == "json")


def _outcome(config: Config, started: _Started) -> CheckOutcome | None:
    """None while the check runs. Raises Refused (NoSuchBucket, CheckFailed)."""
    if _is_running(config) and _read_started(config) == started:
        return None
    code, report, notes = _text(config, ".code").strip(), _text(config, ".report"), _text(config, ".notes").splitlines()
    if _read_started(config) != started:
        raise Refused("CheckFailed", "a later check has replaced the result of this check")
    if code in _STATES:
        return CheckOutcome(_STATES[code], report, tuple(notes))
    if not code:
        raise Refused("CheckFailed", "the check was stopped before its end")
    if code == str(CommandExit.NOT_FOUND) and started.request.read:
        raise Refused("NoSuchBucket", f"{started.request.read!r} names no bucket")
    raise Refused("CheckFailed", ": ".join((f"the check ended with code {code}", *notes[-1:])))


def _is_running(config: Config) -> bool:
    try:
        with suppress(FileNotFoundError), _file(config, ".lock").open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def _read_started(config: Config) -> _Started | None:
    with suppress(*UNDECODABLE):
        return msgspec.json.decode(_text(config, ".json"), type=_Started)
    return None


def _text(config: Config, suffix: str) -> str:
    with suppress(FileNotFoundError):
        return _file(config, suffix).read_bytes().decode(errors="replace")
    return ""


def _file(config: Config, suffix: str) -> Path:
    return (config.path(config.run) / LOCK_FILE).with_suffix(suffix)
