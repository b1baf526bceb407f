"""The share of a disk's time that background work gets: repair, verification and compaction.

Rules:
* Background work runs in turns, one at a time, in the order of arrival. Clients never wait for the budget, so a client
  finds at most one turn ahead of it at the disk.
* While clients wait for the disk, the next turn waits, at most three times as long as the last turn took.
* Clients wait behind turns for at most a quarter of the time. Otherwise even a free disk rests, so that a single client
  does not find a turn in each of its pauses.

So background work gets a quarter of the time while clients wait, and all of it otherwise.
"""

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio

from chunkd.protocol.budget_timeout import BEGIN_SHARE, WAIT_SHARE, give_up_at, part_of
from chunkd.protocol.host_ceiling import Direction
from cluster.errors import Unavailable
from cluster.idle import may_sleep
from cluster.limits import CHUNK_BYTES
from cluster.memory import memory_budget

SHARE = 0.25

AVERAGED_S = 1.0
"""The time over which the waits of clients are averaged."""

TRANSFERS_MAX = 8
"""Background transfers in each direction. Each holds up to 8 MiB. The directions have separate limits, because
a transfer into this disk waits for a transfer out of another disk."""

WAITING_MAX = 256
"""Transfers in each direction that wait to begin."""

STALLED_S = 20.0
"""A turn that takes this long shows a fault of the disk."""


class Budget:
    """The budget of one disk."""

    def __init__(self) -> None:
        self._turns = trio.StrictFIFOLock()
        self._most = memory_budget.count(4 * CHUNK_BYTES, TRANSFERS_MAX)
        self._transfers = {"in": trio.Semaphore(self._most), "out": trio.Semaphore(self._most)}
        self._turn_began = math.inf
        self._rest_until = self._yield_until = -math.inf
        self._clients = 0
        self._used_at = trio.current_time()
        self._clients_since = self._clients_s = 0.0
        self._no_clients = trio.lowlevel.ParkingLot()

    @property
    def has_transfers(self) -> bool:
        """Whether background transfers are running."""
        return any(free.value < self._most for free in self._transfers.values())

    @contextmanager
    def client(self) -> Iterator[None]:
        """Mark the time in which a client waits for the disk."""
        self.add_client()
        try:
            yield
        finally:
            self.remove_client()

    @property
    def is_asleep(self) -> bool:
        """Whether routine work leaves the drive alone, because nobody has used it for a while (`cluster.idle`)."""
        return not self._clients and not self.has_transfers and may_sleep(self._used_at)

    def note_use(self) -> None:
        """Note that the drive is awake."""
        self._used_at = trio.current_time()

    def add_client(self) -> None:
        """Note that a client begins to wait for the disk."""
        if not self._clients:
            self._clients_since = trio.current_time()
        self._clients += 1

    def remove_client(self) -> None:
        """Note that the wait of a client has ended."""
        self._clients -= 1
        if not self._clients:
            self._used_at = trio.current_time()
            self._clients_s += self._used_at - self._clients_since
            if self._no_clients:
                self._no_clients.unpark_all()

    @asynccontextmanager
    async def transfer(self, direction: Direction, deadline: float) -> AsyncIterator[float]:
        """Admit a background transfer, and yield the time until which it may wait for turns.

        Raises Unavailable (Overloaded, DiskStalled).
        """
        free, until = self._transfers[direction], part_of(deadline, WAIT_SHARE)
        self._check_progress()
        if free.statistics().tasks_waiting >= WAITING_MAX:
            raise Unavailable("Overloaded", f"{WAITING_MAX} background transfers are waiting", retry_after_s=1.0)
        with give_up_at(part_of(deadline, BEGIN_SHARE)):
            await free.acquire()
        try:
            yield until
        finally:
            free.release()

    @asynccontextmanager
    async def turn(self, until: float = math.inf) -> AsyncIterator[None]:
        """Use the disk for one turn. Raises Unavailable (Overloaded) if the turn does not begin by `until`."""
        with give_up_at(until):
            await self._turns.acquire()
        try:
            with give_up_at(until):
                await self._rest()
            self._turn_began, waited_s = trio.current_time(), self._clients_waited_s()
            try:
                yield
            finally:
                self._end_turn(self._clients_waited_s() - waited_s)
        finally:
            self._turns.release()

    async def _rest(self) -> None:
        if trio.current_time() < self._rest_until:
            await trio.sleep_until(self._rest_until)
        with trio.move_on_at(self._yield_until):
            while self._clients:
                await self._no_clients.park()

    def _end_turn(self, waited_s: float) -> None:
        now, began = trio.current_time(), self._turn_began
        self._rest_until = min(max(self._rest_until, began - AVERAGED_S) + waited_s / SHARE, now + STALLED_S)
        self._yield_until = min(began + (now - began) / SHARE, now + STALLED_S)
        self._turn_began = math.inf

    def _clients_waited_s(self) -> float:
        """The time since the start in which at least one client has waited."""
        return self._clients_s + (trio.current_time() - self._clients_since if self._clients else 0.0)

    def _check_progress(self) -> None:
        if (took_s := trio.current_time() - self._turn_began) >= STALLED_S:
            raise Unavailable("DiskStalled", f"a call to the disk has not returned for {took_s:.0f} s")
