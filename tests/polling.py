"""Waiting for a condition that no event announces: `until` in trio, `block_until` elsewhere.

Both return the first value of `look` that `accept` accepts. The deadline only ends a test that would hang, so it is
generous, and it is in real time also under a `MockClock`.
"""

import inspect
import shutil
import signal
import time
from collections.abc import Callable

import trio

from cluster.process import ExternalProcess

TIMEOUT_S = 120.0
"""The timeout for what must happen, on a busy machine."""


async def until(look: Callable, accept: Callable = bool, *, timeout_s: float = TIMEOUT_S):
    """Poll `look`, which may return an awaitable. Raises TimeoutError with the last value."""
    began = time.monotonic()
    while True:
        seen = look()
        if inspect.isawaitable(seen):
            seen = await seen
        if accept(seen):
            return seen
        await trio.sleep(_pause_s(began, timeout_s, seen))


def block_until(
    look: Callable,
    accept: Callable = bool,
    *,
    timeout_s: float = TIMEOUT_S,
    retried: tuple[type[Exception], ...] = (),
    logs: Callable[[], str] = str,
):
    """Poll `look`, also after an error of a type in `retried`. Raises TimeoutError with the last value and `logs()`."""
    began = time.monotonic()
    while True:
        try:
            if accept(seen := look()):
                return seen
        except retried as error:
            seen = error
        time.sleep(_pause_s(began, timeout_s, seen, logs))


def _pause_s(began: float, timeout_s: float, seen: object, logs: Callable = str) -> float:
    """The pauses grow, so that a short wait ends promptly and a long one leaves the CPU to the servers."""
    waited_s = time.monotonic() - began
    if waited_s > timeout_s:
        raise TimeoutError(f"the condition is not met after {timeout_s} s; last seen: {seen!r}{logs()}")
    return min(max(waited_s / 20, 0.001), 0.5)


def kill(pids):
    """Kill processes so that none sees the end of another, and wait until they have released their locks and ports."""
    processes = [*map(ExternalProcess, pids)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in processes:
            process.send_signal(number)
    block_until(lambda: all(process.has_exited() for process in processes))


def remove_in_use(folder):
    """Remove a folder while a process may still create and delete files in it."""
    block_until(lambda: shutil.rmtree(folder, ignore_errors=True), lambda _: not folder.exists())
