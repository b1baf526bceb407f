"""Divides the time of the event loop among callers.

In each round the loop runs every task that is ready. So beside a caller with 500 ready tasks, each step of another
caller's request waits for 500 steps. Therefore a caller needs a turn to begin a request or to move a piece of a body,
and gets only a few turns in each round. The rounds of an idle loop take no time, so turns limit neither the throughput
nor the number of requests that wait for disks and clients.
"""

import trio

TURNS_PER_ROUND = 4
"""More turns make the rounds longer, and fewer make the batches of reads and commits smaller."""


class Turns:
    """The turns of one caller. It has no task of its own: in each round, one of the waiting tasks wakes the next."""

    def __init__(self) -> None:
        self._left = TURNS_PER_ROUND
        self._waiting = trio.lowlevel.ParkingLot()
        self._waker: trio.lowlevel.Task | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no task waits."""
        return self._waker is None

    async def take(self) -> None:
        """Take a turn. This only yields if the caller has none left."""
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
