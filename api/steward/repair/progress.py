"""Runs the scans that the holder of the lease starts, and stores the progress of the repair.

From feature level 4 on, all stewards share a scan (`api.steward.repair.shared_scans`). This process scans alone below
that level, and if the scan is too small to be worth dividing.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any

import trio
from msgspec.structs import replace

from api.core.data.layout import Layout
from api.core.data.nodes import Nodes
from api.runtime.workers.worker import note_progress
from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.replicas import Replicas
from api.steward.repair.scan_totals import total
from api.steward.repair.scanner import Scanner, query_of
from cluster.backoff import Backoff
from cluster.errors import Refused
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.steward import ReportRepair
from metaraft.protocol.model import COUNTS_LEVEL, RepairProgress, Scan
from metaraft.protocol.queries.chunks import GetSliceScans
from metaraft.protocol.scans import SliceScan, Tally
from metaraft.protocol.slices import SLICES, Share

REPORT_S = 10.0
"""How often the repair progress is stored in the metadata."""

_POLLS = Backoff(0.1, 1.0)
"""The backoff between polls of a shared scan's progress."""


class Progress:
    """Runs scans and tracks the repair progress under one epoch of the lease.

    `on_shared` is called when a scan is ready for all stewards to work on, and is None if stewards do not share scans.
    `is_stored` is false at feature level 1, whose metadata cannot store the progress.
    """

    def __init__(
        self,
        meta: MetaCalls[TimedMetadata],
        nodes: Nodes,
        replicas: Replicas,
        epoch: int,
        on_shared: Callable[[], object] | None,
    ) -> None:
        self.now = RepairProgress(b"", "done", 0, 0)
        self.epoch = epoch
        self.is_stored = True
        self._meta = meta
        self._nodes = nodes
        self._replicas = replicas
        self._on_shared = on_shared
        self._saved_at = -math.inf
        self._saving = trio.Lock()
        self._noted = Tally()
        self._counts_disks = False

    def change(self, **changes: Any) -> None:
        self.now = replace(self.now, **changes)

    async def save(self, **changes: Any) -> None:
        """Update the progress, and store it in the metadata for the other stewards and the operator. Fields that the
        feature level does not support are omitted."""
        self.change(**changes)
        if not self._counts_disks:
            self.change(changed_ms=self._meta.client.state_time_ms)
        if self._nodes.space.level < COUNTS_LEVEL:
            self.change(count_ms=0)
        self._saved_at = trio.current_time()
        try:
            async with self._saving:
                await self._meta.commit(ReportRepair(self.now, self.epoch))
            self.is_stored = True
        except Refused as error:
            if error.code != "LevelTooLow":
                raise
            if self.now.count_ms:
                await self.save(count_ms=0)
            elif self.now.scan or self.now.unanswered:
                await self.save(scan=None, unanswered=())
            elif self.now.crowded:
                await self.save(crowded=0)
            else:
                self.is_stored = False

    async def note_made(self, sizes: Sequence[int]) -> None:
        """Add replicas or fragments that were created outside a scan to the progress."""
        self._add_made(len(sizes), sum(sizes))
        if self.now.step in ("restoring", "moving"):
            await self._save_sometimes()

    async def check_disks(self, disks: DiskSet) -> None:
        """Check that the disks in use still match `disks`. Raises Refused (DisksChanged) otherwise."""
        if self._replicas.disks(await self._nodes.space.read()).identity != disks.identity:
            raise Refused("DisksChanged", "the cluster's disks have changed since the repair was planned")

    async def scan(self, scan: Scan, disks: DiskSet, cursor: bytes = b"") -> Tally:
        """Run a scan, and return its tally.

        A scan with a number resumes at the cursors of its slices. With a `cursor`, this process resumes the scan alone.
        Raises Refused (DisksChanged), and the errors of the metadata client.
        """
        step = self.now.step if scan.disks else scan.step
        self.change(disks=disks.identity, step=step, cursor=cursor, checked=0, scan=scan if scan.number else None)
        self._noted = Tally()
        if self._on_shared and not cursor and (scan.number or await self._is_large(scan, disks)):
            number = scan.number or (await self._nodes.space.read(since=trio.current_time())).revision
            self._noted = (await self._read_slices(number))[0]
            await self.save(scan=replace(scan, number=number))
            if self.now.scan is not None:  # the feature level supports shared scans
                await self._nodes.space.read(since=trio.current_time())
                self._on_shared()
                return await self._await_slices(number, disks)
        elif scan.step != "counting":
            await self.save()
        return await self._scan_alone(scan, disks, SliceScan(None, 0, cursor))

    async def count_disks(self, scan: Scan, disks: DiskSet, last: RepairProgress) -> Tally:
        """Run a replica scan of only some disks, and return its tally. The progress of the finished repair `last` is
        left unchanged."""
        self.now, self._counts_disks = last, True
        try:
            found = await self.scan(scan, disks)
            await self.save(checked=last.chunks)
        finally:
            self._counts_disks = False
        return found

    async def _is_large(self, scan: Scan, disks: DiskSet) -> bool:
        """Return whether a scan is worth sharing among the stewards, because it has several pages or much data to
        decode."""
        page = await self._meta.read(query_of(scan, disks))
        coded_bytes = sum(chunk.size for chunk in page.chunks if chunk.fragments)
        return page.cursor is not None or (scan.step == "restoring" and coded_bytes > CHUNK_BYTES)

    async def _scan_alone(self, scan: Scan, disks: DiskSet, part: SliceScan) -> Tally:
        async def checkpoint() -> None:
            self._note(part.tally)
            await self.check_disks(disks)
            # Only these scans can be resumed from the stored step and cursor.
            if scan.chunks == "all" and scan.spare_max is None:
                self.change(cursor=part.cursor or b"")
            if part.tally.chunks:
                await self._save_sometimes()

        layout = Layout.of(await self._nodes.space.read(), self._nodes)
        await Scanner(self._meta, self._replicas, scan, disks, layout, Share(self.epoch), checkpoint).run([part])
        self._note(part.tally)
        self.change(cursor=b"", scan=None)
        return part.tally

    async def _await_slices(self, number: int, disks: DiskSet) -> Tally:
        polls = 0
        while True:
            polls += 1
            await trio.sleep(_POLLS.after(polls))
            tally, has_ended = await self._read_slices(number)
            if tally != self._noted:
                note_progress()
            self._note(tally)
            await self.check_disks(disks)
            if has_ended or (self._counts_disks and (tally.missing or tally.unanswered)):
                self.change(scan=None)
                return tally
            await self._save_sometimes()

    async def _read_slices(self, number: int) -> tuple[Tally, bool]:
        """Return the tally of a shared scan, and whether all its slices are finished."""
        found = await self._meta.read_or(GetSliceScans(number), None)
        parts = () if found is None else found.slices
        return total([part.tally for part in parts]), sum(part.cursor is None for part in parts) == SLICES

    def _note(self, tally: Tally) -> None:
        """Update the progress from the tally of a running scan. `left` may be an estimate, so only a replica scan sets
        it to 0."""
        self._add_made(tally.made - self._noted.made, tally.made_bytes - self._noted.made_bytes)
        self.change(checked=tally.chunks)
        self._noted = replace(tally)

    def _add_made(self, files: int, size: int) -> None:
        now = self.now
        self.change(
            made=now.made + files,
            made_bytes=now.made_bytes + size,
            left=max(min(now.left, 1), now.left - files),
            left_bytes=max(0, now.left_bytes - size) if files < now.left else 0,
        )

    async def _save_sometimes(self) -> None:
        if trio.current_time() >= self._saved_at + REPORT_S:
            await self.save()
