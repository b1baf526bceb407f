"""Runs `trilith check` for a request. It gets a process of its own, because it may need much memory and CPU time."""

import os
import signal
import sys
from contextlib import suppress

import trio

from api.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest
from cluster.config import Config
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit

LOCK_FILE = "requested-check.lock"

_STATES = {code: state for state, code in CHECK_EXITS.items()}


async def run_check(config: Config, request: CheckRequest) -> CheckOutcome:
    """Check the cluster. Raises Refused (CheckRunning, NoSuchBucket, CheckFailed), Unavailable (CheckFailed)."""
    line = [sys.executable, "-P", "-X", "utf8", "-m", "api.cli.main", "check", config.base]
    line += [] if request.read is None else [f"--read={request.read}"]
    line += ["--repair"] * request.repair + ["--json"] * (request.format == "json")
    try:
        with open(lock_file(config.path(config.run) / LOCK_FILE), "rb") as lock:  # noqa: ASYNC230 - it does not wait
            done = await trio.run_process(
                line,
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                pass_fds=[lock.fileno()],  # the check may outlive this process
                process_group=0,
                deliver_cancel=_end,
            )
    except BlockingIOError:
        raise Refused("CheckRunning", "this host already runs a check; wait for its end") from None
    except OSError as error:
        raise Unavailable("CheckFailed", f"the check cannot be started: {error}") from error
    notes = tuple(done.stderr.decode(errors="replace").splitlines())
    if done.returncode in _STATES:
        return CheckOutcome(_STATES[done.returncode], done.stdout.decode(errors="replace"), notes)
    if done.returncode == CommandExit.NOT_FOUND and request.read:
        raise Refused("NoSuchBucket", f"{request.read!r} names no bucket")
    raise Refused("CheckFailed", ": ".join((f"the check ended with code {done.returncode}", *notes[-1:])))


async def _end(process: trio.Process) -> None:
    """End the check, and the process in which it reads the metadata."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
