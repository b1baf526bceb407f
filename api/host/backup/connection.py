"""Lets blocking code call a running cluster, through an event loop that runs in a background thread."""

import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass

import trio

from api.operator.admin.action import Admin, connect_to_cluster
from cluster.config import Config
from cluster.tasks import leaf_exceptions
from metaraft.protocol.client import MetaClient

CONCURRENT_CHUNKS = 24
"""The number of chunks of one pack that are transferred concurrently. With four packs at a time, this keeps 72 disks
busy."""


@dataclass(frozen=True)
class BlockingClusterConnection:
    """A connection to the cluster for blocking code.

    `admin` and `client` belong to the background event loop, so only functions passed to `call` and `map` may use them.
    """

    admin: Admin
    client: MetaClient
    _token: trio.lowlevel.TrioToken

    def call[*A, R](self, function: Callable[[*A], Awaitable[R]], *arguments: *A) -> R:
        return trio.from_thread.run(function, *arguments, trio_token=self._token)

    def map[T, R](
        self, function: Callable[[T], Awaitable[R]], chunks: Iterable[T], concurrency: int = CONCURRENT_CHUNKS
    ) -> list[R]:
        """Apply `function` concurrently to the chunks of a pack, and return the results in order. Raises the first
        error."""
        numbered = enumerate(chunks)
        results: dict[int, R] = {}

        async def work() -> None:
            for number, chunk in numbered:
                results[number] = await function(chunk)

        async def run() -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(concurrency):
                    nursery.start_soon(work)

        try:
            self.call(run)
        except ExceptionGroup as errors:
            raise next(leaf_exceptions(errors)) from None
        return [results[number] for number in range(len(results))]


@contextmanager
def connect(config: Config, *, for_backup: bool = False) -> Iterator[BlockingClusterConnection]:
    """Connect to the cluster with the operator's identity. Raises Refused (BadKeys) if the keys cannot be loaded."""
    with enter_in_background_loop(connect_to_cluster(config, for_backup=for_backup)) as ((meta, nodes), token):
        yield BlockingClusterConnection(Admin(config, meta, nodes), meta, token)


@contextmanager
def enter_in_background_loop[T](context: AbstractAsyncContextManager[T]) -> Iterator[tuple[T, trio.lowlevel.TrioToken]]:
    """Enter an async context in a new event loop in a background thread, and yield its value and the loop's token."""
    opened, closing = Future[tuple[T, trio.lowlevel.TrioToken]](), threading.Event()

    async def serve() -> None:
        async with context as value:
            opened.set_result((value, trio.lowlevel.current_trio_token()))
            await trio.to_thread.run_sync(closing.wait, abandon_on_cancel=True)

    def run() -> None:
        try:
            trio.run(serve)
        except Exception as error:
            if opened.done():
                raise
            opened.set_exception(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield opened.result()
    finally:
        closing.set()
        thread.join()
