"""Divides a limited resource of one process among its callers.

Two rules apply to each such resource:
* A caller gets more only while it holds less than `HELD_PER_FREE` times what is free. So some of the resource stays
  free for others, however long a caller keeps what it has (the "dynamic threshold" of packet switches).
* Of the callers that wait, the one that holds least is served first.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from math import inf

import trio

HELD_PER_FREE = 8
"""A caller that is alone gets eight ninths of a resource."""

ADVANCING_S = 40.0
"""How long a task waits in a queue that advances. Clients give up after 60 s."""

OWN_WORK = ""
"""The caller of work that belongs to no request. It may use all of a resource."""

current_caller = ContextVar("caller", default=OWN_WORK)
"""The caller for whom this task works. The tasks that a request starts inherit it."""

_RECHECK_S = 1.0
"""How often a waiting task looks for slots that became free without a release."""


def is_within_share(caller: str, held: int, free: int) -> bool:
    """Whether a caller that has `held` of a resource may take some of what is `free`."""
    return free > 0 and (held < HELD_PER_FREE * free or caller == OWN_WORK)


class FairQueue[T]:
    """Waiting items, in order for each caller. `held` has the amount of each caller that holds something."""

    def __init__(self, held: Mapping[str, int]) -> None:
        self._held = held
        self.callers: dict[str, OrderedDict[T, None]] = {}
        self.length = 0

    def add(self, caller: str, item: T) -> None:
        """Append an item."""
        self.callers.setdefault(caller, OrderedDict())[item] = None
        self.length += 1

    def remove(self, caller: str, item: T) -> None:
        """Remove an item. Its caller moves behind the others, so that callers with equal amounts take turns."""
        items = self.callers.pop(caller)
        del items[item]
        self.length -= 1
        if items:
            self.callers[caller] = items

    def first(self) -> tuple[str, T]:
        """The caller that holds least, and its oldest item. The queue must not be empty."""
        caller = next((one for one in self.callers if one not in self._held), None)
        if caller is None:
            caller = min(self.callers, key=self._held.__getitem__)
        return caller, next(iter(self.callers[caller]))


class FairSlots:
    """A semaphore with the two rules. `most` returns the number of slots, and `idle` the number of taken slots that do
    not count against it."""

    def __init__(self, most: Callable[[], int], idle: Callable[[], int] = lambda: 0) -> None:
        self.most = most
        self._idle = idle
        self.taken = 0
        self.held: dict[str, int] = {}
        self.waiting = FairQueue[trio.Event](self.held)
        self._served_at = -inf  # when the last waiting task got a slot

    def take_nowait(self, caller: str, most: int | None = None) -> bool:
        """Take a slot if the caller may have one at once. `most` replaces the number of slots for this call."""
        most = self.most() if most is None else most
        if caller in self.waiting.callers or (2 * self.taken >= most and not self._has_room(caller, most)):
            return False
        self.held[caller] = self.held.get(caller, 0) + 1
        self.taken += 1
        return True

    async def take(self, caller: str, deadline: float, *, follows_queue: bool = False) -> bool:
        """Wait for a slot; False if the deadline comes first. After a cancellation no slot is taken.

        With `follows_queue` the wait begins again whenever another task is served, for `ADVANCING_S` at most.
        """
        granted, began = trio.Event(), trio.current_time()
        wait_s = deadline - began
        self.waiting.add(caller, granted)
        try:
            self._grant()
            while not granted.is_set() and (now := trio.current_time()) < deadline:
                with trio.move_on_at(min(deadline, now + _RECHECK_S)):
                    await granted.wait()
                self._grant()
                if follows_queue:
                    deadline = max(deadline, min(self._served_at + wait_s, began + ADVANCING_S))
        except BaseException:
            if granted.is_set():
                self.release(caller)
            raise
        finally:
            if not granted.is_set():
                self.waiting.remove(caller, granted)
        return granted.is_set()

    def release(self, caller: str) -> None:
        """Give a slot back."""
        self.taken -= 1
        if left := self.held.pop(caller) - 1:
            self.held[caller] = left
        if self.waiting.length:
            self._grant()

    def _has_room(self, caller: str, most: int) -> bool:
        busy = max(0, self.taken - self._idle())
        return is_within_share(caller, min(busy, self.held.get(caller, 0)), most - busy)

    def _grant(self) -> None:
        while self.waiting.length:
            caller, granted = self.waiting.first()
            if not self._has_room(caller, self.most()):
                return
            self.waiting.remove(caller, granted)
            self.held[caller] = self.held.get(caller, 0) + 1
            self.taken += 1
            self._served_at = trio.current_time()
            granted.set()
