"""The start and the end of a process that serves HTTP."""

import ctypes
import gc
import os
import signal
import threading

import trio

from cluster.exit_codes import RoleExit
from cluster.log import get_logger

_log = get_logger("api")

_HARD_SHARE = 0.9
"""Share of `shutdown_s` after which the process exits even if something hangs, before the supervisor kills it."""

_M_TRIM_THRESHOLD, _M_TOP_PAD, _M_MMAP_THRESHOLD = -1, -2, -3  # mallopt(3)


def tune_process() -> None:
    """Tune memory management.

    The allocator keeps freed memory in the process, because page faults dominate the cost of buffers. Python's garbage
    collector skips the objects that exist by now, because they last as long as the process.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(_M_MMAP_THRESHOLD, 32 * 1024 * 1024)
        libc.mallopt(_M_TRIM_THRESHOLD, 64 * 1024 * 1024)
        libc.mallopt(_M_TOP_PAD, 4 * 1024 * 1024)
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)


async def await_signal(
    stopping: trio.Event, shutdown_s: float, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Begin the shutdown at SIGTERM or SIGINT."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for number in signals:
            _log.info("stopping", signal=signal.Signals(number).name)
            begin_shutdown(stopping, shutdown_s)
            return


def begin_shutdown(stopping: trio.Event, shutdown_s: float) -> None:
    """Set `stopping`, and end the process if it still runs shortly before `shutdown_s`."""
    exit_timer = threading.Timer(_HARD_SHARE * shutdown_s, os._exit, (RoleExit.INTERNAL,))
    exit_timer.daemon = True
    exit_timer.start()
    stopping.set()
