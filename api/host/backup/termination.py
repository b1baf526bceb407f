"""Makes SIGTERM interrupt a backup run like Ctrl-C.

The run can then let garbage collection resume, release its lock on the destination, and record that it was interrupted.
"""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from cluster.tasks import split_timeout_into_short_waits

_EXIT_TIMEOUT_S = 10
"""How long a backup has after SIGTERM to release its lock and to let garbage collection resume. If it does not, the
lock and the pause expire later."""


@contextmanager
def interrupted_by_sigterm() -> Iterator[None]:
    """Make SIGTERM raise KeyboardInterrupt within this block, and force the process to exit `_EXIT_TIMEOUT_S` later."""
    with ExitStack() as restoring:
        with suppress(ValueError):  # only the main thread can install signal handlers
            restoring.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _handle_sigterm))
        yield


def _handle_sigterm(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.Thread(target=_exit_after_timeout, daemon=True).start()
    raise KeyboardInterrupt


def _exit_after_timeout() -> None:
    for seconds in split_timeout_into_short_waits(_EXIT_TIMEOUT_S):
        time.sleep(seconds)
    os._exit(1)
