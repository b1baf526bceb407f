"""Repairs all chunks: restores missing replicas, moves misplaced ones, and drops surplus ones.

What is said of replicas here holds for the fragments of stripes too.

Rules (`api.steward.repair.replica_plan` and `api.steward.repair.stripe_plan` decide for a single chunk):
* A replica counts if the chunk's row names the disk and the disk's daemon has the replica. A daemon that does not
  respond is expected to return, so its replicas count until its disk is absent.
* If a daemon reports a corrupt or missing replica, the chunk is repaired within seconds. If no replica is left, the
  steward counts all chunks, so that the status shows the loss.
* A chunk that a writer has stored on too few disks is restored within seconds
  (`api.steward.repair.short_reports`).
* The steward checks all chunks after three kinds of event. The disks have changed: one was added, replaced, removed or
  drained, is absent, has returned, or has a new weight. A bucket was converted. Or some chunks may have too few
  replicas without a report (`api.steward.repair.count_triggers`). The check repeats until nothing is left to do.
  Without an event it runs once in `HORIZONS` times `timings.horizon_s`, because a replica may vanish unnoticed.
* Chunks are restored in the order of how many more files they may lose; only then do replicas move.
* The metadata stores the progress, so another steward continues where the last one stopped. The progress has no cursor
  until the chunks closest to loss were tried. A steward that takes over before then begins with a count.
* The last replicas of a new chunk arrive after its commit. Repair may copy some of these replicas as well, which is
  harmless.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import batched
from typing import Any

import msgspec
import trio

from api.data.chunk_rows import batches, read_named, read_rows
from api.data.layout import Layout
from api.data.nodes import Nodes
from api.steward.repair.count import Count
from api.steward.repair.count_triggers import CountTriggers
from api.steward.repair.repair import Repair
from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.replicas import Replicas, Work
from api.steward.repair.short_reports import restore_short
from api.workers.throttle import throttled
from api.workers.worker import Worker, note_postponed
from cluster.backoff import Backoff
from cluster.errors import Refused
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.steward import CountUnderReplicated, ReportRepair
from metaraft.protocol.model import RepairProgress, SpaceInfo
from metaraft.protocol.queries.chunks import ChunksFound, ListChunks, ListedChunk

POLL_S = 2.0
"""How often the steward checks if there is something to repair (chosen)."""

PAUSE_S = 30.0
"""Shortest pause before something that failed is tried again (chosen)."""

REPORT_S = 10.0
"""How often progress is reported (chosen)."""

SETTLE_S = 5.0
"""After this time late replicas have arrived, and were reported (chosen)."""

HORIZONS = 4
"""Interval between routine checks of all chunks, in multiples of `timings.horizon_s` (chosen, as for orphans)."""

DRAINING_S = 300.0
"""Interval of the checks while a disk is draining (chosen).

Uploads that began before the drain may still store chunks on that disk.
"""

REMEMBERED_MAX = 10_000
"""The most chunks whose ids a count keeps in memory, for each number of spare files."""

_QUERIED_MAX = 1000

WORKED_MAX = 100
"""Chunks in one batch (chosen).

The surplus replicas of a batch are dropped before the next batch is copied, so disks need little extra space.
"""

_log = get_logger("steward")


class DisksChanged(Exception):
    """The disks have changed since the work was planned."""


@dataclass(slots=True)
class _Attempt:
    """The last attempt to repair all chunks: the identity of its disks, its time, and how many in a row have not
    helped. `was_short` is true if the metadata had a number of under-replicated chunks when it was last read."""

    disks: bytes = b""
    at: float = 0.0
    in_vain: int = 0
    was_short: bool = False
    has_failed: bool = False


class Reconciler:
    """The repair workers, and the progress that they share. `on_surplus` is called when replicas have become
    orphans."""

    def __init__(
        self,
        meta: TimedMetadata,
        nodes: Nodes,
        timings: Timings,
        bytes_per_s: float = math.inf,
        on_surplus: Callable[[], object] = lambda: None,
    ) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._replicas = Replicas(meta, nodes, timings, Repair(meta, timings, bytes_per_s, self._note_made))
        self._on_surplus = on_surplus
        self._tried: dict[bytes, float] = {}
        self._progress = RepairProgress(b"", "done", 0, 0)
        self._reported_at = -math.inf
        self._epoch = 0
        self._lost = 0  # chunks without a replica, by the last count
        self._can_drop = True
        self._check_soon = False
        self._triggers = CountTriggers()

    def check_soon(self) -> None:
        """Schedule a check of all chunks, because some have a new number of replicas or are lost."""
        self._check_soon = True

    def workers(self, epoch: int) -> list[Worker]:
        self._triggers = CountTriggers()
        # Forget the progress of an interrupted pass. Storing it would use the old epoch, and the metadata's refusal
        # would end the new lease.
        self._progress = RepairProgress(b"", "done", 0, 0)
        return [
            Worker("watch_disks", self._watch_nodes, POLL_S),
            Worker("repair_all", partial(self._repair_if_due, epoch, _Attempt()), POLL_S),
            Worker("repair_short", self._restore_short, POLL_S),
            Worker("repair_reported", self._restore_reported, POLL_S),
        ]

    async def _watch_nodes(self) -> float:
        self._triggers.note_nodes(self._nodes.status())
        return POLL_S

    async def _restore_short(self) -> float:
        more = await restore_short(self._nodes, self._timings, self._restore_named, self._triggers.note_left_short)
        return 0.0 if more else POLL_S

    async def _restore_reported(self) -> float:
        await self.repair_reported()
        return POLL_S

    async def _repair_if_due(self, epoch: int, tried: _Attempt) -> float:
        """Work on all chunks if that is due. The pause between attempts doubles while they do not help."""
        longest_s = HORIZONS * self._timings.horizon_s
        space = await self._nodes.space.read()
        disks, last = self._disks(space), space.repair or self._progress
        identity = disks.identity
        interval_s = min(longest_s, DRAINING_S) if disks.draining else longest_s
        is_done = (last.disks, last.step) == (identity, "done") and space.under_replicated is None
        triggered = self._triggers.is_due(trio.current_time(), known_short=not is_done)
        is_mended = tried.was_short and space.under_replicated is None  # as `trilith check` has found
        tried.was_short = space.under_replicated is not None
        if is_done:
            due = self._meta.client.state_time_ms >= last.changed_ms + interval_s * 1000
        else:
            pause_s = Backoff(PAUSE_S, max(longest_s, PAUSE_S)).after(tried.in_vain + 1)
            due = is_mended or identity != tried.disks or trio.current_time() >= tried.at + pause_s
        if due or triggered or self._check_soon:
            self._check_soon = False
            tried.in_vain = 0 if triggered or identity != tried.disks else tried.in_vain + 1
            tried.disks, tried.at, tried.has_failed = identity, trio.current_time(), True
            if await self.repair_all(epoch):
                tried.in_vain = 0
            tried.at, tried.has_failed = trio.current_time(), False
        elif tried.has_failed and not is_done:
            note_postponed()
        return POLL_S

    # ---- chunks that daemons report

    async def repair_reported(self) -> int:
        """Repair the chunks with corrupt or missing replicas that daemons report; returns the number of new replicas.
        A chunk that cannot be repaired is tried again after a while."""
        now = trio.current_time()
        self._tried = {chunk_id: at for chunk_id, at in self._tried.items() if at > now - PAUSE_S}
        statuses = [node.status for node in self._nodes.status() if node.status is not None]
        reported = {replica.chunk_id for status in statuses for replica in (*status.bad, *status.missing)}
        chunk_ids = sorted(reported.difference(self._tried))
        if not chunk_ids:
            return 0
        self._tried |= dict.fromkeys(chunk_ids, now)
        made = lost = 0
        for batch in batched(chunk_ids, _QUERIED_MAX, strict=False):
            work = await self._restore_named(batch)
            made, lost = made + work.made, lost + work.lost
        if lost > self._lost:
            self.check_soon()
        return made

    async def _restore_named(self, ids: Sequence[bytes]) -> Work:
        """Restore chunks under whichever schemes they have. An id may be that of a fragment."""
        disks = self._disks(await self._nodes.space.read(since=trio.current_time()))
        return await self._replicas.restore(await read_named(self._meta, ids), disks)

    # ---- all chunks

    async def repair_all(self, epoch: int) -> bool:
        """Repair all chunks, continuing where an earlier steward stopped. Returns True if that made progress or no work
        was needed. Raises what the metadata raises."""
        self._epoch = epoch
        try:
            return await self._repair_for(await self._nodes.space.read(since=trio.current_time()))
        except DisksChanged:
            return True

    async def _repair_for(self, space: SpaceInfo) -> bool:
        """Repeat passes over all chunks as long as each pass leaves less to do than the one before."""
        disks, last = self._disks(space), space.repair or self._progress
        has_place = last.step == "moving" or (last.step == "restoring" and last.cursor != b"")
        resumed = last.disks == disks.identity and has_place
        if resumed:
            self._progress = last
            await self._finish_pass(disks)
        else:
            self._progress = msgspec.structs.replace(self._progress, step="done")  # the earlier work is over
        found = await self.count(self._epoch)
        if not found.to_do:
            return resumed or not found.lost
        first, before = found.to_do, math.inf
        while 0 < found.to_do < before:
            before = found.to_do
            await self._save(step="restoring" if found.short > found.lost else "moving", checked=0)
            await self._restore_found(found, disks)
            await self._finish_pass(disks)
            found = await self.count(self._epoch)
        return resumed or found.to_do < first

    async def _finish_pass(self, disks: DiskSet) -> None:
        """Scan the chunks from the cursor on, to finish the present step and the next. Raises DisksChanged."""
        if self._progress.step == "restoring":
            await self._each_page(disks, partial(self._work_on, disks, self._replicas.restore))
            await self._save(step="moving", cursor=b"", checked=0)
        move = partial(self._replicas.move, epoch=self._epoch)
        if self._can_drop and await self._each_page(disks, partial(self._work_on, disks, move)):
            self._on_surplus()

    async def _restore_found(self, found: Count, disks: DiskSet) -> None:
        """Restore the short chunks that a count has found, those closest to loss first.

        If the count kept the ids of all short chunks, the pass skips its scan for them. Raises DisksChanged.
        """
        for spare, count in sorted(found.by_spare.items()):
            is_remembered = len(found.names[spare]) == count
            if not is_remembered and 0 < spare == max(found.by_spare):
                return  # the scan of the pass finds them, and stores its progress
            for scheme, chunk_ids in batches(found.names[spare], WORKED_MAX):
                await self._check_disks(disks)
                await self._replicas.restore(await read_rows(self._meta, scheme, chunk_ids), disks)
            if not is_remembered:
                await self._restore_closest(disks, spare)
        await self._save(step="moving", checked=0)

    async def _restore_closest(self, disks: DiskSet, spare: int) -> None:
        """Search all chunks for short ones with at most so many spare files, and restore them. Raises DisksChanged."""
        async for page in self._meta.pages(ListChunks(limit=_QUERIED_MAX), throttled):
            await self._check_disks(disks)
            left = [(one.chunk, one.expected(disks.absent)) for one in await self._replicas.locate(page.chunks)]
            closest = [chunk for chunk, found in left if found.lacking and found.spare <= spare]
            for batch in batched(closest, WORKED_MAX, strict=False):
                await self._check_disks(disks)
                await self._replicas.restore(batch, disks)

    async def _work_on(
        self, disks: DiskSet, work: Callable[[Sequence[ListedChunk], DiskSet], Awaitable[Work]], page: ChunksFound
    ) -> int:
        """Work on those chunks of a page that need it, `WORKED_MAX` at a time. Returns the dropped replicas."""
        plans = self._replicas.plan(await self._replicas.locate(page.chunks), disks)
        dropped = 0
        for batch in batched([one.chunk for one, plan in plans if plan.to_do], WORKED_MAX, strict=False):
            await self._check_disks(disks)
            dropped += (await work(batch, disks)).dropped
        return dropped

    async def count(self, epoch: int) -> Count:
        """Check all chunks, and report the number of under-replicated ones. Raises DisksChanged."""
        self._epoch = epoch
        space = await self._nodes.space.read(since=trio.current_time())
        disks, now_ms = self._disks(space), self._meta.client.state_time_ms
        last = self._progress
        if last.step == "done":
            last = RepairProgress(b"", "counting", now_ms, now_ms, draining=last.draining, crowded=last.crowded)
        fragile = (space.repair or last).fragile  # `trilith process stop` relies on it during the count
        self._progress = msgspec.structs.replace(
            last, disks=disks.identity, step="counting", cursor=b"", checked=0, fragile=fragile
        )
        found, layout = Count(REMEMBERED_MAX), Layout.of(space, self._nodes)

        async def check(page: ChunksFound) -> int:
            found.garbage_bytes += page.garbage_bytes
            found.crowded += layout.count_crowded(page.chunks)
            located = await self._replicas.locate(page.chunks)
            for one, plan in self._replicas.plan(located, disks):
                found.add(one, plan, disks.absent)
                found.fragile += one.is_fragile(disks.zones, disks.absent)
                for disk_id in disks.draining.intersection(one.chunk.holders):
                    found.draining[disk_id] = found.draining.get(disk_id, 0) + 1
            return 0

        self._triggers.note_nodes(self._nodes.status())
        self._triggers.note_begun()
        began = trio.current_time()
        try:
            await self._each_page(disks, check)
        finally:
            self._triggers.note_scanned(trio.current_time(), trio.current_time() - began)
        if 0 < found.short <= REMEMBERED_MAX:
            if found.lost or space.under_replicated is not None:  # otherwise their replicas may be in flight
                await self._report_count(space.revision, found)
            await trio.sleep(SETTLE_S)
            found = await self._recheck(found, disks)
        await self._report_count(space.revision, found)
        await self._save(
            step="counting" if found.short or found.to_do else "done",
            cursor=b"",
            chunks=found.chunks,
            left=found.missing[0] + found.moving[0],
            left_bytes=found.missing[1] + found.moving[1],
            garbage_bytes=found.garbage_bytes,
            crowded=found.crowded,
            fragile=found.fragile,
            draining={disk_id: found.draining.get(disk_id, 0) for disk_id in sorted(disks.draining)},
        )
        self._triggers.note_finished()
        return found

    async def _recheck(self, found: Count, disks: DiskSet) -> Count:
        """Check the short chunks of a count again, and return the corrected count."""
        names = [place for some in found.names.values() for place in some]
        others = found.chunks - found.short
        found = replace(found, chunks=others, lost=0, by_spare=Counter(), names={}, missing=(0, 0))
        for scheme, chunk_ids in batches(names, _QUERIED_MAX):
            located = await self._replicas.locate(await read_rows(self._meta, scheme, chunk_ids))
            for one, plan in self._replicas.plan(located, disks):
                found.add(one, plan, disks.absent)
        return found

    async def _each_page(self, disks: DiskSet, work: Callable[[ChunksFound], Awaitable[int]]) -> int:
        """Work on all chunks from the cursor on. Returns how many replicas were dropped. Raises DisksChanged."""
        dropped = 0
        async for page in self._meta.pages(ListChunks(self._progress.cursor, _QUERIED_MAX), throttled):
            await self._check_disks(disks)
            dropped += await work(page)
            checked = self._progress.checked + len(page.chunks)
            self._progress = msgspec.structs.replace(self._progress, cursor=page.cursor or b"", checked=checked)
            if page.cursor is not None:
                await self._save_sometimes()
        return dropped

    async def _check_disks(self, disks: DiskSet) -> None:
        """Raises DisksChanged if the disks in use differ from `disks`."""
        if self._disks(await self._nodes.space.read()).identity != disks.identity:
            raise DisksChanged

    # ---- progress

    async def _note_made(self, sizes: Sequence[int]) -> None:
        """Count new replicas."""
        now = self._progress
        self._progress = msgspec.structs.replace(
            now,
            made=now.made + len(sizes),
            made_bytes=now.made_bytes + sum(sizes),
            left=max(0, now.left - len(sizes)),
            left_bytes=max(0, now.left_bytes - sum(sizes)),
        )
        if now.step in ("restoring", "moving"):
            await self._save_sometimes()

    async def _save_sometimes(self) -> None:
        if trio.current_time() >= self._reported_at + REPORT_S:
            await self._save()

    async def _save(self, **changes: Any) -> None:
        """Change the progress, and store it for the next steward and the operator."""
        self._progress = msgspec.structs.replace(self._progress, changed_ms=self._meta.client.state_time_ms, **changes)
        self._reported_at = trio.current_time()
        await self._report(ReportRepair(self._progress, self._epoch))

    async def _report_count(self, revision: int, found: Count) -> None:
        await self._report(CountUnderReplicated(revision, found.short, found.lost, self._epoch))
        self._lost = found.lost
        _log.info("under_replication_counted", chunks=found.short, lost=found.lost)

    async def _report(self, command: Command[Any]) -> None:
        try:
            await self._meta.commit(command)
            self._can_drop = True
        except Refused as error:
            if error.code != "LevelTooLow":
                raise
            if self._progress.crowded:  # below level 3 the progress is stored without this number
                return await self._save(crowded=0)
            self._can_drop = False  # at level 1 the metadata has no progress, and drops no surplus replicas

    def _disks(self, space: SpaceInfo) -> DiskSet:
        return DiskSet.of(space.disks, self._meta.client.state_time_ms, self._timings.absent_after_s)
