"""The worker with which each steward runs the current repair scan on its own slices (ranges of chunk ids).

The holder of the lease stores the scan in the repair progress, and waits until all slices are finished
(`api.steward.repair.progress`). Each slice has a row with its cursor and its counters, from which the next steward to
own the slice continues.
"""

from itertools import batched

import msgspec
import trio

from api.core.data.layout import HardwareLayout
from api.core.data.nodes import Nodes
from api.steward.repair.replicas import ReplicaManager
from api.steward.repair.scanner import Scanner
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.steward import ReportSlices
from metaraft.protocol.model import RepairScan, SpaceInfo
from metaraft.protocol.queries.chunks import GetSliceScans
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import Share

SAVE_INTERVAL_S = 5.0
"""How often a steward stores the progress of a repair scan in the ranges of chunk ids that are assigned to it."""

_SLICES_PER_COMMAND = 16
"""Maximum number of slices (ranges of chunk ids) whose scan progress is saved in one metadata command. This keeps the
command below 1 MiB even with the longest lists of under-replicated chunks."""


class SharedScans:
    """Runs the cluster's current repair scan on the ranges of chunk ids that are assigned to one steward."""

    def __init__(self, meta: MetaCalls, nodes: Nodes, replicas: ReplicaManager, share: Share) -> None:
        self._meta = meta
        self._nodes = nodes
        self._replicas = replicas
        self._share = share
        self._parts: list[SliceScan] = []
        self._saved: dict[int | None, bytes] = {}
        self._saved_at = 0.0
        self._saving = trio.Lock()

    async def run_current_scan(self) -> None:
        """Run the current repair scan on this steward's ranges of chunk ids until it is finished or replaced by another
        scan.

        Raises the errors of the metadata client.
        """
        space = await self._nodes.space.read()
        if (scan := self._current_scan(space)) is None:
            return
        self._parts = await self._load_slice_progress(scan)
        if all(part.cursor is None for part in self._parts):
            return
        self._saved = {part.number: msgspec.msgpack.encode(part) for part in self._parts}
        self._saved_at = trio.current_time()

        async def checkpoint() -> None:
            if self._current_scan(await self._nodes.space.read()) != scan:
                raise Refused(
                    "DisksChanged",
                    "the repair scan has ended, or the cluster's disks have changed since it was planned",
                )
            if trio.current_time() >= self._saved_at + SAVE_INTERVAL_S:
                await self._save_slice_progress()

        disks = self._replicas.current_disks(space)
        await self._replicas.wait_for_daemons_to_respond(disks)
        layout = HardwareLayout.from_registered_disks(space, self._nodes)
        with suppress_refused("DisksChanged"):
            await Scanner(self._meta, self._replicas, scan, disks, layout, self._share, checkpoint).run(self._parts)
        await self._save_slice_progress()

    def _current_scan(self, space: SpaceInfo) -> RepairScan | None:
        repair = space.repair
        return (
            repair.scan
            if repair and repair.scan and repair.disks == self._replicas.current_disks(space).identity
            else None
        )

    async def _load_slice_progress(self, scan: RepairScan) -> list[SliceScan]:
        stored = {part.number: part for part in (await self._meta.read(GetSliceScans(scan.number))).slices}
        return [stored.get(number) or SliceScan(number, scan.number) for number in self._share.slice_numbers]

    async def _save_slice_progress(self) -> None:
        self._saved_at = trio.current_time()
        async with self._saving:
            encoded = {part.number: msgspec.msgpack.encode(part) for part in self._parts}
            changed = [part for part in self._parts if encoded[part.number] != self._saved[part.number]]
            for batch in batched(changed, _SLICES_PER_COMMAND, strict=False):
                await self._meta.commit(ReportSlices(batch, self._share.epoch))
            self._saved = encoded
