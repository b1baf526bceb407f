"""Repairs all chunks: restores missing replicas, moves misplaced replicas, and drops surplus replicas.

Everything said here about replicas also applies to the fragments of stripes.

Rules (`api.steward.repair.replica_plan` and `api.steward.repair.stripe_plan` decide for a single chunk):
* A replica counts if the chunk's row lists the disk and the disk's daemon has the replica. A daemon that does not
  respond is expected to return, so its replicas count until its disk is absent.
* If a daemon reports a corrupt or missing replica, the chunk is repaired within seconds. If no replica is left, the
  steward runs a replica scan, so that the status shows the loss. `api.steward.repair.lost_objects` finds the affected
  objects.
* A chunk that a writer has stored on too few disks is restored within seconds (`api.steward.repair.writer_reports`).
* The steward checks all chunks after three kinds of event. First, the disks have changed: one was added, replaced,
  removed or drained, is absent, has returned, or has a new weight. Second, a bucket was converted. Third, some chunks
  may have too few replicas without a report (`api.steward.repair.scan_triggers`). The check repeats until nothing is
  left to do. It also runs routinely without an event, because a replica may vanish unnoticed.
* After a daemon has returned, a large cluster scans only the files on that daemon's disk. If one is missing, a check of
  all chunks follows.
* If a replica scan of a large cluster finds only a few under-replicated chunks, the check ends when these are restored.
* A check begins with searches for what the rows alone show: chunks with too few holders, and chunks on draining disks.
  So copying begins with the first page. Only a complete replica scan afterwards declares the work done.
* The chunks that can afford to lose the fewest additional files are restored first. Replicas move only after all chunks
  are restored.
* The metadata stores the progress, so another steward continues where the last one stopped. A search for
  under-replicated chunks also continues after the disks have changed, and is then repeated.
* The last replicas of a new chunk arrive after its commit. Repair may copy some of these replicas as well, which is
  harmless.

A check has up to five passes:

1. a search for chunks whose rows list too few disks, after the loss of a disk or if a sample finds many;
2. a search for chunks on draining disks;
3. the replica scan, or **count**, which compares all rows with the files on the disks;
4. the restoring of the under-replicated chunks that the scan has found;
5. the moving of all misplaced chunks, if the scan has found work. Another scan follows.

No index leads from disks to chunks, because it would add three random writes to every PUT. So the amount that a search
will have to copy is an estimate from a sample (`api.core.data.chunk_sample`).
"""

import math
from collections import defaultdict
from collections.abc import Sequence, Set
from dataclasses import dataclass
from functools import partial
from itertools import batched

import trio
from msgspec.structs import replace

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, batches_by_scheme, find_chunks_by_id, read_chunk_rows
from api.core.data.chunk_sample import read_chunk_sample
from api.core.data.nodes import Nodes
from api.runtime.workers.scan_period import routine_scan_pause_s
from api.runtime.workers.throttle import SharedBandwidthLimiter
from api.runtime.workers.worker import Worker, record_error, record_postponed_retry
from api.steward.repair import scanner
from api.steward.repair.located import LocatedChunk
from api.steward.repair.lost_objects import LostObjectSearch
from api.steward.repair.progress import RepairProgressTracker
from api.steward.repair.repair import Repair
from api.steward.repair.replica_plan import DiskSet, current_outages
from api.steward.repair.replicas import OnSurplus, ReplicaManager, RestoreResult
from api.steward.repair.scan_totals import add_plan_to_scan_counts
from api.steward.repair.scan_triggers import ReplicaScanTriggers
from api.steward.repair.shared_scans import SharedScans
from api.steward.repair.started_disks import StartedDiskScan
from api.steward.repair.writer_reports import confirm_replica_scan, restore_under_replicated
from cluster.errors import Unavailable, suppress_refused
from cluster.idle import is_idle
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.tasks import open_first_error_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.steward import RecordUnderReplicated
from metaraft.protocol.model import Outages, RepairProgress, RepairScan, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.scans import ScanTally
from metaraft.protocol.slices import Share
from trilith._backoff import Backoff

POLL_S = 2.0
"""How often the steward checks if there is something to repair."""

RETRY_PAUSE_S = 30.0
"""The shortest pause before a failed repair is retried."""

SETTLE_S = 5.0
"""How long to wait before rechecking under-replicated chunks, so that the last replicas of new chunks have arrived and
been reported."""

DRAINING_CHECK_INTERVAL_S = 300.0
"""How often all chunks are checked while a disk is draining.

The checks are repeated because uploads that began before the drain may still store chunks on that disk.
"""

SAMPLE_PAGE_MAX = 200
"""Number of files in each page of the sample from which the repair backlog is estimated. The estimate is then off by a
few percent."""

_log = get_logger("steward")


@dataclass(slots=True)
class _RepairAttempt:
    """The last attempt to repair all chunks.

    `disks` is the hash of the set of disks (`DiskSet.identity`), `at` is the time of the attempt, and
    `attempts_without_progress` counts consecutive attempts without progress. `was_under_replicated` is true if the
    metadata recorded under-replicated chunks when it was last read.
    """

    disks: bytes = b""
    at: float = 0.0
    attempts_without_progress: int = 0
    was_under_replicated: bool = False
    has_failed: bool = False
    outages: Outages = ()


class Reconciler:
    """Provides the steward's repair workers.

    `on_surplus` is called with the replicas that were removed from the metadata, whose files are now orphans that can
    be deleted. If `is_shared`, scans are divided among the stewards, and every steward must run a `share_worker`.
    """

    def __init__(
        self,
        meta: TimedMetadata,
        nodes: Nodes,
        timings: Timings,
        bytes_per_s: float | None = None,
        on_surplus: OnSurplus = lambda _: None,
        *,
        is_shared: bool = False,
    ) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._repair = Repair(meta, timings, bytes_per_s)
        self._replicas = ReplicaManager(meta, nodes, timings, self._repair, on_surplus)
        self._is_shared = is_shared
        self._scan_shared = trio.Event()
        self._tried: dict[tuple[bytes, bytes], float] = {}  # when each reported (disk id, chunk id) was last tried
        self._progress = self._new_progress_tracker(0)
        self._lost = LostObjectSearch(self._meta, nodes, self._replicas, 0, self.schedule_check_of_all_chunks)
        self._unanswered: tuple[str, ...] = ()
        self._scan_start_revision = 0  # the revision at which the last replica scan began
        self._check_soon = False
        self._triggers = ReplicaScanTriggers()
        self._lacks_only_disks = False  # all disks work, but they are too few for some chunks
        self._reporting = trio.Lock()

    def schedule_check_of_all_chunks(self) -> None:
        """Schedule a check of all chunks, because some require a different number of replicas or are lost."""
        self._check_soon = True

    def record_released_references(self) -> None:
        """Record that chunks have lost references. Chunks that repair cannot complete may be among them, such as the
        stripes that a rewrite has replaced after the removal of a disk."""
        if self._lacks_only_disks:
            self._triggers.record_obstacle_may_be_gone()

    def workers(self, epoch: int) -> list[Worker]:
        """Return the workers of the steward that holds the lease. They also repair the chunks that daemons report."""
        self._triggers = ReplicaScanTriggers()
        # Discard the progress of a repair that was interrupted under an earlier lease. Storing it would use the old
        # epoch, and the metadata's refusal would end the new lease.
        self._progress = self._new_progress_tracker(epoch)
        self._lost = LostObjectSearch(self._meta, self._nodes, self._replicas, epoch, self.schedule_check_of_all_chunks)
        started = StartedDiskScan(self._meta, self._nodes, self._replicas, self._record_lacking_chunks)

        async def scan_started_disks() -> float:
            return 0.0 if await started.step() else POLL_S

        return [
            Worker("watch_disks", self._record_daemon_states, POLL_S),
            Worker("repair_all", partial(self._repair_all_chunks_if_due, epoch, _RepairAttempt()), POLL_S),
            Worker("repair_short", self._restore_under_replicated, POLL_S),
            Worker("repair_reported", self._repair_corrupt_or_missing_replicas, POLL_S),
            Worker("lost_objects", self._find_lost_objects, POLL_S),
            Worker("started_disks", scan_started_disks, POLL_S),
        ]

    def share_worker(self, share: Share) -> Worker:
        """Return the worker that runs a cluster-wide repair scan on the chunks that are assigned to this steward
        (`share`)."""
        # Use epoch 0 for the rate limiter. The lease holder's workers use the same limiter and keep running when this
        # steward's share of the work changes, so the limiter must not depend on the share's epoch.
        self._repair.pace = SharedBandwidthLimiter(self._meta, replace(share, epoch=0), "repair")
        scans = SharedScans(self._meta, self._nodes, self._replicas, share)

        async def step() -> float:
            self._scan_shared = trio.Event()
            await scans.run_current_scan()
            if is_idle():
                return POLL_S
            with trio.move_on_after(POLL_S):
                await self._scan_shared.wait()
            return 0.0

        return Worker("repair_slices", step, POLL_S)

    def _new_progress_tracker(self, epoch: int) -> RepairProgressTracker:
        return RepairProgressTracker(
            self._meta, self._nodes, self._replicas, epoch, self._wake_share_worker if self._is_shared else None
        )

    def _wake_share_worker(self) -> None:
        self._scan_shared.set()

    async def _record_daemon_states(self) -> float:
        self._triggers.record_daemon_states(self._nodes.status())
        return POLL_S

    async def _restore_under_replicated(self) -> float:
        await confirm_replica_scan(self._nodes, self._timings, self._triggers)
        more = await restore_under_replicated(
            self._nodes, self._timings, self._restore_chunks_by_id, self._record_unrepaired_chunks
        )
        return 0.0 if more else POLL_S

    async def _record_unrepaired_chunks(self, under_replicated: int) -> None:
        """Record in the metadata that chunks which writers have reported remain under-replicated. Otherwise that would
        go unnoticed, because the reports are about to be dropped, and the next replica scan may take hours."""
        async with self._reporting:
            is_known = (await self._read_space()).under_replicated is not None
            self._triggers.record_unrepaired_chunks(under_replicated, known_under_replicated=is_known)
            if under_replicated and not is_known:
                await self._record_lower_bound(under_replicated)

    async def _record_lacking_chunks(self, under_replicated: int) -> None:
        """Record in the metadata that a disk lacks files. The replica scan that its start has triggered finds them too,
        but may take hours."""
        async with self._reporting:
            if (await self._read_space()).under_replicated is None:
                await self._record_lower_bound(under_replicated)

    async def _record_lower_bound(self, under_replicated: int) -> None:
        # The command uses revision 0, so that it does not invalidate a running replica scan.
        with suppress_refused("DisksChanged"):
            await self._meta.commit(RecordUnderReplicated(0, under_replicated, 0, self._progress.epoch))

    async def _repair_corrupt_or_missing_replicas(self) -> float:
        await self.repair_reported()
        return POLL_S

    async def _find_lost_objects(self) -> float:
        await self._lost.step()
        return POLL_S

    async def _repair_all_chunks_if_due(self, epoch: int, tried: _RepairAttempt) -> float:
        """Check and repair all chunks if that is due. The pause between attempts doubles while they make no
        progress."""
        space = await self._nodes.space.read()
        disks, last = self._replicas.current_disks(space), space.repair or self._progress.now
        identity = disks.identity
        longest_s = routine_scan_pause_s(last, self._timings)
        interval_s = (
            routine_scan_pause_s(last, self._timings, DRAINING_CHECK_INTERVAL_S) if disks.draining else longest_s
        )
        is_done = (last.disks, last.step) == (identity, "done") and space.under_replicated is None
        triggered = self._triggers.is_due(trio.current_time(), known_under_replicated=not is_done)
        # The metadata no longer records any under-replicated chunks if `trilith check` has meanwhile found that they
        # were repaired.
        is_repaired = tried.was_under_replicated and space.under_replicated is None
        tried.was_under_replicated = space.under_replicated is not None
        if is_done:
            due = self._meta.client.state_time_ms >= last.changed_ms + interval_s * 1000
        else:
            pause_s = Backoff(RETRY_PAUSE_S, max(longest_s, RETRY_PAUSE_S)).delay_after_failures(
                tried.attempts_without_progress + 1
            )
            due = (
                is_repaired
                or last.scan is not None
                or identity != tried.disks
                or not {*tried.outages}.issuperset(current_outages(space))
                or trio.current_time() >= tried.at + pause_s
            )
        if triggered and is_done and not (due or self._check_soon) and self._may_scan_only_returned_disks(last):
            await self._scan_returned_disks(epoch, disks, last)
        elif due or triggered or self._check_soon:
            self._check_soon = False
            tried.attempts_without_progress = (
                0 if triggered or identity != tried.disks else tried.attempts_without_progress + 1
            )
            tried.disks, tried.at, tried.has_failed = identity, trio.current_time(), True
            tried.outages = current_outages(space)
            if await self.repair_all(epoch):
                tried.attempts_without_progress = 0
            tried.at, tried.has_failed = trio.current_time(), bool(self._unanswered)
        elif tried.has_failed and not is_done:
            record_postponed_retry()
        return POLL_S

    # ---- disks that are back online

    def _may_scan_only_returned_disks(self, last: RepairProgress) -> bool:
        """Return whether it suffices to scan only the disks that are back online, instead of all chunks.

        A small cluster never does that, because it scans all chunks in seconds, and then also moves the replicas that
        belong on those disks. In a large cluster, those replicas wait for the next scan of all chunks.
        """
        return self._triggers.only_disks_returned and last.chunks > scanner.SAMPLED_MAX

    async def _scan_returned_disks(self, epoch: int, disks: DiskSet, last: RepairProgress) -> None:
        """Scan the files of the disks whose chunk daemons are back online, and schedule a check of all chunks if a file
        is missing."""
        if self._triggers.is_daemon_still_loading:
            return
        disk_ids, may_continue = self._triggers.begin_disk_scan()
        if not disk_ids:
            return
        stored = last.scan if may_continue and last.scan and last.scan.disks == disk_ids else None
        self._progress.epoch, began, running = epoch, trio.current_time(), self._running_daemons()
        with suppress_refused("DisksChanged"):
            found = await self._progress.scan_disks(stored or RepairScan("counting", disks=disk_ids), disks, last)
            self._triggers.record_scan_duration(trio.current_time(), trio.current_time() - began, found.chunks)
            _log.info("disks_counted", disks=len(disk_ids), chunks=found.chunks, missing=found.missing)
            if found.missing or self._daemons_that_missed_scan(found, running):
                self.schedule_check_of_all_chunks()
            # If some disks did not respond, the scan stopped early. Only the unresponsive disks are taken off the list
            # of disks to scan, so the others are scanned again.
            self._triggers.finish_disk_scan(found.unanswered or disk_ids)

    # ---- chunks that daemons report

    async def repair_reported(self) -> int:
        """Repair the chunks whose replicas daemons report as corrupt or missing, and return the number of new replicas.

        A replica that is still reported after an attempt is tried again after a while. New damage is repaired
        immediately, even if the same chunk was just repaired.
        """
        now = trio.current_time()
        statuses = [node.status for node in self._nodes.status() if node.status is not None]
        reported = {(status.disk_id, one.chunk_id) for status in statuses for one in (*status.bad, *status.missing)}
        self._tried = {one: at for one, at in self._tried.items() if one in reported and at > now - RETRY_PAUSE_S}
        untried = reported.difference(self._tried)
        chunk_ids = sorted({chunk_id for _, chunk_id in untried})
        if not chunk_ids:
            return 0
        self._tried |= dict.fromkeys(untried, now)
        made = 0
        for batch in batched(chunk_ids, IDS_PER_QUERY_MAX, strict=False):
            work = await self._restore_chunks_by_id(batch)
            made += work.made
            self._lost.record_lost_chunks(work.lost)
        return made

    async def _restore_chunks_by_id(self, ids: Sequence[bytes]) -> RestoreResult:
        """Restore the missing replicas of the chunks with these ids, under all their schemes. An id may also refer to a
        fragment."""
        disks = self._replicas.current_disks(await self._read_space())
        located = await self._replicas.restore(
            await find_chunks_by_id(self._meta, ids), disks, self._progress.record_created_files
        )
        return self._replicas.summarize_restore(located, disks)

    # ---- all chunks

    async def repair_all(self, epoch: int) -> bool:
        """Repair all chunks, continuing where an earlier steward stopped. Return True if that made progress or no work
        was needed.

        Raises the errors of the metadata client.
        """
        self._progress.epoch = epoch
        with suppress_refused("DisksChanged"):
            return await self._repair_while_improving(await self._read_space())
        return True

    async def _repair_while_improving(self, space: SpaceInfo) -> bool:
        """Scan and repair all chunks repeatedly, as long as each round leaves less to do than the previous round."""
        disks, progress = self._replicas.current_disks(space), self._progress
        await self._replicas.wait_for_daemons_to_respond(disks)
        last = space.repair or progress.now
        scan, is_same = last.scan, last.disks == disks.identity
        if scan is None and last.cursor and last.step in ("restoring", "moving"):
            scan = RepairScan("moving", places_all=True) if last.step == "moving" else RepairScan("restoring")
        if scan is not None and (scan.disks or (not is_same and scan.chunks != "short")):
            scan = None
        if scan and scan.step == "counting" and space.under_replicated and scan.number < space.under_replicated.since:
            scan = None  # do not resume: the metadata would refuse the result of this outdated scan
        self._reset_progress(last, disks, is_continued=scan is not None)
        places_all = not is_same or last.step in ("restoring", "moving") or last.left > 0
        made = progress.now.made
        if scan is not None and scan.step == "counting":
            found = await self._run_replica_scan(scan, disks)
        else:
            if scan is not None and scan.chunks == "short":
                is_urgent = scan.after_second_failure or disks.failed_disk_count > scan.failures
                await self._run_repair_search(replace(scan, after_second_failure=is_urgent), disks)
            elif scan is not None:
                await progress.scan(scan, disks, last.cursor)
            await self._search_for_chunks_to_repair(space, disks)
            found = await self._run_replica_scan(RepairScan("counting", places_all=places_all), disks)
        has_helped = (scan is not None and scan.step != "counting") or progress.now.made > made
        if not found.remaining_repair_work:
            return has_helped or not (found.lost or self._unanswered)
        first, before = found.remaining_repair_work, math.inf
        while 0 < found.remaining_repair_work < before:
            before, places_all = found.remaining_repair_work, places_all or found.moving > 0
            await self._restore_chunks_found_by_scan(found, disks)
            if await self._maybe_finish_repair_early(found, disks):
                return True
            await progress.scan(RepairScan("moving", places_all=places_all), disks)
            found = await self._run_replica_scan(RepairScan("counting", places_all=places_all), disks)
        return has_helped or found.remaining_repair_work < first

    def _reset_progress(self, last: RepairProgress, disks: DiskSet, *, is_continued: bool) -> None:
        """Reset the progress at the start of a repair attempt.

        The results of the last replica scan are kept until the next scan, because commands rely on them. Only the
        figures for draining disks are cleared if the disks have changed.
        """
        self._progress.now = replace(last, step="counting")
        if not is_continued:
            now_ms = self._meta.client.state_time_ms
            self._progress.change(started_ms=now_ms, chunks=0, made=0, made_bytes=0, left=0, left_bytes=0)
        if last.disks != disks.identity:
            self._progress.change(draining={})

    async def _search_for_chunks_to_repair(self, space: SpaceInfo, disks: DiskSet) -> None:
        """Run the searches for under-replicated chunks and for chunks on draining disks, if a sample of the chunks
        shows that they would find work.

        A full replica scan takes long, so the search for under-replicated chunks is repeated before it, as long as each
        run creates at most half as many replicas or fragments as the previous run.
        """
        # Unless a cause such as a failed disk is known, assume that a few metadata rows that list too few disks belong
        # to new chunks whose last replicas are late.
        ignored = 0 if disks.absent or space.under_replicated is not None else scanner.REMEMBERED_IDS_MAX
        search, made_max = RepairScan("restoring", "short", failures=disks.failed_disk_count), math.inf
        # A repair scan that this steward runs alone starts over after a second disk failure. The sample of chunks that
        # the restarted scan collects then shows only the second disk.
        is_repeated = space.repair is not None and (space.repair.step, space.repair.scan) == ("restoring", None)
        while sample := await self._sample_chunks_needing_work(search, disks, ignored):
            failed, before = disks.absent.union(*(chunk.removed for chunk in sample)), self._progress.now.made
            await self._run_repair_search(replace(search, after_second_failure=is_repeated or len(failed) > 1), disks)
            if not 0 < (made := self._progress.now.made - before) <= made_max:
                break
            made_max = made / 2
        if disks.draining and await self._sample_chunks_needing_work(RepairScan("moving", "draining"), disks, 0):
            await self._run_repair_search(RepairScan("moving", "draining"), disks)

    async def _sample_chunks_needing_work(self, scan: RepairScan, disks: DiskSet, ignored: int) -> list[ListedChunk]:
        """Return a sample of the chunks that a repair scan would work on, or an empty list if that scan would create at
        most `ignored` replicas or fragments.

        The estimated backlog is stored in the repair progress. After a disk loss, the first page is a sufficient
        sample.
        """
        query = replace(scanner.first_page_query(scan, disks), limit=SAMPLE_PAGE_MAX)
        page = await self._meta.read(query)
        sample = [(chunk, 1.0) for chunk in page.chunks]
        estimate = self._estimate_repair_backlog(scan, disks, sample)
        if estimate.left <= ignored and page.cursor is not None:
            sample = await read_chunk_sample(self._meta, query)
            estimate = self._estimate_repair_backlog(scan, disks, sample)
        if estimate.left <= ignored:
            return []
        self._progress.now = estimate
        return [chunk for chunk, _ in sample]

    async def _run_repair_search(self, scan: RepairScan, disks: DiskSet) -> None:
        """Run a scan for chunks that need repair, and concurrently estimate the repair backlog from a sample."""
        query = replace(scanner.first_page_query(scan, disks), limit=SAMPLE_PAGE_MAX)

        async def estimate() -> None:
            self._progress.now = self._estimate_repair_backlog(scan, disks, await read_chunk_sample(self._meta, query))

        async with open_first_error_nursery() as nursery:
            nursery.start_soon(estimate)
            await self._progress.scan(scan, disks)
        self._progress.change(left=0, left_bytes=0)

    def _estimate_repair_backlog(
        self, scan: RepairScan, disks: DiskSet, sample: Sequence[tuple[ListedChunk, float]]
    ) -> RepairProgress:
        """Return the repair progress, updated with the amount of work that a search for chunks to repair will find, as
        estimated from a sample of metadata rows."""
        plans = self._replicas.plan((LocatedChunk.of(chunk, {}) for chunk, _ in sample), disks)
        left = left_bytes = fragile = 0.0
        draining = defaultdict[bytes, float](float)
        for (one, plan), (chunk, weight) in zip(plans, sample, strict=True):
            fragile += weight * one.is_vulnerable_to_zone_loss(disks.zones, disks.absent)
            for disk_id in sorted(disks.draining.intersection(chunk.holders)) if scan.step == "moving" else ():
                draining[disk_id] += weight
            if (plan.lacking or scan.step == "moving") and one.expected_redundancy(disks.absent).state != "lost":
                left += weight * plan.missing
                left_bytes += weight * plan.missing_bytes(chunk)
        now = self._progress.now
        return replace(
            now,
            chunks=0,
            left=round(left),
            left_bytes=round(left_bytes),
            fragile=max(now.fragile, round(fragile)),
            draining=now.draining | {disk_id: round(chunks) for disk_id, chunks in draining.items()},
        )

    async def _restore_chunks_found_by_scan(self, found: ScanTally, disks: DiskSet) -> None:
        """Restore the under-replicated chunks that a replica scan has found, starting with those closest to loss.

        The chunks are grouped by their remaining redundancy. Finding the chunks of a group takes another scan, unless
        the replica scan has recorded all ids of that group.
        """
        progress = self._progress
        if found.under_replicated > found.lost:
            await progress.save(step="restoring", checked=0)
        for spare, count in sorted(found.by_spare.items()):
            if len(found.names[spare]) < count:
                is_last = 0 < spare == max(found.by_spare)
                await progress.scan(RepairScan("restoring", spare_max=None if is_last else spare), disks)
                continue
            for scheme, chunk_ids in batches_by_scheme(found.names[spare]):
                await progress.check_disks_unchanged(disks)
                await self._replicas.restore(
                    await read_chunk_rows(self._meta, scheme, chunk_ids), disks, progress.record_created_files
                )

    async def _maybe_finish_repair_early(self, found: ScanTally, disks: DiskSet) -> bool:
        """Finish the repair of a large cluster without additional passes, if the last replica scan listed every chunk
        that needed work and all of them are repaired. Return whether the repair was finished."""
        has_other_work = found.moving or found.surplus or found.lost or found.fragile or disks.draining
        if (
            has_other_work
            or self._unanswered
            or found.chunks <= scanner.SAMPLED_MAX
            or not _scan_lists_all_under_replicated(found)
        ):
            return False
        now = await self._recheck_under_replicated(found, disks)
        if now.under_replicated or now.remaining_repair_work or now.unanswered:
            return False
        await self._store_scan_result(now, disks)
        return True

    async def scan_replicas(self, epoch: int) -> ScanTally:
        """Run a replica scan of all chunks, like the periodic scan but without repairing anything. Raises Refused
        (DisksChanged)."""
        self._progress.epoch, space = epoch, await self._read_space()
        disks = self._replicas.current_disks(space)
        self._reset_progress(space.repair or self._progress.now, disks, is_continued=False)
        return await self._run_replica_scan(RepairScan("counting"), disks)

    async def _run_replica_scan(self, scan: RepairScan, disks: DiskSet) -> ScanTally:
        """Run a replica scan of all chunks, and store the number of under-replicated chunks in the metadata."""
        space, began, running = await self._read_space(), trio.current_time(), self._running_daemons()
        self._scan_start_revision = scan.number or space.revision
        self._triggers.record_daemon_states(self._nodes.status())
        if not scan.number:  # a resumed replica scan does not cover the disk events since it first started
            self._triggers.record_scan_started()
            scan = replace(scan, outages=current_outages(space))
        if self._progress.now.tolerated and space.under_replicated and space.under_replicated.chunks is None:
            await self._progress.save(tolerated=())  # that result may have relied on a disk that was removed since
        try:
            found = await self._progress.scan(scan, disks)
        finally:
            self._triggers.record_scan_duration(
                trio.current_time(), trio.current_time() - began, self._progress.now.checked
            )
        self._progress.change(tolerated=scan.outages if found.tolerant == found.chunks else ())
        if not scan.number:
            self._progress.change(count_ms=round(1000 * (trio.current_time() - began)))
        if found.under_replicated and _scan_lists_all_under_replicated(found):
            # Report immediately if chunks are lost or were already known to be under-replicated. Otherwise recheck
            # first, because the missing replicas may still be in flight.
            if found.lost or space.under_replicated is not None:
                await self._report_under_replicated(found)
            await trio.sleep(SETTLE_S)
            before, found = found.under_replicated, await self._recheck_under_replicated(found, disks)
            # The recheck reads only the under-replicated chunks, so it cannot correct the number of fragile chunks.
            if found.fragile and found.under_replicated < before:
                self.schedule_check_of_all_chunks()
        self._unanswered = self._daemons_that_missed_scan(found, running)
        for name in self._unanswered:
            record_error(
                Unavailable("NoResponse", "the replica scan is incomplete, because the chunk daemon did not respond"),
                name,
            )
        await self._store_scan_result(found, disks)
        self._triggers.record_scan_finished()
        return found

    async def _store_scan_result(self, found: ScanTally, disks: DiskSet) -> None:
        has_other_cause = found.missing or found.lost or found.unanswered or disks.absent
        self._lacks_only_disks = found.under_replicated > 0 and not has_other_cause
        if found.under_replicated or not self._unanswered:
            await self._report_under_replicated(found)
        await self._progress.save(
            step="counting" if found.under_replicated or found.remaining_repair_work or self._unanswered else "done",
            chunks=found.chunks,
            left=found.missing + found.moving,
            left_bytes=found.missing_bytes + found.moving_bytes,
            garbage_bytes=found.garbage_bytes,
            crowded=found.crowded,
            fragile=found.fragile,
            draining={disk_id: found.draining.get(disk_id, 0) for disk_id in sorted(disks.draining)},
            unanswered=self._unanswered,
        )

    def _daemons_that_missed_scan(self, found: ScanTally, running: Set[tuple[str, bytes, int]]) -> tuple[str, ...]:
        """Return the names of the daemons that did not respond during a replica scan, although they were `running`
        before it and still are.

        Any other unresponsive daemon is known to be down, and triggers another scan when it comes back.
        """
        return tuple(
            sorted(name for name, disk_id, _ in running & self._running_daemons() if disk_id in found.unanswered)
        )

    def _running_daemons(self) -> set[tuple[str, bytes, int]]:
        """Return (name, disk id, connection count) for each responding daemon whose disk has not failed."""
        statuses = ((node, self._nodes.last_status(node)) for node in self._nodes.responding_daemons())
        working = (node for node, status in statuses if status is None or status.state != "failed")
        return {(node.name, node.disk_id, node.connections) for node in working}

    async def _recheck_under_replicated(self, found: ScanTally, disks: DiskSet) -> ScanTally:
        """Check the chunks that a replica scan found under-replicated once more, and return the scan's corrected
        counts."""
        names = [row_key for some in found.names.values() for row_key in some]
        found = replace(found, lost=0, by_spare={}, names={}, missing=0, missing_bytes=0)
        for scheme, chunk_ids in batches_by_scheme(names):
            located = await self._replicas.locate(await read_chunk_rows(self._meta, scheme, chunk_ids))
            assumed = (file.there - file.confirmed for one in located for file in one.files)
            found.unanswered = sorted({*found.unanswered}.union(*assumed))
            for one, plan in self._replicas.plan(located, disks):
                add_plan_to_scan_counts(found, one, plan, disks.absent, len(names))
        return found

    async def _report_under_replicated(self, found: ScanTally) -> None:
        async with self._reporting:
            under_replicated = found.under_replicated
            # The scan may have read chunks before writers reported them as under-replicated, so also count the reported
            # chunks that remain unrepaired.
            if not under_replicated and (under_replicated := self._triggers.unrepaired_count):
                self._triggers.record_unrepaired_chunks(under_replicated, known_under_replicated=False)
            counted = RecordUnderReplicated(
                self._scan_start_revision, under_replicated, found.lost, self._progress.epoch
            )
            await self._meta.commit(counted)
        self._lost.record_replica_scan(found)
        _log.info("under_replication_counted", chunks=under_replicated, lost=found.lost)

    async def _read_space(self) -> SpaceInfo:
        return await self._nodes.space.read(since=trio.current_time())


def _scan_lists_all_under_replicated(found: ScanTally) -> bool:
    """Return whether the result of a replica scan lists the ids of all under-replicated chunks that the scan has
    counted."""
    return found.under_replicated == sum(map(len, found.names.values()))
