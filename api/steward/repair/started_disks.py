"""Checks that a chunk daemon which has started has the files that the metadata lists for its disk.

A daemon cannot tell that it has started from an older image of its disk, so the status does not count on the disk until
this scan has passed (`NodeStatus.is_unscanned`). The daemon remembers the result, also under the next steward.

The scan runs beside the repair, because a repair counts replicas only after its copying, which may take days. It waits
at a page with a missing file until the repair has restored that file. Lost chunks hold it up only until
the status shows a loss.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.throttle import throttled
from api.steward.repair.replicas import ReplicaManager
from api.steward.repair.scanner import PAGE_MAX
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import ListChunks

RETRY_S = 5.0
"""The pause before a page is read again, after a daemon has lacked one of its files or has not responded."""


@dataclass(slots=True)
class _Position:
    """The progress of one daemon's scan. `is_lacking` means that the page at `cursor` had a missing file."""

    boot: bytes
    cursor: bytes = b""
    retry_at: float = 0.0
    is_lacking: bool = False


class StartedDiskScan:
    """Scans the disks of the daemons that have started. `on_lacking` receives a lower bound on the number of
    under-replicated chunks."""

    def __init__(
        self, meta: MetaCalls, nodes: Nodes, replicas: ReplicaManager, on_lacking: Callable[[int], Awaitable[None]]
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._replicas = replicas
        self._on_lacking = on_lacking
        self._by_disk: dict[bytes, _Position] = {}

    async def step(self) -> bool:
        """Check one page for the disks that are furthest behind, and return whether there was one to check.

        Raises the errors of the metadata client.
        """
        due = {node: one for node, one in self._unscanned() if one.retry_at <= trio.current_time()}
        if not due:
            return False
        cursor = min(one.cursor for one in due.values())
        due = {node: one for node, one in due.items() if one.cursor == cursor}
        async with throttled():
            disk_ids = tuple(sorted(node.disk_id for node in due))
            page = await self._meta.read(ListChunks(cursor, PAGE_MAX, disks=disk_ids))
            missing, unanswered = await self._replicas.count_missing_files(page.chunks, disk_ids)
            located = await self._replicas.locate(page.chunks) if missing else []
        unanswered.update(*(file.there - file.confirmed for one in located for file in one.files))
        recorded = (await self._nodes.space.read()).under_replicated
        damaged = [
            {disk_id for file in one.files for disk_id in {*file.file.holders} - file.there}
            for one in located
            if one.confirmed_redundancy().state != "whole"
            and not (recorded and recorded.lost and one.expected_redundancy().state == "lost")
        ]
        for node, one in due.items():
            lacking = sum(node.disk_id in disks for disks in damaged)
            if lacking and one.is_lacking:  # the first time, the chunk may just have been moved or deleted
                await self._on_lacking(lacking)
            one.is_lacking = lacking > 0
            has_passed = not lacking and node.disk_id not in unanswered
            if has_passed and page.cursor is not None:
                one.cursor = page.cursor
                continue
            one.retry_at = trio.current_time() + RETRY_S
            if has_passed:
                with suppress(TrilithError):  # the daemon then stays unscanned, and the last page is checked again
                    await node.next_under_replicated(scanned_boot=one.boot, deadline=self._meta.deadline())
        return True

    def _unscanned(self) -> Iterator[tuple[ChunkClient, _Position]]:
        """Yield each unscanned daemon that can say which files it has, with its position."""
        for node in self._nodes.responding_daemons():
            status = self._nodes.last_status(node)
            if status and status.is_unscanned and status.state in ("ok", "full") and not status.loading:
                if (one := self._by_disk.get(node.disk_id)) is None or one.boot != status.boot:
                    one = self._by_disk[node.disk_id] = _Position(status.boot)
                yield node, one
