"""Waits until a child process is ready or has exited, and describes its exit."""

import os
import signal
import subprocess

import trio

from cluster.exit_codes import RoleExit
from cluster.process import ExternalProcess, open_pidfd
from cluster.tasks import split_timeout_into_short_waits

_EXIT_POLL_S = 0.01  # polling interval while waiting for a stopped process to exit
_POLL_S = 0.5  # polling interval when no pidfd can be opened

type ExitStatus = int | OSError
"""The outcome of a process: its exit code (negative for a signal), or the error that prevented its start."""


def describe_process_exit(status: ExitStatus) -> str:
    """Describe how a process exited, for use in messages."""
    match status:
        case OSError():
            return f"could not be started ({status})"
        case code if code >= 0:
            known = RoleExit(code).name if code in RoleExit else "unknown"
            return f"exited with code {code} ({known})"
        case _:
            return f"was killed by {signal.Signals(-status).name if -status in signal.Signals else f'signal {-status}'}"


def has_signalled_ready(descriptor: int) -> bool:
    """Return whether the child has signalled readiness through the pipe since the last call."""
    try:
        return bool(os.read(descriptor, 1))
    except BlockingIOError:  # the pipe has no data yet, and a grandchild process keeps its write end open
        return False


async def wait_for_exit(process: subprocess.Popen[bytes]) -> int:
    """Wait for a child to exit, using pidfd_open(2), and return its exit code. Several tasks may wait concurrently."""
    while True:
        code = process.poll()
        if code is not None:
            return code
        try:
            handle = open_pidfd(process.pid)
        except ProcessLookupError:
            continue
        except OSError:  # Linux before 5.3, or out of file descriptors or memory
            await trio.sleep(_POLL_S)
            continue
        try:
            await wait_readable(handle)
        finally:
            os.close(handle)


async def wait_for_external_process_exit(process: ExternalProcess, timeout_s: float) -> bool:
    """Wait for a process that is not a child of this one to exit. Returns False if the timeout expires first."""
    for wait_s in split_timeout_into_short_waits(timeout_s, _EXIT_POLL_S):  # polls, because old kernels have no pidfd
        if process.has_exited():
            break
        await trio.sleep(wait_s)
    return process.has_exited()


async def wait_readable(handle: int) -> None:
    """Wait until a descriptor is readable: a pidfd's process has exited, or a pipe has data."""
    try:
        await trio.lowlevel.wait_readable(handle)
    finally:
        trio.lowlevel.notify_closing(handle)
