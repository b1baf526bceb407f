"""Follows the origin's evictions with one long poll, and knows whether the cached responses are current."""

import math

import trio

from api.edge.public.cached import CachedResponses
from api.edge.upstream.hosts import Upstream
from api.origin.calls import EVICTIONS, Evictions
from api.origin.protocol import decode, encode
from cluster.errors import TrilithError

SILENT_S = 3.0
"""Cached responses are current for this long after the last poll that was answered began. The origin answers within a
second, so two polls fit."""

_PAUSE_S = 0.1
"""Between two polls, so that the changes of a busy bucket come in batches (chosen)."""

_RETRY_S = 0.5


class Follower:
    """Evicts from `cached` while `run` is running."""

    def __init__(self, upstream: Upstream, cached: CachedResponses) -> None:
        self._upstream = upstream
        self._cached = cached
        self._cursor = Evictions("", 0, None)
        self._current_until = -math.inf

    @property
    def is_current(self) -> bool:
        """Whether the edge has heard of all but the very latest changes."""
        return trio.current_time() < self._current_until

    async def run(self) -> None:
        """Poll until cancelled. After a failure it continues at its cursor, and so misses no change."""
        while True:
            began = trio.current_time()
            try:
                message = await self._upstream.call(EVICTIONS, encode(self._cursor.revision), wait_s=2 * SILENT_S)
                found = decode(message, Evictions)
            except TrilithError as error:
                self._current_until = -math.inf
                if error.code in ("EdgeRefused", "InvalidEdgeToken"):
                    self._cached.evict(None)
                await trio.sleep(_RETRY_S)
                continue
            if found.cluster_id != self._cursor.cluster_id:  # a restored backup undoes changes, and has a new id
                self._cached.evict(None)
            elif found.tags != ():
                self._cached.evict(found.tags)
            self._cursor, self._current_until = found, began + SILENT_S
            await trio.sleep_until(began + _PAUSE_S)
