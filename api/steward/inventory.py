"""Writes the inventory reports that are due. Inventories are served round-robin, one file each.

The worker does not poll: the query for running jobs also returns when an inventory is due.

A report reads a snapshot `auto-inventory-...`, which is removed at its end. The position is saved after each file, so
another steward can continue. A report waits up to an hour for unavailable disks or members, and fails at once for a
missing permission or an exceeded quota. A scheduled report that fails before its first file is retried after an hour.
Of two reports in the same minute, the second replaces the manifest of the first.
"""

import time
from functools import partial

import trio

from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.runtime.workers.worker import Worker, record_step_progress
from cluster.config import Config
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.queries.inventory import ListInventories
lazy from api.steward.report_steps import ReportSteps

_WAIT_S = 600.0
"""Maximum time that one step of the idle worker waits, so that the status can distinguish it from a step that hangs."""

_BACKOFF_S_MAX = 10.0


class InventoryReports:
    """The steward's worker that writes inventory reports. It sleeps until `wake_if_due` wakes it."""

    def __init__(self, config: Config, meta: AccessMetadata, sealer: Sealer, writer: Writer, reader: Reader) -> None:
        self._meta = MetaCalls(meta, config.timings)
        self._parts = config, meta, sealer, writer, reader
        self._due = trio.Event()
        self._polled_s = time.time()

    def wake_if_due(self, due_ms: int | None) -> None:
        """Wake the worker if `due_ms`, the time of the next inventory, has been reached, or if the clock was set
        back."""
        before_s, self._polled_s = self._polled_s, time.time()
        if due_ms is not None and (due_ms <= self._polled_s * 1000 or self._polled_s < before_s):
            self._due.set()

    def worker(self, epoch: int) -> Worker:
        self._due.set()  # run a first step immediately, so that the status has a result for this worker
        return Worker("inventory", partial(self._step, epoch), _BACKOFF_S_MAX)

    async def _step(self, epoch: int) -> float:
        record_step_progress(_WAIT_S)
        with trio.move_on_after(_WAIT_S):
            await self._due.wait()
        if self._due.is_set() and not await self.advance_due_inventories(epoch):
            self._due = trio.Event()
        return 0.0

    async def advance_due_inventories(self, epoch: int) -> bool:
        """Run one step of each inventory that is due, and return whether any made progress."""
        pages, now_ms = await self._meta.all_pages(ListInventories()), int(time.time() * 1000)
        due = [(bucket, one) for page in pages for bucket, one in page.inventories if one.is_due(now_ms)]
        if not due:
            return False
        steps, has_advanced = ReportSteps(*self._parts, epoch), False
        for bucket, inventory in due:
            has_advanced |= await steps.run_next_step(bucket, inventory)
            record_step_progress()
        return has_advanced
