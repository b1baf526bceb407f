"""Waits for changes in feeds. All tasks of a process share one query, which the leader answers when a feed changes."""

import math

import trio

from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.feeds import FeedState, ListFeeds, WatchFeeds
from metaraft.protocol.retry import ATTEMPT_TIMEOUT_S

PAUSE_S = 0.02
"""The minimum time between two queries for feed changes, so that a busy feed is read in batches."""

SUBSCRIPTIONS = 0
"""A pseudo bucket id for waiting until any subscription to a change feed is added, changed or removed."""

ANY_FEED = -1
"""A pseudo bucket id for waiting until the change feed of any bucket changes."""

_RETRY_S = 0.2

_REMEMBERED_MAX = 10_000


class FeedWatch:
    """Lets the tasks of a process wait for changes in feeds. It needs no background task, because one of the waiting
    tasks runs the query."""

    def __init__(self, meta: Metadata, read_s: float) -> None:
        """Create the watch. `read_s` is the timeout of one query."""
        self._meta = meta
        self._read_s = read_s
        self._revision = 0
        # A lower bound for the revisions of feed changes: any feed may have changed up to this revision.
        self._floor = 0
        # For each bucket id, a revision after which the bucket's feed has no changes, up to the cluster revision
        # `_revision`.
        self._changed: dict[int, int] = {}
        self._waiting: dict[trio.Event, int] = {}
        self._is_querying = False
        self._next_at = -math.inf

    async def wait(self, bucket_id: int, cursor: int) -> None:
        """Wait until a bucket's feed may have a change after `cursor`. Keeps waiting while the metadata is
        unavailable."""
        await trio.lowlevel.checkpoint()
        try:
            while max(self._floor, self._changed.get(bucket_id, 0)) <= cursor:
                await (self._wait_for_wakeup(bucket_id) if self._is_querying else self._query_changed_feeds())
        finally:
            if self._waiting and not self._is_querying:
                next(iter(self._waiting)).set()  # wakes one waiting task to run the next query

    async def _wait_for_wakeup(self, bucket_id: int) -> None:
        woken = trio.Event()
        self._waiting[woken] = bucket_id
        try:
            await woken.wait()
        finally:
            del self._waiting[woken]

    async def _query_changed_feeds(self) -> None:
        self._is_querying = True
        try:
            await trio.sleep_until(self._next_at)
            deadline = trio.current_time() + max(self._read_s, ATTEMPT_TIMEOUT_S)
            found = await self._meta.read(WatchFeeds(self._revision), deadline=deadline)
        except TrilithError:
            self._next_at = trio.current_time() + _RETRY_S
            return
        finally:
            self._is_querying = False
        self._next_at = trio.current_time() + PAUSE_S
        previous_revision, self._revision = self._revision, found.revision
        if found.bucket_ids is None or len(self._changed) > _REMEMBERED_MAX:
            self._floor, self._changed = found.revision, {}
        self._changed |= dict.fromkeys(found.bucket_ids or (), found.revision) | {SUBSCRIPTIONS: found.subscriptions}
        if found.bucket_ids:
            self._changed[ANY_FEED] = found.revision
        for woken, bucket_id in self._waiting.items():
            if self._floor == found.revision or self._changed.get(bucket_id, 0) > previous_revision:
                woken.set()


async def read_feeds(meta: MetaCalls) -> list[FeedState]:
    """Return the states of all feeds. Raises Unavailable if the metadata does not respond."""
    return [feed for page in await meta.all_pages(ListFeeds()) for feed in page.feeds]
