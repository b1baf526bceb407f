"""Makes up for the garbage collection that a cluster has missed because it was switched off.

A sleeping cluster postpones this work until midnight (`cluster.idle`), which a server that is off at night never
reaches. And a new steward has no old samples of the revision, so its horizon would take `timings.horizon_s` to move.
The metadata therefore stores the date of the last round.

Lifecycle rules and the scrub also make up for their work within minutes of a start. The trash follows after ten
minutes, and the search for orphans once the horizon has passed the start.
"""

import math

import trio

from api.core.data.nodes import Nodes
from api.steward.horizon import round_period_s
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.chunks import MarkGarbage, mark_garbage_cursor
from metaraft.protocol.locks import DAY_MS
from metaraft.protocol.queries.chunks import CountGarbage, GetSpace

_DAEMONS_WAIT_S = 20.0
"""How long the first round waits for all chunk daemons. A later daemon deletes its garbage one horizon later."""

_DOWNTIME_S_MIN = 600.0
"""A shorter time without a round is a restart or a failover, during which downloads and uploads may have continued."""


def first_full_round_s(timings: Timings) -> float:
    """Return how long after its start a steward has a horizon that is newer than that start."""
    return timings.horizon_s + 3 * round_period_s(timings, nearly_full=False)


class CatchUp:
    """Finds the work that was missed before this steward's first round. Garbage below the revision `horizon` is due."""

    def __init__(self, meta: MetaCalls, nodes: Nodes, timings: Timings) -> None:
        self.horizon = 0
        self._meta = meta
        self._nodes = nodes
        self._timings = timings
        self._collected_ms: int | None = None
        self._wake_at = math.inf

    async def find_old_garbage(self, epoch: int) -> None:
        """Set `horizon` if the last round was over a horizon ago, so that all unreferenced chunks are that old.

        Call it before each round. Only the first call has an effect. Raises the errors of the metadata client.
        """
        if self._collected_ms is not None:
            return
        space, began = (await self._meta.read(GetSpace())).space, trio.current_time()
        if space.collected_ms and space.clock is not None:
            age_s = abs(space.clock.latest_ms - space.collected_ms) / 1000
            is_old = age_s >= max(self._timings.horizon_s, _DOWNTIME_S_MIN)
            if is_old and (await self._meta.read(CountGarbage(space.revision + 1))).chunks:
                # A daemon deletes only under a revision above the one that it got after its start. Marking creates one.
                with trio.move_on_after(_DAEMONS_WAIT_S):
                    while not self._nodes.are_all_introduced():  # noqa: ASYNC110 - the daemons are polled
                        await trio.sleep(0.5)
                await self._meta.commit(MarkGarbage(space.horizon, 1, mark_garbage_cursor(space.horizon), epoch))
                self.horizon = (await self._meta.read(GetSpace())).space.revision
            self._wake_at = began + first_full_round_s(self._timings)
        self._collected_ms = space.collected_ms

    async def is_midnight_work_due(self) -> bool:
        """Return True once, when the horizon has passed this steward's start, if no round had run earlier that day."""
        if trio.current_time() < self._wake_at:
            return False
        clock = (await self._meta.read(GetSpace())).space.clock
        self._wake_at = math.inf
        return clock is not None and clock.latest_ms // DAY_MS != (self._collected_ms or 0) // DAY_MS
