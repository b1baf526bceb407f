"""Limits the share of a disk's time that background work gets: repair, verification and compaction.

Rules:
* Background work runs in turns (time slices), one at a time, in order of arrival. Clients never wait for the budget, so
  a client has at most one turn ahead of it at the disk.
* While clients wait for the disk, the next turn is delayed, by at most three times the duration of the last turn.
* Clients wait behind turns for at most a quarter of the time. Beyond that, background work pauses even if the disk is
  free, so that a turn does not start in every gap between the requests of a single client.

So background work gets a quarter of the disk's time while clients wait, and all of it otherwise.
"""

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio

from chunkd.protocol.budget_timeout import BEGIN_SHARE, WAIT_SHARE, give_up_at, partial_deadline
from chunkd.protocol.host_ceiling import Direction
from cluster.errors import Unavailable
from cluster.idle import may_drive_spin_down
from cluster.limits import CHUNK_BYTES
from cluster.memory import memory_budget

BACKGROUND_SHARE = 0.25

AVERAGING_WINDOW_S = 1.0
"""The time window over which the clients' waiting time is averaged."""

TRANSFERS_MAX = 8
"""Maximum number of concurrent background transfers in each direction. Each transfer holds up to 8 MiB. The directions
have separate limits, because a transfer into this disk waits for a transfer out of another disk."""

WAITING_MAX = 256
"""Maximum number of background transfers in each direction that wait to start."""

STALLED_S = 20.0
"""The disk counts as stalled if one time slice of background work takes this long."""


class DiskBudget:
    """Schedules the background work of one disk, so that it does not slow down client requests."""

    def __init__(self) -> None:
        self._turns = trio.StrictFIFOLock()
        self._transfers_max = memory_budget.count_fitting_in_budget(4 * CHUNK_BYTES, TRANSFERS_MAX)
        self._transfers = {"in": trio.Semaphore(self._transfers_max), "out": trio.Semaphore(self._transfers_max)}
        self._turn_began = math.inf
        self._rest_until = self._yield_until = -math.inf
        self._clients = 0
        self._used_at = trio.current_time()
        self._clients_since = self._clients_s = 0.0
        self._no_clients = trio.lowlevel.ParkingLot()

    @property
    def has_background_transfers(self) -> bool:
        """Whether background transfers are running."""
        return any(free.value < self._transfers_max for free in self._transfers.values())

    @contextmanager
    def client_waiting(self) -> Iterator[None]:
        """Record that a client is waiting for the disk for the duration of the `with` block."""
        self.add_waiting_client()
        try:
            yield
        finally:
            self.remove_waiting_client()

    @property
    def is_drive_asleep(self) -> bool:
        """Whether the drive has been unused for so long that routine work should not wake it (`cluster.idle`)."""
        return not self._clients and not self.has_background_transfers and may_drive_spin_down(self._used_at)

    def record_drive_use(self) -> None:
        """Record that the drive was just used, and is therefore awake."""
        self._used_at = trio.current_time()

    def add_waiting_client(self) -> None:
        """Record that a client has started to wait for the disk."""
        if not self._clients:
            self._clients_since = trio.current_time()
        self._clients += 1

    def remove_waiting_client(self) -> None:
        """Record that a client has stopped waiting for the disk."""
        self._clients -= 1
        if not self._clients:
            self._used_at = trio.current_time()
            self._clients_s += self._used_at - self._clients_since
            if self._no_clients:
                self._no_clients.unpark_all()

    @asynccontextmanager
    async def admit_transfer(self, direction: Direction, deadline: float) -> AsyncIterator[float]:
        """Admit a background transfer, and yield the time until which the transfer may wait for the disk.

        Raises Unavailable if the transfer cannot start in time (Overloaded) or the disk hangs (DiskStalled).

        Failing before the deadline lets the steward retry, so a busy disk is not mistaken for a failed one. Background
        transfers do not count against `limits.transfers_max`.
        """
        free, until = self._transfers[direction], partial_deadline(deadline, WAIT_SHARE)
        self._check_disk_not_stalled()
        if free.statistics().tasks_waiting >= WAITING_MAX:
            raise Unavailable(
                "Overloaded",
                f"the disk is overloaded: {WAITING_MAX} background transfers are waiting",
                retry_after_s=1.0,
            )
        with give_up_at(partial_deadline(deadline, BEGIN_SHARE)):
            await free.acquire()
        try:
            yield until
        finally:
            free.release()

    @asynccontextmanager
    async def reserve_time_slice(self, until: float = math.inf) -> AsyncIterator[None]:
        """Reserve the disk for one time slice of background work.

        Raises Unavailable (Overloaded) if the time slice does not start by `until`.
        """
        with give_up_at(until):
            await self._turns.acquire()
        try:
            with give_up_at(until):
                await self._yield_to_clients()
            self._turn_began, waited_s = trio.current_time(), self._clients_waited_s()
            try:
                yield
            finally:
                self._end_time_slice(self._clients_waited_s() - waited_s)
        finally:
            self._turns.release()

    async def _yield_to_clients(self) -> None:
        if trio.current_time() < self._rest_until:
            await trio.sleep_until(self._rest_until)
        with trio.move_on_at(self._yield_until):
            while self._clients:
                await self._no_clients.park()

    def _end_time_slice(self, waited_s: float) -> None:
        now, began = trio.current_time(), self._turn_began
        self._rest_until = min(
            max(self._rest_until, began - AVERAGING_WINDOW_S) + waited_s / BACKGROUND_SHARE, now + STALLED_S
        )
        self._yield_until = min(began + (now - began) / BACKGROUND_SHARE, now + STALLED_S)
        self._turn_began = math.inf

    def _clients_waited_s(self) -> float:
        """Return the total time since startup during which at least one client was waiting for the disk."""
        return self._clients_s + (trio.current_time() - self._clients_since if self._clients else 0.0)

    def _check_disk_not_stalled(self) -> None:
        if (took_s := trio.current_time() - self._turn_began) >= STALLED_S:
            raise Unavailable("DiskStalled", f"the disk is stalled: an I/O call has not returned for {took_s:.0f} s")
