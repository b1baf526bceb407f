"""The steward's lease. A process acquires the lease when it is free, and works until it loses the lease.

No clock can prevent two processes from acting as the holder at the same time, and safety does not depend on one. The
metadata refuses the commands of a replaced steward by their epoch (`metaraft.protocol.commands.steward.AcquireLease`).
"""

from collections.abc import Awaitable, Callable

import trio

from cluster.errors import Refused, TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.model import STEWARD_LEASE_MS

RENEW_S = STEWARD_LEASE_MS / 1000 / 3
"""Two renewals may fail before the lease ends. A process that waits for the lease retries at the same interval."""

_log = get_logger("steward")


class StewardLease:
    """One process's claim to the lease, under its node's name."""

    def __init__(self, holder: str, meta: Metadata, timings: Timings) -> None:
        self._holder = holder
        self._meta = MetaCalls(meta, timings)
        self._timings = timings

    async def hold(self, work: Callable[[int], Awaitable[None]]) -> None:
        """Acquire the lease and run `work(epoch)`, in a loop.

        The work is cancelled when the lease is lost. If `work` notices the loss first, it returns.
        """
        while True:
            epoch = await self._acquire()
            _log.info("lease_acquired", epoch=epoch)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._renew, epoch, nursery.cancel_scope)
                await work(epoch)
                nursery.cancel_scope.cancel()
            _log.warning("lease_lost", epoch=epoch)

    async def _acquire(self) -> int:
        logged = ""
        while True:
            try:
                return await self._commit(0)
            except TrilithError as error:
                if error.code != logged:
                    _log.info("lease_not_acquired", code=error.code, reason=error.message)
                logged = error.code
                await trio.sleep(RENEW_S if isinstance(error, Refused) else self._timings.reconnect_s)

    async def _renew(self, epoch: int, work: trio.CancelScope) -> None:
        logged, wait_s = "", RENEW_S
        while True:
            await trio.sleep(wait_s)
            try:
                await self._commit(epoch)
                logged, wait_s = "", RENEW_S
            except TrilithError as error:
                if error.code != logged:
                    _log.info("lease_not_renewed", code=error.code, reason=error.message)
                if isinstance(error, Refused):
                    work.cancel()
                    return
                logged, wait_s = error.code, self._timings.reconnect_s

    async def _commit(self, epoch: int) -> int:
        done = await self._meta.commit(AcquireLease(self._holder, epoch))
        return done.epoch
