"""Graceful termination: SIGTERM cancels a run, so that it stops the processes it started."""

import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio


class Terminated(Exception):
    """This process got SIGTERM before the run was over."""


async def unless_terminated[T](conduct: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `conduct`, which SIGTERM cancels. Raises Terminated."""

    async def cancel_on_sigterm() -> None:
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async for _ in signals:
                nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_on_sigterm)
        result = await conduct()
        nursery.cancel_scope.cancel()
        return result
    raise Terminated


@contextmanager
def interrupted_once() -> Iterator[None]:
    """For blocking code: Ctrl-C or SIGTERM raises KeyboardInterrupt, and additional signals cannot disturb the
    cleanup."""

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
