"""Converts the objects of a bucket after the bucket's redundancy scheme or encryption has changed.

Each `ConvertChunks` command moves a bounded number of chunk references to the bucket's new scheme. The command stores a
cursor, from which another steward can continue. Conversion moves no data. Afterwards, repair
(`api.steward.repair.reconciler`) creates the missing replicas and drops the surplus replicas. Versions whose data must
be rewritten are only queued here, for `api.steward.rewrites`.
"""

from collections.abc import Callable
from functools import partial

from api.core.data.nodes import Nodes
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import ConvertChunks

POLL_S = 2.0
"""How often the steward checks for buckets whose objects must be converted to a new redundancy scheme or encryption."""

REFERENCES_PER_COMMAND = 1000
"""Number of chunk references that one `ConvertChunks` command moves. It is the most that the metadata allows."""

_log = get_logger("steward")


class BucketConversion:
    """Converts buckets to their new schemes. `on_converted` is called after the scheme of any chunk has changed."""

    def __init__(self, meta: Metadata, nodes: Nodes, timings: Timings, on_converted: Callable[[], object]) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._on_converted = on_converted

    def worker(self, epoch: int) -> Worker:
        return Worker("conversion", partial(self._step, epoch), POLL_S)

    async def _step(self, epoch: int) -> float:
        if (await self._nodes.space.read()).converting:
            await self.convert_pending_buckets(epoch)
        return POLL_S

    async def convert_pending_buckets(self, epoch: int) -> int:
        """Finish all pending conversions, and return the number of moved chunk references. Raises the errors of the
        metadata client."""
        references, more = 0, True
        while more:
            async with throttled():
                done = await self._meta.commit(ConvertChunks(REFERENCES_PER_COMMAND, epoch))
            references += done.references
            more = done.more
        if references:
            _log.info("buckets_converted", references=references)
            self._on_converted()
        return references
