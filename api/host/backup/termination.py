"""Lets SIGTERM end a run as Ctrl-C does, so that the run releases its hold and its lock, and records its end."""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from cluster.tasks import running_time

_STOP_S = 10
"""Time after SIGTERM to release the hold and the lock, which otherwise expire."""


@contextmanager
def interrupted_by_sigterm() -> Iterator[None]:
    """SIGTERM raises KeyboardInterrupt in this block, and ends the process `_STOP_S` later."""
    with ExitStack() as restoring:
        with suppress(ValueError):  # only the main thread gets signals
            restoring.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _interrupt))
        yield


def _interrupt(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.Thread(target=_end_late, daemon=True).start()
    raise KeyboardInterrupt


def _end_late() -> None:
    for seconds in running_time(_STOP_S):
        time.sleep(seconds)
    os._exit(1)
