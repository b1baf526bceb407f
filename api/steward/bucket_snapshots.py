"""The steward's worker for bucket snapshots and histories. It takes scheduled snapshots, and frees the versions that no
snapshot or history covers.

The state machine decides what is due and keeps the cursor, so the worker has no state, and another steward neither
repeats nor misses a snapshot. Buckets are served round-robin, one command each.
"""

from functools import partial

import trio

from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker
from api.steward.lifecycle import SLEEP_PER_COMMAND
from cluster.errors import suppress_refused
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.bucket_snapshots import MaintainSnapshots
from metaraft.protocol.queries.bucket_snapshots import ListSnapshotSummaries

POLL_S = 2.0
"""How often the steward checks for buckets with snapshot work that is due."""


class SnapshotMaintenance:
    """The steward's worker that takes scheduled bucket snapshots and frees the versions that have expired from them."""

    def __init__(self, meta: Metadata, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)

    def worker(self, epoch: int) -> Worker:
        return Worker("past", partial(self.step, epoch), POLL_S)

    async def step(self, epoch: int) -> float:
        """Do snapshot work for about `POLL_S`, or until nothing is due, and return the seconds until the next step.

        Raises the errors of the metadata client.
        """
        began = trio.current_time()
        pages = await self._meta.all_pages(ListSnapshotSummaries())
        due = [summary.bucket.name for page in pages for summary in page.pasts if summary.due]
        # Poll less often if listing is slow, as with thousands of buckets.
        pause_s = max(POLL_S, 10 * (trio.current_time() - began))
        until = trio.current_time() + pause_s
        while due:
            due = [bucket for bucket in due if await self._maintain_bucket(bucket, epoch)]
            if trio.current_time() >= until:
                return 0.0
        return until - trio.current_time()

    async def _maintain_bucket(self, bucket: str, epoch: int) -> bool:
        """Commit one snapshot maintenance command for a bucket, and return whether the bucket has more expired versions
        to free."""
        with suppress_refused("NoSuchBucket"):
            async with throttled(SLEEP_PER_COMMAND):
                return (await self._meta.commit(MaintainSnapshots(bucket, epoch))).more
        return False
