"""Background load: steps that are repeated while a test does something else, each in a thread or a task of its own.

A step gets the number of its round, from 1. The context yields how many rounds each step has completed. At the end of
the context each step completes its round, and the error of a step that failed is raised.
"""

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager

import trio


@contextmanager
def load_in_threads(*steps: Callable[[int], object], pause_s: float = 0.0) -> Iterator[list[int]]:
    """Repeat blocking steps."""
    rounds, ended = [0] * len(steps), threading.Event()

    def repeat(index: int) -> None:
        while not ended.is_set():
            steps[index](rounds[index] + 1)
            rounds[index] += 1
            ended.wait(pause_s)

    with ThreadPoolExecutor(len(steps)) as threads:
        running = [threads.submit(repeat, index) for index in range(len(steps))]
        try:
            yield rounds
        finally:
            ended.set()
            for one in running:
                one.result()


@asynccontextmanager
async def load_in_tasks(*steps: Callable[[int], Awaitable[object]], pause_s: float = 0.0) -> AsyncIterator[list[int]]:
    """Repeat async steps."""
    rounds, ended = [0] * len(steps), trio.Event()

    async def repeat(index: int) -> None:
        while not ended.is_set():
            await steps[index](rounds[index] + 1)
            rounds[index] += 1
            await trio.sleep(pause_s)

    async with trio.open_nursery() as nursery:
        for index in range(len(steps)):
            nursery.start_soon(repeat, index)
        yield rounds
        ended.set()
