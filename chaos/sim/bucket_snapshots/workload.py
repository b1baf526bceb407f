"""Extends the workload of the rewrite simulator with transactions, renames and imports, and with an operator who takes
snapshots, restores buckets and erases keys."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

from msgspec.structs import replace

from chaos.sim.rewrites.workload import BUCKETS, KEYS, SCHEMES, ClientOperation, Workload
from cluster.errors import TrilithError
from metaraft.protocol.bucket_snapshots import Point, Schedule, bucket_alias_for_past_state
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, EraseKey, RemoveSnapshot, SetHistory, SetSchedules
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.jobs import AdvanceJob, StartJob
from metaraft.protocol.commands.objects import Condition, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject, Transact
from metaraft.protocol.jobs import BucketJob, JobScope, JobStarter
from metaraft.protocol.model import Inline, Parts, VersionSelector
from metaraft.protocol.originals import NULL_VERSION_ID, OriginalAttributes
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots, SnapshotsFound
from metaraft.protocol.queries.jobs import ListJobPairs, ListJobs
from metaraft.protocol.queries.objects import GetObject, ListObjects

SNAPSHOTS_PER_BUCKET = 4
"""The approximate maximum number of snapshots in one bucket."""

HISTORY_LENGTHS_MS = (0, 0, 5000, 20_000, 60_000)
CLONES = ("clone-1", "clone-2")


class SnapshotWorkload(Workload):
    """The clients and operators of one API process in the simulation of bucket snapshots."""

    def client_operations(self) -> list[ClientOperation]:
        """Return the operations from which a client picks at random. Repeated entries are picked more often."""
        own = [
            self._rename_object,
            self._delete_current_version,
            self._set_tags,
            self._copy_from_snapshot_or_history,
            self._import_version,
            self._import_version,
        ]
        return [*super().client_operations(), *3 * [self._commit_random_transaction], *own]

    def operator_tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """Return the operator tasks that run alongside the clients."""
        return [*super().operator_tasks(), self._run_snapshot_operator, self._run_jobs]

    async def finish(self) -> None:
        """Run all jobs to completion, remove the snapshot schedules, and remove about half of the snapshots."""
        while jobs := (await self._meta.read(ListJobs())).jobs:
            await self._advance_job(jobs[0])
        for name in BUCKETS:
            await self._meta.commit(SetSchedules(name, ()))
            for listed in (await self._meta.read(GetSnapshots(name))).snapshots:
                if self._world.chance(0.5):
                    await self._meta.commit(RemoveSnapshot(name, listed.snapshot.label))
        await super().finish()

    # ---- clients

    async def _commit_random_transaction(self, _name: str, _key: str) -> None:
        """Commit a random transaction on a few keys of both buckets, so that its operations often depend on each
        other."""
        random, operations = self._random, []
        locations = [(random.choice(BUCKETS), random.choice(KEYS)) for _ in range(3)]
        async with AsyncExitStack() as stack:
            for _ in range(random.randint(2, 4)):
                name, key = random.choice(locations)
                operation = await self._random_operation(name, key, stack)
                if random.random() < 0.4:
                    found = (await self._meta.read(ListObjects(name, key))).objects
                    condition = Condition(if_match=(found[0].etag,)) if found else Condition(if_none_match=("*",))
                    operation = replace(operation, condition=condition)
                operations.append(operation)
            await self._meta.commit(Transact(tuple(operations)))

    async def _random_operation(self, name: str, key: str, stack: AsyncExitStack) -> Operation:
        match self._random.choice(("put", "put", "upload", "copy", "rename", "tag", "delete", "check")):
            case "put":
                bucket_id, part = await self._random_part(name, "")
                pending = await stack.enter_async_context(self._content.store_pending_chunks(part.chunks, part.scheme))
                body = Parts((part,))
                return PutObject(name, bucket_id, key, part.size, part.md5.hex(), "", body, pending.prepare_commit())
            case "upload":
                return await self._stage_multipart_upload(name, key)
            case "copy":
                return await self._build_copy_command(
                    self._random.choice(BUCKETS), self._random.choice(KEYS), name, key
                )
            case "rename":
                return RenameObject(name, self._random.choice(KEYS), key)
            case "tag":
                return SetTags(name, key, {"tag": str(self._random.random())})
            case "delete":
                return DeleteObject(name, key)
            case _:
                return CheckObject(name, key)

    async def _rename_object(self, name: str, key: str) -> None:
        await self._meta.commit(RenameObject(name, self._random.choice(KEYS), key))

    async def _delete_current_version(self, name: str, key: str) -> None:
        await self._meta.commit(DeleteObject(name, key))

    async def _import_version(self, name: str, key: str) -> None:
        """Import a version under one of a few version ids, often after deleting the version with that id.

        An imported id may look like the id that Trilith derives from the metadata revision of another version.
        """
        found, data = await self._meta.read(GetObject(name, key)), self._random.randbytes(20)
        ids = (NULL_VERSION_ID, "of-another-store", "of-another-store", f"{found.version.revision:016x}")
        original = OriginalAttributes(
            NULL_VERSION_ID if found.bucket.versioning == "off" else self._random.choice(ids), 1
        )
        if self._world.chance(0.6):
            await self._meta.commit(DeleteObject(name, key, which=VersionSelector.from_version_id(original.version_id)))
        put = PutObject(name, found.bucket.bucket_id, key, len(data), data.hex(), "", Inline(data), original=original)
        marker = DeleteObject(name, key, original=original)
        await self._meta.commit(marker if self._world.chance(0.2) else put)
        self._world.counts["versions imported with their own id"] += original.version_id != NULL_VERSION_ID

    async def _copy_from_snapshot_or_history(self, name: str, key: str) -> None:
        """Copy an object out of a snapshot or the history, which may be trimmed meanwhile."""
        found = await self._meta.read(GetSnapshots(self._random.choice(BUCKETS)))
        if (point := self._random_point_in_time(found)) is not None:
            await self._meta.commit(
                await self._build_copy_command(bucket_alias_for_past_state(found.past.bucket, point), key, name, key)
            )
            self._world.counts["objects copied from a snapshot or the history"] += 1

    def _random_point_in_time(self, found: SnapshotsFound) -> Point | None:
        points = [Point(one.snapshot.revision) for one in found.snapshots]
        if (oldest_ms := found.past.oldest_ms) is not None:
            points += 2 * [Point(time_ms=self._random.randint(oldest_ms, self._world.now_ms))]
        return self._random.choice(points) if points else None

    # ---- operators

    async def _run_snapshot_operator(self) -> None:
        """Change the buckets' snapshots, history and versioning at random intervals, until cancelled."""
        while True:
            await self._world.clock.sleep(4 * self._random.random())
            with suppress(TrilithError):
                await self._change_bucket_randomly(await self._meta.read(GetSnapshots(self._random.choice(BUCKETS))))

    async def _change_bucket_randomly(self, found: SnapshotsFound) -> None:
        random, bucket = self._random, found.past.bucket
        name, draw = bucket.name, random.random()
        if len(found.snapshots) > random.randint(0, 2 * SNAPSHOTS_PER_BUCKET):
            await self._meta.commit(RemoveSnapshot(name, random.choice(found.snapshots).snapshot.label))
        elif draw < 0.35:
            await self._meta.commit(AddSnapshot(name, random.randbytes(4).hex()))
        elif draw < 0.55:
            await self._meta.commit(SetHistory(name, random.choice(HISTORY_LENGTHS_MS)))
        elif draw < 0.6:
            await self._meta.commit(SetSchedules(name, random.choice(((), (Schedule(15_000, 2),)))))
        elif draw < 0.7:
            await self._meta.commit(EraseKey(name, random.choice(KEYS)))
        elif draw < 0.8:
            await self._start_job(found)
        elif draw < 0.85:
            await self._start_job(found, random.choice(CLONES))
        elif bucket.versioning != "off" or draw < 0.86:
            await self._meta.commit(SetVersioning(name, random.choice(("enabled", "suspended"))))

    async def _start_job(self, found: SnapshotsFound, clone: str = "") -> None:
        """Start a restore job, or a job that clones the bucket if `clone` specifies a target name."""
        name = found.past.bucket.name
        scope = JobScope(
            "clone" if clone else "restore", name, self._random_point_in_time(found), "", clone or name, ""
        )
        new = CreateBucket(clone, "root", self._random.choice(SCHEMES)) if clone else None
        await self._meta.commit(StartJob(scope, JobStarter("root", "root"), new))

    async def _run_jobs(self) -> None:
        """Advance the restore and clone jobs slowly, until cancelled."""
        while True:
            await self._world.clock.sleep(4 * self._random.random())
            with suppress(TrilithError):
                for job in (await self._meta.read(ListJobs())).jobs:
                    await self._advance_job(job)

    async def _advance_job(self, job: BucketJob) -> None:
        """Advance a restore or clone job by one or two keys, with a random delay between reading the keys and
        committing the step."""
        page = await self._meta.read(ListJobPairs(job.scope, job.base, job.cursor))
        await self._world.clock.sleep(self._random.random())
        pairs = page.pairs[: self._random.randint(1, 2)]
        until = page.until if pairs == page.pairs else pairs[-1].key
        await self._meta.commit(AdvanceJob(job.job_id, False, job.cursor, until, tuple(pair.step for pair in pairs)))
