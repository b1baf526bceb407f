"""Shares the time of the event loop fairly among callers.

In each round, the event loop runs every task that is ready. So if one caller has 500 ready tasks, each step of another
caller's request waits for 500 steps. To prevent this, a caller needs a turn to begin a request or to transfer a piece
of a body, and gets only a few turns in each round. The rounds of an idle loop take no time, so turns limit neither the
throughput nor the number of requests that wait for disks and clients.
"""

import trio

TURNS_PER_ROUND = 4
"""The number of steps (starting a request, or transferring a piece of a body) that each caller may run in one iteration
of the event loop.

A higher number makes the iterations longer. A lower number makes the batches of metadata reads and commits smaller.
"""


class CallerEventLoopShare:
    """Limits how many tasks of one caller proceed in each round of the event loop.

    No background task is needed: in each round, one of the waiting tasks wakes the tasks for the next round.
    """

    def __init__(self) -> None:
        self._left = TURNS_PER_ROUND
        self._waiting = trio.lowlevel.ParkingLot()
        self._waker: trio.lowlevel.Task | None = None

    @property
    def is_idle(self) -> bool:
        """Whether none of this caller's tasks is waiting to be scheduled."""
        return self._waker is None

    async def wait_until_scheduled(self) -> None:
        """Wait until the caller may run another step. Yields to the event loop only if the caller has already run
        `TURNS_PER_ROUND` steps in this iteration of the loop."""
        if self._left:
            self._left -= 1
            return
        task = trio.lowlevel.current_task()
        if self._waker is None:
            self._waker = task
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            await self._waiting.park()
        if self._waker is task:
            woken = self._waiting.unpark(count=TURNS_PER_ROUND)
            self._left = TURNS_PER_ROUND - len(woken)
            self._waker = None if self._left else woken[-1]
