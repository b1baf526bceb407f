"""Waits until a child process is ready or has exited, and describes its exit."""

import os
import signal
import subprocess

import trio

from cluster.exit_codes import RoleExit
from cluster.process import OtherProcess, open_pidfd
from cluster.tasks import running_time

_END_POLL_S = 0.01  # polling interval for a process that was told to end
_POLL_S = 0.5  # polling interval when no pidfd can be opened

type End = int | OSError
"""How a process ended: its exit code (negative: a signal), or why it could not be started."""


def describe_exit(end: End) -> str:
    """The end of a process as text for messages."""
    match end:
        case OSError():
            return f"could not be started ({end})"
        case code if code >= 0:
            known = RoleExit(code).name if code in RoleExit else "unknown"
            return f"ended with code {code} ({known})"
        case _:
            return f"was killed by {signal.Signals(-end).name if -end in signal.Signals else f'signal {-end}'}"


def is_ready(descriptor: int) -> bool:
    """Whether the child has written to the pipe since the last call."""
    try:
        return bool(os.read(descriptor, 1))
    except BlockingIOError:  # a child of the child still has the other end open
        return False


async def wait_for_exit(process: subprocess.Popen[bytes]) -> int:
    """Wait for a child's exit with a pidfd (pidfd_open(2)); several tasks may wait."""
    while True:
        code = process.poll()
        if code is not None:
            return code
        try:
            handle = open_pidfd(process.pid)
        except ProcessLookupError:
            continue
        except OSError:  # Linux before 5.3, or out of files or memory
            await trio.sleep(_POLL_S)
            continue
        try:
            await readable(handle)
        finally:
            os.close(handle)


async def ends_within(process: OtherProcess, timeout_s: float) -> bool:
    """Wait for the end of a process that is not our child. False after the timeout."""
    for wait_s in running_time(timeout_s, _END_POLL_S):  # an old kernel has no event for this
        if process.has_ended():
            break
        await trio.sleep(wait_s)
    return process.has_ended()


async def readable(handle: int) -> None:
    """Wait until the process of a pidfd has ended, or a pipe has data."""
    try:
        await trio.lowlevel.wait_readable(handle)
    finally:
        trio.lowlevel.notify_closing(handle)
