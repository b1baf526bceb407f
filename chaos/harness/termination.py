"""Handles SIGTERM gracefully by cancelling the run, so that the run can stop the processes that it started."""

import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio


class Terminated(Exception):
    """Raised if this process receives SIGTERM before the run has finished."""


async def run_until_sigterm[T](task: Callable[[], Awaitable[T]]) -> T:
    """Run `task` and return its result. On SIGTERM, cancel it and raise Terminated."""

    async def cancel_on_sigterm() -> None:
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async for _ in signals:
                nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_on_sigterm)
        result = await task()
        nursery.cancel_scope.cancel()
        return result
    raise Terminated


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
