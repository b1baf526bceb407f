"""Keeps the files of a standby equal to the rows of its replica: repairs damaged chunks, and audits all of them.

An **audit** compares all rows with the disks, and all files with the rows. It runs every `timings.chunk_scrub_s`, and
after the loss of a disk.
"""

import math
import time
from collections.abc import Sequence

import trio

from api.core.data.space import disks_in_use, is_disk_down_too_long
from api.operator.standby.content import StandbyContent, disk_deadline
from api.operator.standby.replica import files_without_row, page_of_chunks, referenced_chunks
from api.operator.standby.space import Replica, SpaceReclaimer
from cluster.tasks import in_thread
from metaraft.protocol.client import MetaClient
from metaraft.storage.database import Store

MISSING_MAX = 10_000
"""The number of missing chunks that a standby remembers and retries. Another audit finds the others."""

REPAIR_INTERVAL_S = 10.0
_RETRIED_MAX = 32
_PAUSE_S_MAX = 1.0


class ContentUpkeep:
    """Does the upkeep in small steps, which the follower calls between two batches of entries."""

    def __init__(self, replica: Replica, meta: MetaClient, content: StandbyContent, space: SpaceReclaimer) -> None:
        self._replica = replica
        self._meta = meta
        self._content = content
        self._space = space
        self._timings = replica.admin.config.timings
        self._repaired_at = -math.inf

    async def record_missing(self, ids: Sequence[bytes]) -> None:
        """Remember chunks that the primary cannot supply, so that `repair` retries them."""
        if ids:
            self._replica.progress.missing.update(ids[: MISSING_MAX - len(self._replica.progress.missing)])
            await self._replica.save_progress()

    async def record_own_disks(self) -> None:
        """Record the disks that have the content, and begin an audit if one was replaced or has been down for long."""
        progress, now_ms = self._replica.progress, self._meta.state_time_ms
        disks = {
            one.disk_id
            for one in disks_in_use(await self._replica.admin.nodes.space.read())
            if not is_disk_down_too_long(one, now_ms, self._timings.absent_after_s)
        }
        if not disks >= progress.disk_ids:
            progress.has_lost_disk, progress.row_cursor, progress.filled = True, b"", (b"", 0)
        if disks != progress.disk_ids:
            progress.disk_ids = disks
            await self._replica.save_progress()

    async def repair(self, store: Store) -> None:
        """Fetch the missing chunks again, and those that the daemons' scrubs have found damaged."""
        if trio.current_time() < self._repaired_at + REPAIR_INTERVAL_S:
            return
        nodes, progress, self._repaired_at = self._replica.admin.nodes, self._replica.progress, trio.current_time()
        for node in nodes.responding_daemons():
            if (status := nodes.last_status(node)) and (ids := [one.chunk_id for one in status.bad + status.missing]):
                await self.record_missing([*await self._space.ensure(await store.read(referenced_chunks, ids))])
                there = await node.has_chunks(ids, deadline=disk_deadline(self._replica.admin))
                await self._content.delete([one for one, has in zip(ids, there, strict=True) if not has], [node])
        if missing := sorted(progress.missing):
            first = int(self._repaired_at / REPAIR_INTERVAL_S) * _RETRIED_MAX % len(missing)
            ids = (missing[first:] + missing[:first])[:_RETRIED_MAX]
            progress.missing -= {*ids} - {*await self._space.ensure(await store.read(referenced_chunks, ids))}
            if len(progress.missing) < len(missing) == MISSING_MAX:
                progress.has_lost_disk, progress.row_cursor = True, b""
        await self._replica.save_progress()

    async def audit(self, store: Store, *, may_begin: bool, has_changes: bool) -> bool:
        """Compare one page of the rows or the files with the other side. Return whether there was one.

        Unless the log `has_changes` that wait, a pause follows.
        """
        progress, began = self._replica.progress, trio.current_time()
        nodes = self._replica.admin.nodes.responding_daemons()
        if not progress.disk_ids <= {one.disk_id for one in nodes}:
            return False
        if progress.row_cursor is not None:
            page = await store.read(page_of_chunks, progress.row_cursor)
            await self.record_missing([*await self._space.ensure(page.chunks)])
            progress.row_cursor, progress.file_cursor = page.cursor, b""
            progress.has_lost_disk &= page.cursor is not None
        elif progress.file_cursor is not None:
            ids, following = await self._content.list_files(progress.file_cursor)
            await self.delete_orphans(store, ids)
            progress.file_cursor = following
        elif may_begin and not 0 <= time.time() - progress.audited_s < self._timings.chunk_scrub_s:
            progress.row_cursor, progress.audited_s = b"", time.time()
        else:
            return False
        if not (progress.has_lost_disk or has_changes):
            await trio.sleep(min(_PAUSE_S_MAX, 4 * (trio.current_time() - began)))  # leaves the drives mostly idle
        return True

    async def delete_orphans(self, store: Store, ids: Sequence[bytes]) -> None:
        """Delete those of some files that have no row."""
        if ids and not await in_thread(self._replica.files.has_running_drill):
            await self._content.delete(await store.read(files_without_row, ids))
