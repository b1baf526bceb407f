"""Acquires and renews the steward's lease and its share of the slices (the parts into which background work is divided
among stewards). A process runs the workers for each of them as long as it holds it.

No clock can prevent two processes from acting as the holder at the same time, and safety does not depend on a clock.
The metadata refuses the commands of a replaced steward by their epoch (`metaraft.state.lease`,
`metaraft.state.slices`).
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

import trio

from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import Worker, run_workers
from cluster.errors import Refused, TrilithError
from cluster.idle import is_idle, process_idle_since, sleep_while_idle, wait_out_stall
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.wall_clock import is_wall_clock_synchronized
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.results import ShareGranted
from metaraft.protocol.slices import ALL_SLICES, NO_SHARE, STEWARD_REST_MS_MAX, Share

RENEW_INTERVAL_S = STEWARD_LEASE_MS / 1000 / 3
"""How often the lease is renewed, so that two renewals may fail before it expires. A process that waits for the lease
retries at the same interval."""

IDLE_RENEW_INTERVAL_S = 300.0
"""How often an idle steward renews its extended lease: a third of the longest extension (`STEWARD_REST_MS_MAX`).

If a cluster has only one steward, it renews only at midnight while it is idle. The state machine's clock advances only
with commands, so a power failure then loses the time that has passed on that clock since the last command.
"""

REST_AFTER_S = 12.0
"""How long after its last activity a steward switches to an extended lease and rare renewals. By then the other
stewards are idle too, and a failed steward's assignment of background work has expired."""

MIDNIGHT_MARGIN_S = 1.0
"""An idle steward also renews its lease this long after each midnight. The margin is needed because the steward only
estimates the leader's time."""

type Work = Callable[[int], Awaitable[None]]
type ShareWorkers = Callable[[Share], Sequence[Worker]]

_log = get_logger("steward")


@dataclass(frozen=True, slots=True)
class _WorkUnderEpoch:
    """The background work that a steward runs under one epoch of its lease or of its work assignment, with the means to
    stop that work."""

    epoch: int
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    must_stop: trio.Event = field(default_factory=trio.Event)


class StewardLease:
    """Acquires and renews the lease and a share of the background work for one steward process, under its node's name.

    `states` receives the states of the share's workers. `wall` returns the time of the wall clock.
    """

    def __init__(
        self,
        holder: str,
        meta: TimedMetadata,
        timings: Timings,
        states: WorkerStates | None = None,
        wall: Callable[[], float] | None = None,
    ) -> None:
        self._holder = holder
        self._wall = wall
        self._meta = MetaCalls(meta, timings)
        self._timings = timings
        self._states = states
        self._leading: _WorkUnderEpoch | None = None
        self._sharing: _WorkUnderEpoch | None = None
        self._share = NO_SHARE
        self._has_stopped = trio.Event()
        self._last_logged_code = ""
        self._was_synchronized = False

    async def hold(self, work: Work, share_workers: ShareWorkers) -> None:
        """Run `work(epoch)` while this process holds the lease, and run the `share_workers` for each share of the
        background work that it is assigned, until cancelled.

        The work is cancelled when the lease is lost. If `work` detects the loss first, it returns.
        """
        async with trio.open_nursery() as nursery:
            while True:
                self._has_stopped, leading, sharing = trio.Event(), self._leading, self._sharing
                self._was_synchronized = self._was_synchronized or is_wall_clock_synchronized()
                share, rest_ms, quiet_since = self._share, self._idle_lease_extension_ms(), process_idle_since()
                try:
                    granted = await self._renew_lease_and_share(rest_ms)
                except TrilithError as error:
                    self._log_failure(error.code, error.message)
                    if not isinstance(error, Refused):
                        await trio.sleep(self._timings.reconnect_s)
                        continue
                    granted = ShareGranted(0, NO_SHARE)
                self._update_lease_work(nursery, leading, granted.lease_epoch, work)
                self._update_share_work(nursery, sharing, granted, share_workers)
                rests = bool(rest_ms) and granted.share == share and process_idle_since() == quiet_since
                is_kept = rests or granted.share.slices == ALL_SLICES
                await self._wait_until_renewal_due(may_doze=is_kept and not granted.must_stop)

    def _idle_lease_extension_ms(self) -> int | None:
        """Return the lease extension that an idle steward requests, in milliseconds, or None if it does not apply.

        The only steward of a cluster requests none: no other process waits for its lease, and an extension would delay
        its restart.
        """
        if not is_idle() or self._sharing is None or self._share.slices == ALL_SLICES:
            return None
        return STEWARD_REST_MS_MAX if trio.current_time() >= process_idle_since() + REST_AFTER_S else 0

    async def _wait_until_renewal_due(self, *, may_doze: bool) -> None:
        # Commit a lease renewal just after midnight: restored copies of archived objects expire at midnight, and
        # readers take the current time from the last committed command.
        day_s, now_s = self._timings.lifecycle_day_s, self._meta.client.state_time_ms / 1000
        if self._wall and abs(now_s - self._wall()) > TOLERANCE_MS / 1000:  # dates then follow the wall clock
            now_s = self._wall()
        after_midnight = trio.current_time() + (MIDNIGHT_MARGIN_S - now_s) % day_s
        with trio.move_on_after(RENEW_INTERVAL_S):
            await self._has_stopped.wait()
        is_only_steward = self._share.slices == ALL_SLICES
        idle_s = math.inf if is_only_steward else IDLE_RENEW_INTERVAL_S
        with trio.move_on_after(idle_s), trio.move_on_at(after_midnight):
            while may_doze and is_idle() and not self._has_stopped.is_set():
                await sleep_while_idle(0)
                if is_only_steward:
                    await wait_out_stall()
                # A downtime is counted by the first command after the clock has become synchronized.
                if not self._was_synchronized and is_wall_clock_synchronized():
                    return

    async def _renew_lease_and_share(self, rest_ms: int | None) -> ShareGranted:
        epoch = 0 if self._leading is None else self._leading.epoch
        command = RenewShare(self._holder, epoch, self._share.epoch, self._sharing is not None, rest_ms)
        granted = await self._meta.commit(command)
        if not granted.lease_epoch:
            self._log_failure("StewardshipHeld", "another steward holds the lease")
        return granted

    def _log_failure(self, code: str, reason: str) -> None:
        if code != self._last_logged_code and self._leading is None:
            _log.info("lease_not_acquired", code=code, reason=reason)
        elif code != self._last_logged_code:
            _log.info("lease_not_renewed", code=code, reason=reason)
        self._last_logged_code = code

    # ---- the lease

    def _update_lease_work(self, nursery: trio.Nursery, run: _WorkUnderEpoch | None, epoch: int, work: Work) -> None:
        """Start or cancel the work that only the lease holder does, to match the result of a lease renewal. `run` is
        the work that was running when the renewal began."""
        if epoch:
            self._last_logged_code = ""
        if run is None and epoch:
            self._leading = _WorkUnderEpoch(epoch)
            nursery.start_soon(self._run_lease_work, self._leading, work)
        elif run is not None and run.epoch != epoch:
            run.scope.cancel()

    async def _run_lease_work(self, run: _WorkUnderEpoch, work: Work) -> None:
        _log.info("lease_acquired", epoch=run.epoch)
        with run.scope:
            await work(run.epoch)
        _log.warning("lease_lost", epoch=run.epoch)
        self._leading = None

    # ---- this steward's share of the background work

    def _update_share_work(
        self, nursery: trio.Nursery, run: _WorkUnderEpoch | None, granted: ShareGranted, make: ShareWorkers
    ) -> None:
        """Start or stop the workers for this steward's part of the background work, to match the result of a lease
        renewal. `run` is the work that was running when the renewal began."""
        self._share = share = granted.share
        if run is None:
            if share.slices:
                _log.info("slices_acquired", slices=share.slices.bit_count(), epoch=share.epoch)
                self._sharing = _WorkUnderEpoch(share.epoch)
                nursery.start_soon(self._run_share_workers, self._sharing, make(share))
        elif run.epoch != share.epoch:
            _log.warning("slices_lost", epoch=run.epoch)
            run.scope.cancel()
        elif granted.must_stop:
            run.must_stop.set()

    async def _run_share_workers(self, run: _WorkUnderEpoch, workers: Sequence[Worker]) -> None:
        async def stop_gracefully() -> None:
            await run.must_stop.wait()
            for worker in workers:
                await worker.finish()
            run.scope.cancel()

        with run.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stop_gracefully)
                await run_workers(workers, self._timings, self._states)
                nursery.cancel_scope.cancel()
        self._sharing = None
        if run.scope.cancel_called:
            self._has_stopped.set()
