"""The steward's worker that keeps change feeds within their retention time and their shared size limit.

Changes that a subscription still needs have priority within the limit, and older history gets the rest. Each of the two
is divided equally among the feeds, and what a small feed does not use goes to the larger feeds. So only the largest
feeds are trimmed.
"""

from collections.abc import Sequence
from functools import partial

import trio

from api.core.feed.watch import read_feeds
from api.runtime.workers.worker import Worker
from cluster.limits import Limits, Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.feeds import TrimFeed
from metaraft.protocol.queries.feeds import FeedState

POLL_S = 2.0
"""How often the steward checks whether change feeds need trimming."""


def allowed_bytes_per_feed(feeds: Sequence[FeedState], cap_bytes: int) -> list[int]:
    """Return how many bytes each feed may keep, so that together they stay within `cap_bytes`."""
    backlogs = _cap_sizes_fairly([state.backlog_bytes for state in feeds], cap_bytes)
    histories = _cap_sizes_fairly(
        [state.stored.bytes - state.backlog_bytes for state in feeds], cap_bytes - sum(backlogs)
    )
    return [backlog + history for backlog, history in zip(backlogs, histories, strict=True)]


def _cap_sizes_fairly(sizes: Sequence[int], total: int) -> list[int]:
    """Cap all sizes at the highest common limit at which their sum fits into `total` (max-min fairness)."""
    for count, size in enumerate(sorted(sizes)):
        limit = total // (len(sizes) - count)
        if size > limit:
            return [min(one, limit) for one in sizes]
        total -= size
    return list(sizes)


class FeedTrimming:
    """The steward's worker that deletes old entries from change feeds."""

    def __init__(self, meta: TimedMetadata, limits: Limits, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._cap_bytes = limits.feed_bytes_max
        self._retention_ms = int(timings.feed_retention_s * 1000)
        self._poll_s = min(POLL_S, timings.feed_retention_s)

    def worker(self, epoch: int) -> Worker:
        return Worker("feed trimming", partial(self._step, epoch), POLL_S)

    async def _step(self, epoch: int) -> float:
        began = trio.current_time()
        feeds = await read_feeds(self._meta)
        is_behind = False
        for state, allowed in zip(feeds, allowed_bytes_per_feed(feeds, self._cap_bytes), strict=True):
            is_over = state.stored.bytes > allowed
            if is_over or state.feed.full or self._has_outdated_entries(state):
                # Changes that the feed has recorded since it was listed are trimmed in the worker's next step.
                excess = state.feed.bytes - allowed if is_over else 0
                command = TrimFeed(state.feed.bucket_id, self._retention_ms, excess, epoch)
                is_behind |= (await self._meta.commit(command)).more
        elapsed_s = trio.current_time() - began
        return elapsed_s if is_behind else max(self._poll_s, 10 * elapsed_s)

    def _has_outdated_entries(self, state: FeedState) -> bool:
        """Return whether a feed has changes or subscriptions that are not needed any more. The retention time may be
        exceeded by 1%, so that changes are deleted in batches."""
        oldest, is_needed = state.stored.oldest, state.backlog_bytes == state.stored.bytes
        if state.feed.state != "on":
            has_finished = any(not (one.backlog.changes or one.subscription.gap) for one in state.subscriptions)
            return has_finished or not is_needed or not state.subscriptions
        if oldest is None or is_needed:
            return False
        return oldest.revision <= state.feed.floor or state.stored.age_ms > self._retention_ms * 1.01
