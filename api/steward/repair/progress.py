"""Runs the scans that the holder of the lease starts, and stores the progress of the repair.

All stewards share a scan (`api.steward.repair.shared_scans`), unless it is too small to be worth dividing.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any

import trio
from msgspec.structs import replace

from api.core.data.layout import HardwareLayout
from api.core.data.nodes import Nodes
from api.runtime.workers.worker import record_step_progress
from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.replicas import ReplicaManager
from api.steward.repair.scan_totals import sum_scan_counts
from api.steward.repair.scanner import Scanner, first_page_query
from cluster.errors import Refused
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.steward import ReportRepair
from metaraft.protocol.model import RepairProgress, RepairScan
from metaraft.protocol.queries.chunks import GetSliceScans
from metaraft.protocol.scans import ScanTally, SliceScan
from metaraft.protocol.slices import SLICES, Share
from trilith._backoff import Backoff

SAVE_INTERVAL_S = 10.0
"""How often the repair progress is stored in the metadata."""

_POLL_BACKOFF = Backoff(0.1, 1.0)
"""The backoff between polls of a shared scan's progress."""


class RepairProgressTracker:
    """Runs repair scans and tracks the repair progress during one epoch of the steward's lease.

    `on_shared` is called when a scan is ready for all stewards to work on, and is None if stewards do not share scans.
    """

    def __init__(
        self,
        meta: MetaCalls[TimedMetadata],
        nodes: Nodes,
        replicas: ReplicaManager,
        epoch: int,
        on_shared: Callable[[], object] | None,
    ) -> None:
        self.now = RepairProgress(b"", "done", 0, 0)
        self.epoch = epoch
        self._meta = meta
        self._nodes = nodes
        self._replicas = replicas
        self._on_shared = on_shared
        self._saved_at = -math.inf
        self._saving = trio.Lock()
        self._recorded_tally = ScanTally()
        self._is_scanning_disks = False

    def change(self, **changes: Any) -> None:
        self.now = replace(self.now, **changes)

    async def save(self, **changes: Any) -> None:
        """Update the progress, and store it in the metadata for the other stewards and the operator."""
        self.change(**changes)
        if not self._is_scanning_disks:
            self.change(changed_ms=self._meta.client.state_time_ms)
        self._saved_at = trio.current_time()
        async with self._saving:
            await self._meta.commit(ReportRepair(self.now, self.epoch))

    async def record_created_files(self, sizes: Sequence[int]) -> None:
        """Add replicas or fragments that were created outside a scan to the progress."""
        self._add_created_files(len(sizes), sum(sizes))
        if self.now.step in ("restoring", "moving"):
            await self._save_progress_if_due()

    async def check_disks_unchanged(self, disks: DiskSet) -> None:
        """Check that the disks in use still match `disks`. Raises Refused (DisksChanged) otherwise."""
        if self._replicas.current_disks(await self._nodes.space.read()).identity != disks.identity:
            raise Refused("DisksChanged", "the cluster's disks have changed since the repair was planned")

    async def scan(self, scan: RepairScan, disks: DiskSet, cursor: bytes = b"") -> ScanTally:
        """Run a repair scan of the chunks, and return the counts of what it found and did.

        A scan with a number is divided among the stewards, and resumes at the cursors of its slices (ranges of chunk
        ids). With a `cursor`, this process resumes the scan alone. Raises Refused (DisksChanged), and the errors of the
        metadata client.
        """
        step = self.now.step if scan.disks else scan.step
        self.change(disks=disks.identity, step=step, cursor=cursor, checked=0, scan=scan if scan.number else None)
        self._recorded_tally = ScanTally()
        if self._on_shared and not cursor and (scan.number or await self._is_scan_worth_dividing(scan, disks)):
            number = scan.number or (await self._nodes.space.read(since=trio.current_time())).revision
            self._recorded_tally = (await self._read_shared_scan_progress(number))[0]
            await self.save(scan=replace(scan, number=number))
            await self._nodes.space.read(since=trio.current_time())
            self._on_shared()
            return await self._wait_for_shared_scan(number, disks)
        if scan.step != "counting":
            await self.save()
        return await self._scan_without_other_stewards(scan, disks, SliceScan(None, 0, cursor))

    async def scan_disks(self, scan: RepairScan, disks: DiskSet, last: RepairProgress) -> ScanTally:
        """Run a replica scan of only some disks, and return the counts of what it found. The progress of the finished
        repair `last` is left unchanged."""
        self.now, self._is_scanning_disks = last, True
        try:
            found = await self.scan(scan, disks)
            await self.save(checked=last.chunks)
        finally:
            self._is_scanning_disks = False
        return found

    async def _is_scan_worth_dividing(self, scan: RepairScan, disks: DiskSet) -> bool:
        """Return whether a scan is worth sharing among the stewards, because it has several pages or much data to
        decode."""
        page = await self._meta.read(first_page_query(scan, disks))
        coded_bytes = sum(chunk.size for chunk in page.chunks if chunk.fragments)
        return page.cursor is not None or (scan.step == "restoring" and coded_bytes > CHUNK_BYTES)

    async def _scan_without_other_stewards(self, scan: RepairScan, disks: DiskSet, part: SliceScan) -> ScanTally:
        async def checkpoint() -> None:
            self._update_from_scan_counts(part.tally)
            await self.check_disks_unchanged(disks)
            # Only an unfiltered scan of all chunks can be resumed from the stored step and cursor.
            if scan.chunks == "all" and scan.spare_max is None:
                self.change(cursor=part.cursor or b"")
            if part.tally.chunks:
                await self._save_progress_if_due()

        layout = HardwareLayout.from_registered_disks(await self._nodes.space.read(), self._nodes)
        await Scanner(self._meta, self._replicas, scan, disks, layout, Share(self.epoch), checkpoint).run([part])
        self._update_from_scan_counts(part.tally)
        self.change(cursor=b"", scan=None)
        return part.tally

    async def _wait_for_shared_scan(self, number: int, disks: DiskSet) -> ScanTally:
        polls = 0
        while True:
            polls += 1
            await trio.sleep(_POLL_BACKOFF.delay_after_failures(polls))
            tally, has_ended = await self._read_shared_scan_progress(number)
            if tally != self._recorded_tally:
                record_step_progress()
            self._update_from_scan_counts(tally)
            await self.check_disks_unchanged(disks)
            if has_ended or (self._is_scanning_disks and (tally.missing or tally.unanswered)):
                self.change(scan=None)
                return tally
            await self._save_progress_if_due()

    async def _read_shared_scan_progress(self, number: int) -> tuple[ScanTally, bool]:
        """Return the combined counts of a scan that is divided among the stewards, and whether all its slices (ranges
        of chunk ids) are finished."""
        parts = (await self._meta.read(GetSliceScans(number))).slices
        return sum_scan_counts([part.tally for part in parts]), sum(part.cursor is None for part in parts) == SLICES

    def _update_from_scan_counts(self, tally: ScanTally) -> None:
        """Update the repair progress from the counts of a running scan. The number of remaining files (`left`) may be
        an estimate, so only a replica scan sets it to 0."""
        self._add_created_files(
            tally.made - self._recorded_tally.made, tally.made_bytes - self._recorded_tally.made_bytes
        )
        self.change(checked=tally.chunks)
        self._recorded_tally = replace(tally)

    def _add_created_files(self, files: int, size: int) -> None:
        now = self.now
        left = max(min(now.left, 1), now.left - files)
        if now.step == "moving" and left < now.left:
            # A scan does not count its work by disk, so each draining disk is assumed to advance at the same pace.
            share = left / now.left
            self.change(draining={one: max(min(n, 1), round(n * share)) for one, n in now.draining.items()})
        self.change(
            made=now.made + files,
            made_bytes=now.made_bytes + size,
            left=left,
            left_bytes=max(0, now.left_bytes - size) if files < now.left else 0,
        )

    async def _save_progress_if_due(self) -> None:
        if trio.current_time() >= self._saved_at + SAVE_INTERVAL_S:
            await self.save()
