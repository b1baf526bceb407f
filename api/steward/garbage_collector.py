"""Garbage collection: aborts abandoned uploads, lowers reference counts, and deletes chunks without references.

A round runs these tasks concurrently, in small steps. Each step may be repeated or interrupted without harm, because
the next round does what is left. The horizon z is the revision that was the newest `timings.horizon_s` ago. While a
disk is nearly full, z is only a few minutes old (`api.steward.horizon`). While writes lack space, z is the newest
revision (`api.steward.early_collection`).

Why no referenced chunk is deleted, even if a process is paused or restarted, or a message is late or sent twice:

* A daemon gets the request to delete a chunk only after `MarkGarbage` was applied, at position p of the log. From p on
  the horizon is z, and at p nothing references the chunk's row. The daemon deletes the chunk only if every
  acknowledgement that it ever gave for the chunk had `seen < z`. A restarted daemon has lost its earlier
  acknowledgements. Instead it uses a revision that was read after the restart, which no earlier `seen` exceeds. A
  daemon that forgets old acknowledgements uses the highest forgotten `seen` instead.
* A commit after p that references the chunk is refused unless each of its acknowledgements has `seen >= z`. So each
  disk that the commit lists refuses to delete the chunk under z, however late the call arrives. If the daemon deleted
  first, it has stored the chunk again since, because it handles put, renew and delete of one chunk one at a time. The
  row was garbage, so those disks are its only holders. A late acknowledgement also needs `seen >= z` to be accepted.
* If a commit before p still references the chunk, the chunk's reference count is above 0, so the chunk is not marked at
  p. A copy of an object or of a part references only chunks whose count is above 0, and raises that count.
* On a disk, one file holds the chunk for all schemes. If a live row of another scheme lists the disk at p, the disk
  gets no request to delete. If such a row lists the disk later, the disk's acknowledgement has `seen >= z`.
* `DropGarbage` removes deleted replicas from their rows. The command also carries z, and has no effect on a row that
  was referenced since p. So a disk that has stored the chunk again stays in the row.

A full backup reads chunks that may lose their references meanwhile. Its run starts at revision h, and saves a later
state. A chunk that this state references has a count above 0 after h, so its `zero_since` can only be above h. While
the run is recorded, `MarkGarbage` skips such chunks, whatever the horizon is. Their rows keep their holders, so these
replicas are not orphans either. The collector aborts a run that retains garbage while a disk is nearly full.

None of this depends on an epoch or a clock. Epochs only keep two stewards from doing the same work, and clocks only
give writers and readers time to finish.

Marking continues where the last round ended, so the cost of a round is proportional to the new garbage. A second task
marks older garbage again in three cases: for a disk that was down, failing or slow, once the disk is usable; for a
daemon that refused a deletion, under a later horizon; and for all garbage once an hour, because a late acknowledgement
can add a holder to it.
"""

import math
from collections import deque
from collections.abc import Callable
from functools import partial

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use
from api.core.operations.lifecycle.stored import RulesCache
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker, record_postponed_retry, record_worker_loop_iteration
from api.steward.catch_up import CatchUp
from api.steward.garbage_backlog import GarbageBacklog
from api.steward.garbage_queues import ALL_DISKS, DeletionQueues, SkippedGarbage, send_gc_horizon_to_daemons
from api.steward.garbage_round import GarbageRound, GarbageRoundCounts, Throttle
from api.steward.horizon import PERIOD_S_MIN, ROUNDS_PER_HORIZON, ChunksToKeep, Horizon, round_period_s
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.idle import is_avoiding_drive_access, process_idle_since, stay_awake
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.clock import Clock
from metaraft.protocol.commands.backups import ReportBackup
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences, mark_garbage_cursor
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.model import PartHead, SpaceInfo
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import CountGarbage, GetSpace
from metaraft.protocol.queries.standbys import ListStandbys
from metaraft.protocol.queries.uploads import ListParts, ListStaleUploads
from metaraft.protocol.standbys import holding_reports

REFERENCES_PER_COMMAND = 200
"""Number of chunk references that one command removes. It is low because all other commands wait meanwhile: over 100 ms
for 1,000 references (measured)."""

MARKED_PER_COMMAND = 300
"""Number of chunks that one `MarkGarbage` command returns. The result is stored, and takes about 100 bytes per
chunk."""

KEPT_CHUNKS_MAX = 32_768
"""Number of chunks that are kept for running transfers. Their prefixes add up to 128 KiB to each `MarkGarbage`."""

APPLY_S_PER_CHUNK = 0.0001
"""Estimated time that a member needs to remove one reference, or to mark and drop one chunk. Pauses are computed from
this time, because the measured duration of a commit is mostly the wait for the log."""

_log = get_logger("steward")


class GarbageCollector:
    """The steward's garbage collector. `horizon` computes the revision below which garbage may be deleted, from samples
    of the newest revision that another task adds."""

    def __init__(
        self,
        meta: TimedMetadata,
        nodes: Nodes,
        horizon: Horizon,
        timings: Timings,
        chunks_to_keep: ChunksToKeep | None = None,
    ) -> None:
        self.on_released: Callable[[], object] = lambda: None
        """Called after a round that has released chunk references."""
        self._chunks_to_keep = chunks_to_keep
        self._kept = b""
        self._ignores_standbys = False
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._horizon = horizon
        self._timings = timings
        self._rules = RulesCache(timings.lifecycle_day_s)
        self._skipped = SkippedGarbage()
        self._backlog = GarbageBacklog(self._meta, nodes.workers)
        self._catch_up = CatchUp(self._meta, nodes, timings)
        self._registered: set[bytes] = set()
        self._marked_to: int | None = None  # all garbage below this revision has been marked at least once
        self._mark_all_at = -math.inf
        self._began = -math.inf  # when the last complete round of garbage collection began
        self._sent_in_pause = 0
        self._follow_ups = deque[float]()

    def worker(self, epoch: int) -> Worker:
        """Return the garbage collection worker for the lease with this epoch. Its first round starts immediately."""
        self._began = self._mark_all_at = -math.inf
        self._marked_to = self._nodes.workers.garbage = None
        return Worker("garbage_collection", partial(self._step, epoch), round_period_s(self._timings, nearly_full=True))

    async def step_while_paused(self) -> None:
        """While garbage collection is paused, send the chunk daemons the current horizon (the revision below which
        garbage may be deleted), so that they can forget at which older revisions they acknowledged chunks, and their
        memory does not grow."""
        if (horizon := self._horizon.horizon_revision_at(self._meta.client.state_time_ms)) > self._sent_in_pause:
            self._sent_in_pause = horizon
            await send_gc_horizon_to_daemons(self._nodes.responding_daemons(), horizon, self._meta.deadline())

    async def _step(self, epoch: int) -> float:
        """Run a round of garbage collection if one is due, and return the seconds until the next step.

        Steps are more frequent than rounds, because a nearly full disk shortens the wait for the next round.
        """
        await self._catch_up.find_old_garbage(epoch)
        if await self._catch_up.is_midnight_work_due():
            stay_awake()
            self._began = -math.inf
        round_s, now = self._round_period_s(), trio.current_time()
        if now >= self._began + round_s and not self._round_may_find_work(now):
            return round_s
        if now >= self._began + round_s:
            tally = GarbageRoundCounts()
            self._began = -math.inf  # a garbage collection round that fails stays due
            try:
                await self.run_round(epoch, tally)
                self._began = now
            finally:
                if tally.references:
                    self.on_released()
                if tally.uploads or tally.references or tally.deleted:
                    _log.info("gc_round_done", epoch=epoch, **msgspec.structs.asdict(tally))
        elif self._skipped.failed:
            record_postponed_retry()
        return min(self._began + round_s - trio.current_time(), round_period_s(self._timings, nearly_full=True))

    def _round_may_find_work(self, now: float) -> bool:
        """Return whether a round of garbage collection could find work. This avoids needless rounds, since each round
        writes to the Raft log.

        An idle steward needs one round after activity, one when the garbage of that activity is old enough to delete,
        and one every `horizon_s` for orphaned replicas and abandoned uploads. All of these rounds are postponed while
        the steward sleeps, unless a disk needs free space.
        """
        if is_avoiding_drive_access() and not self._horizon.nearly_full:
            return False
        horizon_s = self._timings.horizon_s
        is_due = now >= self._began + horizon_s
        while self._follow_ups and self._follow_ups[0] <= now:
            self._follow_ups.popleft()
            is_due = True
        if is_active := process_idle_since() >= self._began:
            self._follow_ups.append(now + horizon_s + self._round_period_s())
        return is_active or is_due or bool(self._skipped.cursors)

    def _round_period_s(self) -> float:
        return round_period_s(self._timings, nearly_full=self._horizon.nearly_full)

    async def run_round(self, epoch: int, tally: GarbageRoundCounts) -> None:
        """Run one round of garbage collection, and count its work in `tally`.

        The round ends when all its tasks have finished. Until then it restarts the tasks in each period, so that a long
        task does not delay the others.

        Raises Refused (StaleSteward) if another process holds the lease, and the errors of the metadata client. An
        error does not undo the work before it.
        """
        async with trio.open_nursery() as nursery:
            round_ = GarbageRound(nursery, epoch, tally)
            queues = DeletionQueues(self._meta, self._nodes, self._timings, round_, self._skipped, self._backlog)
            while not await self._run_tasks_for_one_period(round_, queues):
                if not self._skipped.failed:
                    record_worker_loop_iteration()
        self._backlog.record_round_ended()
        if round_.error is not None:
            self._mark_all_at = -math.inf  # the deletion queues are lost, so all garbage must be marked again
            raise round_.error
        await self._count_garbage_backlog()

    async def run_early_round(self, epoch: int) -> GarbageRoundCounts:
        """Delete garbage of any age, without throttling. Raises the same errors as `run_round`."""

        async def collect(throttle: Throttle) -> None:
            # After a mass deletion, free some space before all references are released.
            with trio.move_on_after(PERIOD_S_MIN):
                await self._release_references(round_, throttle)
            await self._meta.commit(MarkGarbage(0, 1, b"", epoch))  # only raises the revision past the last release
            horizon = (await self._nodes.space.read(since=trio.current_time())).revision
            await self._find_chunks_to_keep(horizon)
            cursor: bytes | None = b""
            while cursor is not None:
                cursor = await self._mark_garbage_page(round_, queues, horizon, cursor, throttle)

        async with trio.open_nursery() as nursery:
            round_ = GarbageRound(nursery, epoch, GarbageRoundCounts())
            queues = DeletionQueues(self._meta, self._nodes, self._timings, round_, self._skipped, self._backlog)
            round_.start("mark", collect, Throttle(0.0))
        if round_.error is not None:
            raise round_.error
        return round_.tally

    async def _find_chunks_to_keep(self, horizon: int) -> None:
        if self._chunks_to_keep is not None:
            found = await self._meta.read(CountGarbage(horizon))
            kept = await self._chunks_to_keep(horizon) if found.chunks else []
            self._kept = b"".join(kept[:KEPT_CHUNKS_MAX])

    async def _run_tasks_for_one_period(self, round_: GarbageRound, queues: DeletionQueues) -> bool:
        """Start all tasks of a garbage collection round, and return whether they finished within the normal interval
        between two rounds."""
        self._skipped.failed.clear()
        throttle = Throttle(round_s := self._round_period_s())
        with trio.move_on_after(round_s):
            round_.start("dereference", partial(self._abort_uploads_and_release_references, round_), throttle)
            # Release the chunk references of deleted objects before marking garbage. Marking raises the revision, so
            # the next revision that is sampled for the garbage collection horizon is newer than the released
            # references.
            with trio.move_on_after(round_s / 4):
                await round_.wait_until(lambda: "dereference" not in round_.running)
            round_.start("horizon", partial(self._advance_horizon, round_, queues), throttle)
            queues.start_unregistering_deleted_replicas(throttle)
            await round_.wait_until(lambda: not round_.running)
            return True
        return False

    # ---- uploads and references

    async def _abort_abandoned_uploads(self, epoch: int, tally: GarbageRoundCounts) -> None:
        """Abort abandoned multipart uploads.

        An upload is abandoned if it has received no part for `upload_abandoned_s`. An upload to which a lifecycle rule
        applies is left to `api.steward.lifecycle`, however old it is.
        """
        clock = (await self._meta.read(GetSpace())).space.clock
        state_ms = self._meta.client.state_time_ms
        now_ms = state_ms if clock is None else clock.expiry_clock.earliest_now_ms(state_ms)
        if not now_ms:
            return
        made_before_ms = now_ms - int(self._timings.upload_abandoned_s * 1000)
        async for found in self._meta.pages(ListStaleUploads(made_before_ms), throttled):
            for bucket, key, upload_id in found.uploads:
                async with throttled():
                    command = AbortUpload(bucket, key, upload_id, made_before_ms, epoch)
                    tally.uploads += await self._abort_upload(command, partial(_is_recent, clock, made_before_ms))

    async def _abort_upload(self, command: AbortUpload, is_recent: Callable[[PartHead], bool]) -> bool:
        try:
            lifecycle = (await self._meta.read(GetBucket(command.bucket))).bucket.lifecycle
            rules = await self._rules.get(self._meta.read, command.bucket, lifecycle)
            if rules is not None and rules.upload_expiration(command.key, 0, {}) is not None:
                return False
            after: int | None = 0
            while after is not None:
                page = await self._meta.read(ListParts(command.bucket, command.key, command.upload_id, after))
                if any(map(is_recent, page.parts)):
                    return False
                after = page.parts[-1].number if page.more else None
            await self._meta.commit(msgspec.structs.replace(command, lifecycle=lifecycle))
        except (Refused, Corrupt) as error:
            # The upload was completed or aborted in the meantime, or the bucket's lifecycle rules are new or
            # unreadable.
            if error.code in ("NoSuchUpload", "NoSuchBucket", "NotStale", "UnreadableSetting"):
                return False
            raise
        return True

    async def _abort_uploads_and_release_references(self, round_: GarbageRound, throttle: Throttle) -> None:
        await self._abort_abandoned_uploads(round_.epoch, round_.tally)
        await self._release_references(round_, throttle)

    async def _release_references(self, round_: GarbageRound, throttle: Throttle) -> None:
        while True:
            done = await self._meta.commit(ReleaseChunkReferences(REFERENCES_PER_COMMAND, round_.epoch))
            round_.tally.references += done.references
            if not done.more:
                return
            await throttle.pause_after_step(REFERENCES_PER_COMMAND * APPLY_S_PER_CHUNK)

    # ---- chunks

    async def _advance_horizon(self, round_: GarbageRound, queues: DeletionQueues, throttle: Throttle) -> None:
        """Choose the next horizon (the revision below which garbage may be deleted), and start the tasks that depend on
        it.

        The horizon stored in the metadata is as valid as one computed from this steward's samples of the newest
        revision. A new steward uses the stored horizon to continue the work of the previous steward.
        """
        space = await self._nodes.space.read(since=trio.current_time())
        horizon = max(
            space.horizon, self._catch_up.horizon, self._horizon.horizon_revision_at(self._meta.client.state_time_ms)
        )
        # A backup that starts later cannot keep garbage that is older than this garbage collection horizon from being
        # deleted.
        due = min(
            [horizon, *await self._revisions_retained_by_backups(), *await self._revisions_retained_by_standbys(space)]
        )
        if self._marked_to is None:
            self._marked_to = min(space.horizon, due)
        self._registered = {disk.disk_id for disk in disks_in_use(space)}
        self._skipped.retry_refused_deletions_if_due(horizon, space.revision)
        self._backlog.record_garbage_due_before(due)
        idle = [node for node in self._nodes.responding_daemons() if node.disk_id not in round_.running]
        round_.start("send", lambda _: send_gc_horizon_to_daemons(idle, space.horizon, self._meta.deadline()), throttle)
        round_.start("count", lambda _: self._count_garbage_backlog(), throttle)
        # Marking garbage may take hours; send the daemons the newer horizon anyway, or their memory grows.
        if "mark" in round_.running:
            await self._meta.commit(MarkGarbage(horizon, 1, mark_garbage_cursor(horizon), round_.epoch))
        round_.start("mark", partial(self._mark_new_garbage, round_, queues, horizon, due), throttle)

    async def _count_garbage_backlog(self) -> None:
        await self._backlog.count_due_garbage(sorted(self._registered & self._skipped.cursors.keys()))

    async def _revisions_retained_by_standbys(self, space: SpaceInfo) -> list[int]:
        """Return for each standby the revision from which it keeps garbage, unless a disk is nearly full."""
        self._ignores_standbys = space.standbys > 0 and any(node.nearly_full for node in self._nodes.status())
        if not space.standbys or self._ignores_standbys:
            return []
        found = await self._meta.read(ListStandbys())
        return [one.revision for one in holding_reports(found.standbys, found.state_time_ms)]

    async def _revisions_retained_by_backups(self) -> list[int]:
        """Return for each running full backup the revision from which it keeps garbage from being deleted. While a disk
        is nearly full, mark the backups that retain garbage as failed."""
        found, holds = await self._meta.read(ListBackups()), []
        full = next((node.name for node in self._nodes.status() if node.nearly_full), None)
        message = (
            f"the backup was stopped because the disk of {full} is nearly full, "
            "and the backup prevented deleted data from being freed; free space or add a disk"
        )
        for record in found.records:
            if (run := record.running) is None or not run.full:
                continue
            if full is None or record.destination not in found.withholding:
                holds.append(run.revision)
                continue
            end = ReportBackup(record.destination, run.revision, run.progress, True, "DiskFull", message)
            with suppress_refused("BackupEnded"):
                await self._meta.commit(end)
                _log.warning("backup_hold_ended", destination=record.destination, node=full)
        return holds

    async def _mark_new_garbage(
        self, round_: GarbageRound, queues: DeletionQueues, horizon: int, due: int, throttle: Throttle
    ) -> None:
        """Raise the garbage collection horizon, and mark the unreferenced chunks that have become old enough as
        garbage. Also start another pass over the garbage that could not be deleted earlier, to queue it for deletion
        again."""
        marked_to = self._marked_to or 0
        await self._find_chunks_to_keep(horizon)
        await self._maybe_schedule_marking_all_garbage(marked_to)
        skipped = {} if "mark again" in round_.running else self._pop_skipped_garbage_cursors(queues)
        cursor = await self._mark_garbage_page(round_, queues, horizon, mark_garbage_cursor(marked_to), throttle)
        # Retry the skipped garbage only after the first page of new garbage is marked, so that the retried deletions
        # use the new garbage collection horizon.
        if skipped:
            round_.start(
                "mark again", partial(self._mark_skipped_garbage, round_, queues, skipped, marked_to), throttle
            )
        while cursor is not None:
            cursor = await self._mark_garbage_page(round_, queues, horizon, cursor, throttle)
        self._marked_to = max(marked_to, due)

    async def _maybe_schedule_marking_all_garbage(self, marked_to: int) -> None:
        if trio.current_time() >= self._mark_all_at:
            self._mark_all_at = trio.current_time() + ROUNDS_PER_HORIZON * round_period_s(
                self._timings, nearly_full=False
            )
            if (await self._meta.read(CountGarbage(marked_to))).chunks:
                self._skipped.record_undeleted_garbage(ALL_DISKS, b"")

    def _pop_skipped_garbage_cursors(self, queues: DeletionQueues) -> dict[bytes, bytes]:
        """Remove and return, by disk id, the cursors of the garbage listing at which garbage was skipped because it
        could not be deleted, if it can be deleted now. Marking resumes from these cursors. The garbage of a removed
        disk is included, because marking it in the metadata is enough to free it."""
        cursors = self._skipped.cursors
        return {disk_id: cursors.pop(disk_id) for disk_id in cursors.keys() - self._unusable_disks(queues)}

    def _unusable_disks(self, queues: DeletionQueues) -> set[bytes]:
        return self._registered - queues.usable_daemons().keys()

    async def _mark_skipped_garbage(
        self,
        round_: GarbageRound,
        queues: DeletionQueues,
        skipped: dict[bytes, bytes],
        marked_to: int,
        throttle: Throttle,
    ) -> None:
        cursor: bytes | None = min(skipped.values())
        while cursor is not None:
            if skipped.keys() <= self._unusable_disks(queues):
                for disk_id, first in skipped.items():
                    self._skipped.record_undeleted_garbage(disk_id, max(first, cursor))
                return
            cursor = await self._mark_garbage_page(round_, queues, marked_to, cursor, throttle)

    async def _mark_garbage_page(
        self, round_: GarbageRound, queues: DeletionQueues, before: int, cursor: bytes, throttle: Throttle
    ) -> bytes | None:
        """Mark one page of the garbage older than revision `before`, and queue it for deletion. Wait until the disks'
        deletion queues need more garbage, and return the next page's cursor."""
        page = await self._meta.commit(
            MarkGarbage(before, MARKED_PER_COMMAND, cursor, round_.epoch, self._kept, self._ignores_standbys)
        )
        if self._kept:
            self._skipped.record_refused_deletion(cursor)
        disks = queues.add(page, cursor, throttle)
        if page.cursor is not None:
            await throttle.pause_after_step(MARKED_PER_COMMAND * APPLY_S_PER_CHUNK)
            await round_.wait_until(lambda: queues.needs_more_garbage(disks))
        return page.cursor


def _is_recent(clock: Clock | None, since_ms: int, part: PartHead) -> bool:
    """Return whether a part was uploaded at or after a time of the expiry clock, even if its date is wrong."""
    return part.created_ms - (clock.lead_of_date_ms(part.created_ms) if clock else 0) >= since_ms
