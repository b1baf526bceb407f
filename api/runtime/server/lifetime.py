"""Startup tuning and shutdown handling for a process that serves HTTP."""

import gc
import os
import signal
import threading
import time

import trio

from cluster.exit_codes import RoleExit
from cluster.log import get_logger
from cluster.process import make_malloc_retain_freed_memory
from cluster.tasks import split_timeout_into_short_waits

_log = get_logger("api")

_FORCED_EXIT_SHARE = 0.9
"""The fraction of `shutdown_s` after which the process exits even if its shutdown hangs, so that the supervisor need
not kill the process."""

_EXIT_LOG_WAIT_S = 0.2
"""How long a forced exit waits for its log line to be written. The log's drive may be the cause of the hang."""


def tune_memory_management() -> None:
    """Tune memory management.

    The allocator keeps freed memory in the process, because page faults dominate the cost of buffers. Python's garbage
    collector skips the objects that exist by now, because they last as long as the process.
    """
    make_malloc_retain_freed_memory()
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)


async def await_shutdown_signal(
    stopping: trio.Event, shutdown_s: float, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Wait for SIGTERM or SIGINT, and then begin the shutdown."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for number in signals:
            _log.info("stopping", signal=signal.Signals(number).name)
            begin_shutdown(stopping, shutdown_s)
            return


def begin_shutdown(stopping: trio.Event, shutdown_s: float) -> None:
    """Set `stopping`, and force the process to exit if it is still running shortly before `shutdown_s` has passed."""
    threading.Thread(target=_force_exit_after_delay, args=(_FORCED_EXIT_SHARE * shutdown_s,), daemon=True).start()
    stopping.set()


def _force_exit_after_delay(seconds: float) -> None:
    for wait_s in split_timeout_into_short_waits(seconds):
        time.sleep(wait_s)
    threading.Timer(_EXIT_LOG_WAIT_S, os._exit, (RoleExit.INTERNAL,)).start()
    _log.error("stop_timed_out", seconds=seconds)
    os._exit(RoleExit.INTERNAL)
