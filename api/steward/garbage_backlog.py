"""Measures, for the status, the garbage that is due for deletion but not yet deleted.

Garbage is due once it is older than the garbage collection horizon and no backup retains it. The figures are sent with
the steward's report on its workers, so they need no metadata command. A new steward measures the age of the backlog
from its own first round of garbage collection.
"""

import math
from bisect import bisect_right
from collections import deque
from operator import itemgetter

import trio

from api.runtime.workers.states import GarbageCollectionBacklog, WorkerStates
from api.runtime.workers.throttle import throttled
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import CountGarbage

RATE_WINDOW_S = 120.0
"""The time window over which the rate of garbage deletion is averaged. The window starts no earlier than the current
round of garbage collection."""

PAUSE_PER_COUNT = 10
"""The pause after counting a garbage backlog of several pages, as a multiple of the time that the counting took."""

DUE_TIMES_MAX = 1000
"""Maximum number of remembered times at which garbage became due. At this limit, every second entry is dropped."""


class GarbageBacklog:
    """Keeps the garbage statistics in `workers.garbage` up to date."""

    def __init__(self, meta: MetaCalls, workers: WorkerStates) -> None:
        self._meta = meta
        self._workers = workers
        self._state = GarbageCollectionBacklog()
        self._due: list[tuple[int, float]] = []  # (revision, time since which the garbage below it has been due)
        self._removed = 0
        self._progress = deque[tuple[float, int]]()  # samples of (time, value of `_removed` at that time)
        self._count_at = -math.inf

    def record_garbage_due_before(self, revision: int) -> None:
        """Record that the chunks that lost their last reference before `revision` are now due for deletion."""
        if len(self._due) >= DUE_TIMES_MAX:
            del self._due[1::2]
        self._due.append((revision, trio.current_time()))
        self.record_deleted_chunks(0)

    def record_deleted_chunks(self, chunks: int) -> None:
        """Record that this many chunks were deleted from all their disks, and update the deletion rate."""
        now = trio.current_time()
        self._removed += chunks
        self._progress.append((now, self._removed))
        while len(self._progress) > 2 and self._progress[1][0] <= now - RATE_WINDOW_S:
            self._progress.popleft()
        since, before = self._progress[0]
        self._state.per_s = (self._removed - before) / (now - since) if now > since else 0.0
        self._state.chunks = max(0, self._state.chunks - chunks)

    def record_round_ended(self) -> None:
        """Reset the deletion rate, because nothing is deleted until the next round of garbage collection."""
        self._progress.clear()
        self._state.per_s = 0.0

    async def count_due_garbage(self, skipped_disks: list[bytes]) -> None:
        """Count the garbage that is due for deletion. A large backlog is counted less often; in between, only its age
        is updated."""
        due, began, state = self._due[-1][0], trio.current_time(), self._state
        first = await self._meta.read(CountGarbage(due))
        self._workers.garbage, state.skipped_disks = state, skipped_disks
        oldest = due if first.oldest is None else first.oldest
        del self._due[: bisect_right(self._due, oldest, hi=len(self._due) - 1, key=itemgetter(0))]
        state.due_at = None if first.oldest is None else self._due[0][1]
        state.chunks = first.chunks if first.cursor is None else max(state.chunks, first.chunks)
        if first.cursor is not None and began >= self._count_at:
            chunks, removed = first.chunks, self._removed
            async for page in self._meta.pages(CountGarbage(due, first.cursor), throttled):
                chunks += page.chunks
            state.chunks = max(0, chunks - (self._removed - removed))
            self._count_at = trio.current_time() + PAUSE_PER_COUNT * (trio.current_time() - began)
