"""Helpers for metadata calls that are not part of a client request. They add a timeout and pagination."""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from typing import Any, Final

import trio
from msgspec.structs import replace

from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.queries.bucket_snapshots import SnapshotSummariesFound
from metaraft.protocol.queries.buckets import BucketsFound
from metaraft.protocol.queries.named_keys import NamedKeysFound

type ReadContextFactory = Callable[[], AbstractAsyncContextManager[None]]


class MetaCalls[M: Metadata = Metadata]:
    """Wraps a metadata client and supplies the deadlines. Each call has the timeout `timings.metadata_deadline_s`, or
    all calls share the deadline `until`. Errors of the client are passed on."""

    def __init__(self, client: M, timings: Timings | None = None, *, until: float = math.inf) -> None:
        assert timings is not None or until < math.inf
        self.client: Final = client
        self._timeout_s = math.inf if timings is None else timings.metadata_deadline_s
        self._until = until

    def deadline(self) -> float:
        """Return the deadline for a call that starts now."""
        return min(self._until, trio.current_time() + self._timeout_s)

    async def commit[R](self, command: Command[R]) -> R:
        return await self.client.commit(command, deadline=self.deadline())

    async def read[A](self, query: Query[A]) -> A:
        return await self.client.read(query, deadline=self.deadline())

    def pages[A](self, query: Query[A], around: ReadContextFactory = nullcontext) -> AsyncIterator[A]:
        """Iterate over the result pages of a query. Each read runs inside the context manager `around()`, which may
        throttle it."""
        return _PageIterator(self, query, around)

    async def all_pages[A](self, query: Query[A]) -> list[A]:
        """Return all result pages of a query."""
        return [page async for page in self.pages(query)]


@dataclass(slots=True)
class _PageIterator[A](AsyncIterator[A]):
    """An iterator over the result pages of a query. Unlike an async generator, it need not be closed when a loop exits
    early."""

    calls: MetaCalls
    query: Query[A] | None
    around: ReadContextFactory

    async def __anext__(self) -> A:
        if self.query is None:
            raise StopAsyncIteration
        async with self.around():
            page = await self.calls.read(self.query)
        self.query = _next_page_query(self.query, page)
        return page


def _next_page_query[A](query: Query[A], page: Any) -> Query[A] | None:
    match page:
        case BucketsFound():
            return replace(query, after=page.next_after or page.buckets[-1].name) if page.more else None
        case NamedKeysFound():
            return replace(query, after=page.keys[-1].name) if page.more else None
        case SnapshotSummariesFound():
            return None if page.next_after is None else replace(query, after=page.next_after)
        case _:
            return None if page.cursor is None else replace(query, cursor=page.cursor)
