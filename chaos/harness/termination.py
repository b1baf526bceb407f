"""Handles signals to stop by cancelling the run, so that the run can stop the processes that it started."""

import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Terminated(Exception):
    """Raised if this process receives a signal to stop before the run has finished."""


async def run_until_signal[T](task: Callable[[], Awaitable[T]]) -> T:
    """Run `task` and return its result. On Ctrl-C, SIGTERM or SIGHUP, cancel it and raise Terminated.

    Additional signals do not disturb the task's cleanup. A signal that is ignored, as under `nohup`, stays ignored.
    """
    running = trio.CancelScope()
    numbers = [number for number in _STOP_SIGNALS if number == signal.SIGTERM or not _is_ignored(number)]

    async def cancel_on_signal() -> None:
        async for _ in signals:
            running.cancel()

    with trio.open_signal_receiver(*numbers) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal)
            with running:
                result = await task()
            nursery.cancel_scope.cancel()
    if running.cancelled_caught:
        raise Terminated
    return result


def _is_ignored(number: signal.Signals) -> bool:
    return signal.getsignal(number) == signal.SIG_IGN


@contextmanager
def raise_on_first_interrupt() -> Iterator[None]:
    """Turn the first Ctrl-C or SIGTERM into KeyboardInterrupt, and ignore later signals so that they cannot disturb the
    cleanup.

    This is meant for blocking code.
    """

    def interrupt(*_: object) -> None:
        for number in before:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    before = {number: signal.signal(number, interrupt) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
