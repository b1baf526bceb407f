"""Runs one steward's part of a scan: reads pages of chunk rows, and checks, restores or moves their chunks.

Rules:
* The work on several pages overlaps, so that no disk waits for the slowest copy of a page. The number of chunks in
  progress grows with the number of disks.
* A cursor moves past a page only when the work on that page and on all earlier pages is committed.
* After a second disk failure, an additional search runs ahead for the chunks that lack two or more files. It may have
  twice as many chunks in progress, and no other batch starts while it has any. It stores no cursor.
* Unless the scan requests all placements, they are computed only for the first chunks, which are a random sample, and
  for the chunks whose rows or disks show a fault.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import batched

import trio
from msgspec.structs import replace

from api.core.data.chunk_rows import ChunkKey
from api.core.data.layout import HardwareLayout
from api.runtime.workers.throttle import SLEEP_PER_STEP, throttled
from api.runtime.workers.worker import record_step_progress
from api.steward.repair.located import LocatedChunk
from api.steward.repair.replica_plan import ChunkPlan, DiskSet
from api.steward.repair.replicas import ReplicaManager
from api.steward.repair.scan_totals import add_plan_to_scan_counts
from cluster.limits import MIB
from cluster.tasks import open_first_error_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import RepairScan
from metaraft.protocol.queries.chunks import ChunksFound, ListChunks, ListedChunk
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import SLICES, Share

PAGE_MAX = 1000
"""Maximum number of replicated chunks or fragments in one page of a scan."""

BATCH_CHUNKS = 100
"""Maximum number of chunks that are moved between disks as one batch. It is limited so that the surplus files on their
old disks are dropped soon. While the disks are busy, scan pages with fewer chunks to work on are merged, so that they
share their commits."""

BATCH_BYTES = 64 * MIB
"""The size of a repair batch in a cluster with few disks. It is limited because a chunk that a daemon reports must wait
for the batches in progress."""

CHUNKS_PER_DISK = 16
BATCHES_MIN = 4
"""At least this many repair batches may run concurrently. More start as long as fewer than `CHUNKS_PER_DISK` chunks per
disk are in progress."""

REMEMBERED_IDS_MAX = 10_000
"""Maximum number of chunk ids that a replica scan keeps for each level of remaining redundancy (number of spare
files)."""

SAMPLED_MAX = 10_000
"""Number of chunks whose placement each scan computes, as a sample of all chunks. If one of them is on the wrong disk,
the next pass computes the placement of all chunks."""

HEAD_START_S = 2.0
"""After a second disk failure, the search for the most endangered chunks runs alone for this long before other repair
starts."""

READ_S_MAX = 0.01
"""A scan pauses after reading a page in proportion to the read time, of which at most this much counts. A slower read
has mostly been waiting."""


def first_page_query(scan: RepairScan, disks: DiskSet) -> ListChunks:
    """Return the metadata query for the first page of a scan."""
    if scan.chunks == "short":
        return ListChunks(limit=PAGE_MAX, lacking=1, absent=tuple(sorted(disks.absent)))
    return ListChunks(limit=PAGE_MAX, disks=tuple(sorted(disks.draining)) if scan.chunks == "draining" else scan.disks)


class Scanner:
    """Runs a repair scan over some slices (ranges) of the chunk ids. `checkpoint` is called between steps; it may store
    the progress, or raise to stop the scan."""

    def __init__(
        self,
        meta: MetaCalls,
        replicas: ReplicaManager,
        scan: RepairScan,
        disks: DiskSet,
        layout: HardwareLayout,
        share: Share,
        checkpoint: Callable[[], Awaitable[None]],
    ) -> None:
        self._meta = meta
        self._replicas = replicas
        self._scan = scan
        self._disks = disks
        self._layout = layout
        self._share = share
        self._checkpoint = checkpoint
        self._query = first_page_query(scan, disks)
        self._reading = trio.Lock()
        self._read_at = 0.0
        self._located_s = 0.0
        self._in_progress: set[ChunkKey] = set()
        self._batches = self._urgent_batches = 0
        self._batch_ended = trio.Event()

    async def run(self, parts: Sequence[SliceScan]) -> None:
        """Scan each slice (range of chunk ids) in `parts` from its cursor to its end, updating its cursor and its
        counters.

        Raises the errors of the metadata client and of `checkpoint`.
        """
        if self._scan.step == "counting":
            for part in parts:
                await (self._check_disks_in_slice if self._scan.disks else self._count_repair_work_in_slice)(part)
            return
        async with open_first_error_nursery() as nursery:
            if self._scan.after_second_failure:
                ended = trio.Event()
                nursery.start_soon(self._restore_most_endangered_chunks, parts, ended)
                with trio.move_on_after(HEAD_START_S):
                    await ended.wait()
            await self._repair_slices(parts, self._query, is_urgent=False)

    async def _restore_most_endangered_chunks(self, parts: Sequence[SliceScan], ended: trio.Event) -> None:
        from_start = [replace(part, cursor=b"") for part in parts]
        await self._repair_slices(from_start, replace(self._query, lacking=2), is_urgent=True)
        ended.set()

    async def _count_repair_work_in_slice(self, part: SliceScan) -> None:
        disks, tally, down = self._disks, part.tally, dict(self._scan.outages).keys()
        while part.cursor is not None:
            page = await self._read_page(self._query, part, part.cursor)
            located, plans = await self._locate_chunks_and_plan_repair(page, part)
            for one, plan in plans:
                add_plan_to_scan_counts(tally, one, plan, disks.absent, _limit_for_slice(REMEMBERED_IDS_MAX, part))
                tally.fragile += one.is_vulnerable_to_zone_loss(disks.zones, disks.absent)
                for disk_id in sorted(disks.draining.intersection(one.chunk.holders)):
                    tally.draining[disk_id] = tally.draining.get(disk_id, 0) + 1
            if down:
                tally.tolerant += sum(not one.is_vulnerable_to_zone_loss(disks.zones, down) for one in located)
            assumed = (file.there - file.confirmed for one in located for file in one.files)
            tally.unanswered = sorted({*tally.unanswered}.union(*assumed))
            tally.garbage_bytes += page.garbage_bytes
            tally.crowded += self._layout.count_chunks_sharing_hardware(page.chunks)
            tally.chunks += len(page.chunks)
            part.cursor = page.cursor

    async def _check_disks_in_slice(self, part: SliceScan) -> None:
        """Check that the scan's disks have the files that the metadata lists for them in one slice.

        Stops at the first missing file or unresponsive disk, because another replica scan must follow in that case.
        """
        while part.cursor is not None:
            page = await self._read_page(self._query, part, part.cursor)
            async with throttled():
                missing, unanswered = await self._replicas.count_missing_files(page.chunks, self._scan.disks)
                part.tally.missing, part.tally.unanswered = missing, sorted(unanswered)
                part.tally.chunks += max(1, len(page.chunks))  # count an empty page as 1, so that it shows as progress
                part.cursor = None if missing or unanswered else page.cursor

    async def _repair_slices(self, parts: Sequence[SliceScan], query: ListChunks, *, is_urgent: bool) -> None:
        async with open_first_error_nursery() as nursery:
            for part in parts:
                cursor, earlier = part.cursor, list[trio.Event]()
                chunks: list[ListedChunk] = []
                while cursor is not None:
                    page = await self._read_page(query, part, cursor)
                    chunks += await self._select_chunks_needing_work(page, part)
                    # Count an empty page as 1, so that reading it still shows as progress of the scan.
                    part.tally.chunks += max(1, len(page.chunks))
                    cursor = page.cursor
                    if cursor is not None and self._batches and len(chunks) < BATCH_CHUNKS:
                        continue
                    for batch in batched(chunks, self._batch_size(chunks), strict=False):
                        earlier.append(trio.Event())
                        admitted = await self._wait_until_batch_may_start(batch, is_urgent=is_urgent)
                        nursery.start_soon(
                            partial(self._repair_batch, admitted, part, earlier[-1], is_urgent=is_urgent)
                        )
                    passed = trio.Event()
                    nursery.start_soon(self._advance_cursor, part, cursor, earlier, passed)
                    chunks, earlier = [], [passed]

    def _batch_size(self, chunks: Sequence[ListedChunk]) -> int:
        by_bytes = BATCH_BYTES * len(chunks) // max(1, sum(chunk.size for chunk in chunks))
        size = max(1, by_bytes, CHUNKS_PER_DISK * len(self._disks.placeable) // BATCHES_MIN)
        return min(size, BATCH_CHUNKS) if self._scan.step == "moving" else size

    async def _wait_until_batch_may_start(self, batch: Sequence[ListedChunk], *, is_urgent: bool) -> list[ListedChunk]:
        """Wait until another batch may start, and return those of its chunks that are not already in progress.

        Normal batches wait for the urgent batches, which they would otherwise overtake in the queues of the disks and
        the rate limiter.
        """
        windows = 2 if is_urgent else 1
        chunks_max = windows * CHUNKS_PER_DISK * len(self._disks.placeable)
        while (self._urgent_batches and not is_urgent) or (
            self._batches >= windows * BATCHES_MIN and len(self._in_progress) >= chunks_max
        ):
            await self._batch_ended.wait()
        new = {chunk.row_id: chunk for chunk in batch if chunk.row_id not in self._in_progress}
        self._in_progress.update(new)
        self._batches += 1
        self._urgent_batches += is_urgent
        return [*new.values()]

    async def _repair_batch(
        self, chunks: Sequence[ListedChunk], part: SliceScan, ended: trio.Event, *, is_urgent: bool
    ) -> None:
        async def on_files_created(sizes: Sequence[int]) -> None:
            part.tally.made += len(sizes)
            part.tally.made_bytes += sum(sizes)
            await self._checkpoint()

        await self._checkpoint()
        if self._scan.step == "moving":
            await self._replicas.move_to_preferred_disks(chunks, self._disks, self._share.epoch, on_files_created)
        else:
            await self._replicas.restore(chunks, self._disks, on_files_created, spread=self._scan.chunks == "short")
        self._in_progress.difference_update(chunk.row_id for chunk in chunks)
        self._batches -= 1
        self._urgent_batches -= is_urgent
        self._batch_ended.set()
        self._batch_ended = trio.Event()
        ended.set()

    async def _advance_cursor(
        self, part: SliceScan, cursor: bytes | None, earlier: Sequence[trio.Event], passed: trio.Event
    ) -> None:
        for event in earlier:
            await event.wait()
        part.cursor = cursor
        passed.set()

    async def _select_chunks_needing_work(self, page: ChunksFound, part: SliceScan) -> Sequence[ListedChunk]:
        """Return the chunks of a page that need work in this scan."""
        if self._scan.chunks != "all":
            return page.chunks
        _, plans = await self._locate_chunks_and_plan_repair(page, part)
        if self._scan.step == "moving":
            return [one.chunk for one, plan in plans if plan.needs_work]
        spare_max, absent = self._scan.spare_max, self._disks.absent
        under_replicated = [one for one, plan in plans if plan.lacking]
        return [
            one.chunk
            for one in under_replicated
            if spare_max is None or one.expected_redundancy(absent).tolerable_losses <= spare_max
        ]

    async def _locate_chunks_and_plan_repair(
        self, page: ChunksFound, part: SliceScan
    ) -> tuple[list[LocatedChunk], list[tuple[LocatedChunk, ChunkPlan]]]:
        """Find the disks that store the chunks of a page, and plan the repair of the chunks that may need it.

        The pause afterwards is based on the duration of the faster of the last two pages: busy disks slow down both
        pages, while a single slow page has only waited for a daemon that hung.
        """
        began, before_s = trio.current_time(), self._located_s
        located = await self._replicas.locate(page.chunks)
        self._located_s = trio.current_time() - began
        pause_s = SLEEP_PER_STEP * min(before_s, self._located_s)
        record_step_progress(pause_s)
        await trio.sleep(pause_s)
        placed = len(located) if self._scan.places_all else _limit_for_slice(SAMPLED_MAX, part) - part.tally.chunks
        planned = [one for number, one in enumerate(located) if number < placed or not one.is_healthy(self._disks)]
        return located, self._replicas.plan(planned, self._disks)

    async def _read_page(self, query: ListChunks, part: SliceScan, cursor: bytes) -> ChunksFound:
        """Read a page of chunk rows, pausing so that the reads of all stewards together use at most a third of a Raft
        member's time."""
        await self._checkpoint()
        async with self._reading:
            await trio.sleep_until(self._read_at)
            began = trio.current_time()
            query = replace(query, cursor=cursor, slice_number=part.number)
            page = await self._meta.read(query)
            if page.cursor is not None:
                took_s = min(trio.current_time() - began, READ_S_MAX)
                # Pause less in a search for chunks that lack files, because its pages are read from all members and not
                # only from the leader.
                rests = 1 if query.lacking else SLEEP_PER_STEP
                self._read_at = trio.current_time() + rests * took_s / self._share.fraction
        record_step_progress()
        return page


def _limit_for_slice(limit: int, part: SliceScan) -> int:
    """Return the portion of a limit on all chunks that falls to one slice (range of chunk ids)."""
    return limit if part.number is None else limit // SLICES
