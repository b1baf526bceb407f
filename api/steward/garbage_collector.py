"""Garbage collection: aborts abandoned uploads, lowers reference counts, and deletes chunks without references.

A round does these three tasks in turn, in small steps. Each step may be repeated or interrupted without harm, because
the next round does what is left. The horizon z is the revision that was the newest `timings.horizon_s` ago. While a
disk is nearly full, z is only a few minutes old (`api.steward.horizon`).

Why no referenced chunk is deleted, even if a process is paused or restarted, or a message is late or sent twice:

* A daemon gets the request to delete a chunk only after `MarkGarbage` was applied, at position p of the log. From p on
  the horizon is z, and at p nothing references the chunk's row. The daemon deletes the chunk only if every
  acknowledgement that it ever gave for the chunk had `seen < z`. A restarted daemon does not know its earlier
  acknowledgements. In their place it uses a revision that was read after the restart, which no earlier `seen` exceeds.
* A commit after p that references the chunk is refused unless each of its acknowledgements has `seen >= z`. So each
  disk that the commit names refuses to delete the chunk under z, however late the call arrives. If the daemon deleted
  first, it has stored the chunk again since, because it handles put, renew and delete of one chunk one at a time. The
  row was garbage, so those disks are its only holders. A late acknowledgement also needs `seen >= z` to be accepted.
* If a commit before p still references the chunk, the chunk's reference count is above 0, so the chunk is not marked at
  p. A copy of an object or of a part references only chunks whose count is above 0, and raises that count.
* On a disk, one file holds the chunk for all schemes. If a live row of another scheme names the disk at p, the disk
  gets no request to delete. If such a row names the disk later, the disk's acknowledgement has `seen >= z`.
* `DropHolder` removes a deleted replica from the chunk's row. This command also carries z, and has no effect if the row
  was referenced since p. So a disk that has stored the chunk again is never removed from the row.

A full backup reads chunks that may lose their references meanwhile. Its run starts at revision h, and saves a later
state. A chunk that this state references has a count above 0 after h, so its `zero_since` can only be above h. While
the run is recorded, `MarkGarbage` leaves such chunks out, whatever the horizon is. Their rows keep their holders, so
these replicas are no orphans either. The collector ends a run that keeps garbage while a disk is nearly full.

None of this depends on an epoch or a clock. Epochs only keep two stewards from doing the same work, and clocks only
give writers and readers time to finish. A daemon refuses to delete a chunk that was put or renewed after z. The
collector then retries under a later horizon, if the chunk is still garbage. A daemon that is down is retried when it is
back.
"""

import math
from collections.abc import Iterable
from functools import partial
from itertools import batched, groupby
from operator import itemgetter

import msgspec
import trio

from api.data.nodes import Nodes
from api.operations.lifecycle.stored import RulesCache
from api.steward.horizon import Horizon, period_s
from api.workers.throttle import throttled
from api.workers.worker import Worker, note_error, note_postponed
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.backups import ReportBackup
from metaraft.protocol.commands.chunks import Dereference, DropHolder, MarkGarbage
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.queries.backups import BackupsFound, ListBackups
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.uploads import ListStaleUploads
from metaraft.protocol.results import GarbageChunk

REFERENCES = 200
"""References that one command removes. All other commands wait meanwhile: over 100 ms for 1,000 (measured)."""

MARKED = 100
"""Chunks in one result of `MarkGarbage` (chosen). The result is stored, and takes about 100 bytes a chunk."""

DELETED = 50
"""Replicas in one step (chosen). Each costs a rename on the disk and a metadata command."""

_log = get_logger("steward")


class Tally(msgspec.Struct):
    """What a round did. Replicas are counted as `deleted`, as `kept` because they were put or renewed too recently, or
    as `waiting` for a daemon that is down or failed."""

    uploads: int = 0
    references: int = 0
    deleted: int = 0
    kept: int = 0
    waiting: int = 0


class GarbageCollector:
    """The collector of one steward. Another task adds the samples of `horizon`."""

    def __init__(self, meta: TimedMetadata, nodes: Nodes, horizon: Horizon, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._horizon = horizon
        self._timings = timings
        self._rules = RulesCache(timings.lifecycle_day_s)
        self._logged: dict[str, str] = {}
        self._failed: set[bytes] = set()  # disks whose deletion failed in this round
        self._began = -math.inf  # when the last complete round began

    def worker(self, epoch: int) -> Worker:
        """The worker for the steward of that epoch. Its first round begins at once."""
        self._began = -math.inf
        return Worker("garbage_collection", partial(self._step, epoch), period_s(self._timings, nearly_full=True))

    async def _step(self, epoch: int) -> float:
        """Run a round if one is due.

        Steps are more frequent than rounds, because a nearly full disk shortens the wait for the next round.
        """
        round_s, now = period_s(self._timings, nearly_full=self._horizon.nearly_full), trio.current_time()
        if now >= self._began + round_s:
            tally = Tally()
            self._began = -math.inf  # a round that fails stays due
            try:
                await self.round(epoch, tally)
                self._began = now
            finally:
                if tally.uploads or tally.references or tally.deleted:
                    _log.info("gc_round_done", epoch=epoch, **msgspec.structs.asdict(tally))
        elif self._failed:
            note_postponed()
        return min(self._began + round_s - trio.current_time(), period_s(self._timings, nearly_full=True))

    async def round(self, epoch: int, tally: Tally) -> None:
        """Run one round, and count its work in `tally`.

        Raises Refused (StaleSteward) when another process is the steward, and the errors of the metadata client. An
        error does not undo the work before it.
        """
        await self._abort_abandoned(epoch, tally)
        await self._dereference(epoch, tally)
        await self._end_holds()
        await self._delete(epoch, tally)

    # ---- uploads and references

    async def _abort_abandoned(self, epoch: int, tally: Tally) -> None:
        """Abort uploads by the time of their creation, not of their last part, as AbortIncompleteMultipartUpload does
        in S3. An upload to which such a rule applies is left to `api.steward.lifecycle`, however old it is.
        """
        clock = (await self._meta.read(GetSpace())).space.clock
        now_ms = self._meta.client.state_time_ms if clock is None else clock.passed_ms
        if not now_ms:
            return
        made_before_ms = now_ms - int(self._timings.upload_abandoned_s * 1000)
        async for found in self._meta.pages(ListStaleUploads(made_before_ms), throttled):
            for bucket, key, upload_id in found.uploads:
                async with throttled():
                    tally.uploads += await self._abort(AbortUpload(bucket, key, upload_id, made_before_ms, epoch))

    async def _abort(self, command: AbortUpload) -> bool:
        try:
            lifecycle = (await self._meta.read(GetBucket(command.bucket))).bucket.lifecycle
            rules = await self._rules.get(self._meta.read, command.bucket, lifecycle)
            if rules is not None and rules.upload(command.key, 0) is not None:
                return False
            await self._meta.commit(msgspec.structs.replace(command, lifecycle=lifecycle))
        except (Refused, Corrupt) as error:
            # Completed or aborted meanwhile, or the rules of the bucket are new or unreadable.
            if error.code in ("NoSuchUpload", "NoSuchBucket", "NotStale", "UnreadableSetting"):
                return False
            raise
        return True

    async def _dereference(self, epoch: int, tally: Tally) -> None:
        more = True
        while more:
            async with throttled():
                done = await self._meta.commit(Dereference(REFERENCES, epoch))
            tally.references += done.references
            more = done.more

    # ---- chunks

    async def _end_holds(self) -> None:
        """Fail the backups that keep garbage while a disk is nearly full."""
        if not (full := [node.name for node in self._nodes.status() if node.nearly_full]):
            return
        found = await self._meta.read_or(ListBackups(), BackupsFound())
        message = f"the disk of {full[0]} is nearly full, and the backup kept deleted content; free space or add a disk"
        for record in found.records:
            if record.destination in found.withholding and (run := record.running) is not None:
                end = ReportBackup(record.destination, run.revision, run.progress, True, "DiskFull", message)
                with suppress_refused("BackupEnded"):
                    await self._meta.commit(end)
                    _log.warning("backup_hold_ended", destination=record.destination, node=full[0])

    async def _delete(self, epoch: int, tally: Tally) -> None:
        """Mark garbage, and delete all marked chunks, also those of earlier rounds.

        The horizon in the metadata is as valid as one from the samples. A new steward uses that horizon to continue the
        work of the previous steward.
        """
        self._failed.clear()
        space = await self._nodes.space.read()
        horizon = max(space.horizon, self._horizon.at(self._meta.client.state_time_ms))
        cursor: bytes | None = b""
        while cursor is not None:
            async with throttled():
                page = await self._meta.commit(MarkGarbage(horizon, MARKED, cursor, epoch))
            replicas = sorted(((disk_id, one) for one in page.chunks for disk_id in one.holders), key=itemgetter(0))
            for batch in batched(replicas, DELETED, strict=False):
                async with throttled():
                    await self._delete_replicas(batch, page.horizon, epoch, tally)
            cursor = page.cursor

    async def _delete_replicas(
        self, replicas: Iterable[tuple[bytes, GarbageChunk]], horizon: int, epoch: int, tally: Tally
    ) -> None:
        """Delete replicas that are sorted by disk, on all their disks at once. With many disks each has only a few."""
        dropped: list[DropHolder] = []

        async def delete(disk_id: bytes, chunks: tuple[GarbageChunk, ...]) -> None:
            node = self._nodes.node(disk_id)
            if node is None or not node.connected or disk_id in self._failed:
                tally.waiting += len(chunks)
            elif (gone := await self._delete_chunks(node, chunks, horizon)) is None:
                self._failed.add(disk_id)  # skipped until the next round, so that other disks do not wait
                tally.waiting += len(chunks)
            else:
                tally.deleted += len(gone)
                tally.kept += len(chunks) - len(gone)
                dropped.extend(DropHolder(chunk.scheme, chunk.chunk_id, disk_id, horizon, epoch) for chunk in gone)

        async with trio.open_nursery() as nursery:
            for disk_id, there in groupby(replicas, key=itemgetter(0)):
                nursery.start_soon(delete, disk_id, tuple(chunk for _, chunk in there))
        await self._commit_all(dropped)

    async def _delete_chunks(
        self, node: ChunkClient, chunks: tuple[GarbageChunk, ...], horizon: int
    ) -> list[GarbageChunk] | None:
        """Ask a daemon to delete chunks. Returns those that are gone, or None if the call failed."""
        try:
            answers = await node.delete([chunk.chunk_id for chunk in chunks], horizon, deadline=self._meta.deadline())
        except TrilithError as error:
            if self._logged.get(node.name) != error.code:
                _log.warning("chunks_not_deleted", node=node.name, code=error.code, reason=error.message)
            self._logged[node.name] = error.code
            note_error(error, node.name)
            return None
        self._logged.pop(node.name, None)
        return [chunk for chunk, gone in zip(chunks, answers, strict=True) if gone]

    # ---- commands

    async def _commit_all(self, commands: Iterable[DropHolder]) -> None:
        """Commit concurrently, in any order. If commands fail, raises one of their errors after all have ended."""
        errors: list[TrilithError] = []

        async def commit(command: DropHolder) -> None:
            try:
                await self._meta.commit(command)
            except TrilithError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for command in commands:
                nursery.start_soon(commit, command)
        if errors:
            raise errors[0]
