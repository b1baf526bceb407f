"""Lets many tasks call the metadata at the same moment, so that their calls share one round of Raft."""

import trio

SIZE = 48
WAIT_S = 0.1
"""A burst begins when it has `SIZE` tasks, or when no task has joined for that long (chosen)."""


class Bursts:
    """The tasks that wait for the next burst."""

    def __init__(self) -> None:
        self._next = trio.Event()
        self._timer = trio.CancelScope()
        self._size = 0

    async def join(self) -> None:
        """Return together with other tasks. The first task of a burst waits for the timer, and wakes the others."""
        self._size += 1
        self._timer.deadline = trio.current_time() + (WAIT_S if self._size < SIZE else 0)
        if self._size > 1:
            await self._next.wait()
            return
        try:
            with self._timer:
                await trio.sleep_forever()
        finally:
            self._next.set()
            self._next, self._timer, self._size = trio.Event(), trio.CancelScope(), 0
