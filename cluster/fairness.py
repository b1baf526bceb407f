"""Shares a limited resource of one process fairly among its callers.

Two rules apply to each such resource:
* A caller gets more only while it holds less than `HELD_PER_FREE` times the free amount. Part of the resource therefore
  stays free for others, however long a caller keeps its share (the "dynamic threshold" of packet switches).
* Among the waiting callers, the one that holds the least is served first.

A **caller** is a user with all its keys and sessions, or one person who has signed in through an identity provider.
Anonymous requests, failed authentications, upload forms and IAM calls count for the client's address. A connection
beyond a caller's share gets SlowDown, and is closed. A waiting request gets SlowDown if its queue does not move for 5
seconds (20 with little memory), or after 40 seconds in all.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from math import inf

import trio

HELD_PER_FREE = 8
"""The largest allowed ratio of the amount of a resource that one caller holds to the amount that is still free. So a
single caller can get at most eight ninths of a resource."""

QUEUE_WAIT_S_MAX = 40.0
"""The longest time that a task waits for a `FairSemaphore` slot while the queue is making progress. Clients time out
after 60 s."""

BACKGROUND_CALLER = ""
"""The caller id of background work that belongs to no request. This caller may use an entire resource."""

current_caller = ContextVar("caller", default=BACKGROUND_CALLER)
"""The caller on whose behalf the current task runs. Tasks that a request starts inherit the value."""

drive_stalled_at = trio.lowlevel.RunVar("drive_stalled_at", default=-inf)
"""When this process last found a stalled drive. The requests that wait for that drive keep their resources, so a queue
that makes no progress meanwhile does not indicate an overload."""

_RECHECK_S = 1.0
"""How often a task waiting on a `FairSemaphore` checks for slots that became free without a call to `release`."""


def is_within_fair_share(caller: str, held: int, free: int) -> bool:
    """Return whether a caller that holds the amount `held` of a resource may acquire more, given the `free` amount."""
    return free > 0 and (held < HELD_PER_FREE * free or caller == BACKGROUND_CALLER)


class FairQueue[T]:
    """A queue that keeps one FIFO list per caller. `held` maps each caller to the amount that it currently holds."""

    def __init__(self, held: Mapping[str, int]) -> None:
        self._held = held
        self.callers: dict[str, OrderedDict[T, None]] = {}
        self.length = 0

    def add(self, caller: str, item: T) -> None:
        """Append an item to the caller's list."""
        self.callers.setdefault(caller, OrderedDict())[item] = None
        self.length += 1

    def remove(self, caller: str, item: T) -> None:
        """Remove an item. Its caller moves behind the others, so that callers with equal amounts take turns."""
        items = self.callers.pop(caller)
        del items[item]
        self.length -= 1
        if items:
            self.callers[caller] = items

    def next_item_to_serve(self) -> tuple[str, T]:
        """Return the waiting caller that currently holds the smallest share of the resource, and that caller's oldest
        item. The queue must not be empty."""
        caller = next((one for one in self.callers if one not in self._held), None)
        if caller is None:
            caller = min(self.callers, key=self._held.__getitem__)
        return caller, next(iter(self.callers[caller]))


class FairSemaphore:
    """A semaphore that limits each caller's share, and serves the waiting caller with the fewest slots first.

    `most` returns the total number of slots. `idle` returns the number of acquired slots that do not count against the
    total.
    """

    def __init__(self, most: Callable[[], int], idle: Callable[[], int] = lambda: 0) -> None:
        self.most = most
        self._idle = idle
        self.taken = 0
        self.held: dict[str, int] = {}
        self.waiting = FairQueue[trio.Event](self.held)
        self._served_at = -inf  # when the last waiting task got a slot

    def acquire_nowait(self, caller: str, most: int | None = None) -> bool:
        """Acquire a slot without waiting, and return whether that succeeded. `most` overrides the total for this
        call."""
        most = self.most() if most is None else most
        if caller in self.waiting.callers or (2 * self.taken >= most and not self._may_acquire_slot(caller, most)):
            return False
        self.held[caller] = self.held.get(caller, 0) + 1
        self.taken += 1
        return True

    async def acquire(self, caller: str, deadline: float, *, follows_queue: bool = False) -> bool:
        """Wait for a slot, and return False if the deadline passes first. A cancelled call holds no slot.

        With `follows_queue`, the timeout restarts whenever another task gets a slot or a drive is stalled, up to
        `QUEUE_WAIT_S_MAX` in total.
        """
        granted, began = trio.Event(), trio.current_time()
        wait_s = deadline - began
        self.waiting.add(caller, granted)
        try:
            self._grant_slots_to_waiters()
            while not granted.is_set() and (now := trio.current_time()) < deadline:
                with trio.move_on_at(min(deadline, now + _RECHECK_S)):
                    await granted.wait()
                self._grant_slots_to_waiters()
                if follows_queue:
                    since = max(self._served_at, drive_stalled_at.get())
                    deadline = max(deadline, min(since + wait_s, began + QUEUE_WAIT_S_MAX))
        except BaseException:
            if granted.is_set():
                self.release(caller)
            raise
        finally:
            if not granted.is_set():
                self.waiting.remove(caller, granted)
        return granted.is_set()

    def release(self, caller: str) -> None:
        """Release one of the caller's slots."""
        self.taken -= 1
        if left := self.held.pop(caller) - 1:
            self.held[caller] = left
        if self.waiting.length:
            self._grant_slots_to_waiters()

    def _may_acquire_slot(self, caller: str, most: int) -> bool:
        busy = max(0, self.taken - self._idle())
        return is_within_fair_share(caller, min(busy, self.held.get(caller, 0)), most - busy)

    def _grant_slots_to_waiters(self) -> None:
        while self.waiting.length:
            caller, granted = self.waiting.next_item_to_serve()
            if not self._may_acquire_slot(caller, self.most()):
                return
            self.waiting.remove(caller, granted)
            self.held[caller] = self.held.get(caller, 0) + 1
            self.taken += 1
            self._served_at = trio.current_time()
            granted.set()
