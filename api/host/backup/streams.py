"""Processes the packs of a backup concurrently, within the memory limit."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack

from cluster.limits import MIB
from cluster.machine import memory_bytes


def pack_concurrency() -> int:
    """Return how many packs a backup processes concurrently.

    Each pack needs up to 50 MiB, and the backup may share its memory limit with a server.
    """
    return max(1, min(4, memory_bytes() // (384 * MIB)))


def map_in_threads[T, R](
    function: Callable[[T], R], items: Iterable[T], threads: int = 0, stop: Callable[[], object] = lambda: None
) -> Iterator[R]:
    """Apply `function` to the items in several threads, and yield the results in order, like `map`.

    An error is raised only after all running calls have finished. `stop` is called before that wait, and can abort the
    calls early.
    """
    threads = threads or pack_concurrency()
    running: deque[Future[R]] = deque()
    with ThreadPoolExecutor(threads) as pool, ExitStack() as ending:
        ending.callback(stop)
        for item in items:
            if len(running) == threads:
                yield running.popleft().result()
            running.append(pool.submit(function, item))
        while running:
            yield running.popleft().result()
