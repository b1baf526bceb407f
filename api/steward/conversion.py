"""Converts what a bucket contains after its number of copies was changed.

Each command of the metadata moves a bounded number of references to the bucket's new scheme, and notes how far it is,
so another steward continues there. No data moves here: afterwards `api.steward.repair.re_replication` makes the
missing replicas and drops the surplus ones.
"""

from collections.abc import Callable

import trio

from api.data.nodes import Nodes
from api.steward.repair.throttle import throttled
from cluster.errors import TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import Convert

POLL_S = 2.0
"""How often the steward checks if there is something to convert (chosen)."""

REFERENCES = 1000
"""References that one command moves: the most that it may."""

_log = get_logger("steward")


class BucketConversion:
    """Works while this process is the steward. `on_converted` is called when chunks have got another scheme."""

    def __init__(self, meta: Metadata, nodes: Nodes, timings: Timings, on_converted: Callable[[], object]) -> None:
        self._meta = meta
        self._nodes = nodes
        self._timings = timings
        self._on_converted = on_converted

    async def run(self, epoch: int) -> None:
        """Convert until cancelled, as the steward of that epoch. What fails is tried again."""
        logged = ""
        while True:
            try:
                if (await self._nodes.space.read()).converting:
                    await self.convert(epoch)
                logged = ""
            except TrilithError as error:
                if error.code != logged:
                    _log.info("conversion_interrupted", code=error.code, reason=error.message)
                logged = error.code
            await trio.sleep(POLL_S)

    async def convert(self, epoch: int) -> int:
        """Convert all that there is now; returns the number of references. Raises what the metadata raises."""
        references, more = 0, True
        while more:
            async with throttled():
                deadline = trio.current_time() + self._timings.metadata_deadline_s
                done = await self._meta.commit(Convert(REFERENCES, epoch), deadline=deadline)
            references += done.references
            more = done.more
        if references:
            _log.info("buckets_converted", references=references)
            self._on_converted()
        return references
