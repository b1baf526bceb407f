"""Invariants of bucket snapshots, bucket history, transactions and jobs, checked in addition to the rewrite invariants.

* A snapshot, and each point in time in the history, shows exactly the versions and tags that the bucket had then. Each
  of these versions has its original content, and its chunks are on the disks.
* A transaction has the same effect as its operations applied in order, or changes no row.
* A restore or a clone sets each key to the object that the key had at the chosen point in time, unless a client has
  written the key meanwhile.
* After all faults have stopped, only the old versions that a snapshot shows are kept, and each snapshot reports the
  space that it holds.
"""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from api.runtime.http.version_ids import version_id_of
from chaos.sim.bucket_snapshots.model import (
    BucketHistoryModel,
    BucketState,
    Object,
    Objects,
    VisibleVersion,
    apply_transaction,
    current_objects_by_key,
    current_versions,
    expected_object_after_restore,
)
from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.world import World
from chaos.sim.rewrites.content import Ciphertexts, file_ids_of_chunk
from chaos.sim.rewrites.invariants import RewriteCheckingMetadata
from chaos.sim.rewrites.workload import KEYS
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.bucket_snapshots import (
    AddSnapshot,
    EraseKey,
    MaintainSnapshots,
    RemoveSnapshot,
    SetHistory,
)
from metaraft.protocol.commands.jobs import AdvanceJob, StartJob
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.jobs import JobDone
from metaraft.protocol.model import Bucket, DeleteMarker, ErasureCoded, Usage, Version, VersionSelector
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound, GetSnapshots, SnapshotsFound
from metaraft.protocol.queries.jobs import JobsFound, ListJobPairs, ListJobs
from metaraft.protocol.queries.objects import (
    GetObject,
    ListObjects,
    ListVersions,
    ObjectFound,
    ObjectsFound,
    VersionsFound,
)
from metaraft.protocol.results import Failed, Result
from metaraft.rows.lookups import decode_bucket, decode_version
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, kind_prefix, object_key_of
from metaraft.state.bucket_snapshots import trimming

_WATCHED_ROW_KINDS = (Kind.BUCKET, Kind.VERSION, Kind.PAST, Kind.PREVIOUS, Kind.SNAPSHOT, Kind.TICK)
_COUNTED_COMMANDS = (
    AddSnapshot,
    RemoveSnapshot,
    SetHistory,
    EraseKey,
    MaintainSnapshots,
    Transact,
    RenameObject,
    StartJob,
    AdvanceJob,
)
_TRIM_BATCH_ROWS = (1, 3, 250)
"""The batch sizes from which the simulator chooses, for the command that deletes expired history rows. Small batches
let other commands run in between."""

_BEFORE_HISTORY_MS = 30_000
"""How many milliseconds before the start of a bucket's retained history the checker also reads the bucket. Such a read
may be refused, but must never return wrong data."""


class _RestoreOrCloneJob(NamedTuple):
    """A job that restores or clones a bucket: its source and target buckets, the state of both at its start, and how
    many keys had been erased from the bucket history by then."""

    source: str
    target: str
    objects: dict[str, Object]
    target_at_start: BucketState
    erased: int


class SnapshotState(RewriteCheckingMetadata):
    """The simulated metadata. After each change, it reads the bucket at a random point in time and compares the result
    with the model."""

    def __init__(self, world: World, ciphertexts: Ciphertexts, disks: Sequence[Disk]) -> None:
        super().__init__(world, ciphertexts, disks)
        self._random = Random(world.random.random())
        self._models: dict[str, BucketHistoryModel] = {}
        self._buckets: dict[str, Bucket] = {}
        self._jobs: dict[int, _RestoreOrCloneJob] = {}
        self._contents: dict[str, object] = {}  # maps each ETag to the content that was uploaded
        self._watched: list[tuple[bytes, bytes]] = []
        self._now_ms = 0
        self._has_deleted = False

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        """Apply one command, update the model, and check the invariants."""
        if isinstance(command, RemoveSnapshot):
            self._check_bucket_at_points_in_time(command.bucket)
        rows = self._rows_without_bookkeeping() if isinstance(command, Transact | StartJob) else None
        before = {name: past.current_state for name, past in self._models.items()}
        batch = self._random.choice(_TRIM_BATCH_ROWS) if isinstance(command, MaintainSnapshots) else trimming.BATCH_ROWS
        with patch.object(trimming, "BATCH_ROWS", batch):
            result, self._now_ms = super().apply(command, envelope), self._world.now_ms
        if isinstance(command, _COUNTED_COMMANDS):
            outcome = f"refused with {result.code}" if isinstance(result, Failed) else "applied"
            self._world.counts[f"{type(command).__name__} {outcome}"] += 1
            self._world.trace("metadata", "{}: {}", command, result)
        if isinstance(result, Failed) and rows is not None and rows != self._rows_without_bookkeeping():
            self._world.fail("atomicity", f"{command} failed with {result}, but still changed rows")
        watched, self._watched = self._watched, [*self._rows_of_kinds(*_WATCHED_ROW_KINDS)]
        if watched != self._watched:
            self._update_model()
        self._check_result(command, result, before)
        if watched != self._watched or self._has_deleted:
            self._has_deleted = False
            name = self._random.choice([*self._models])
            self._check_bucket_at_point_in_time(name, self._random.choice(self._points_in_time_to_check(name)))
            self._check_jobs_can_read_source()
        return result

    def on_file_deleted(self, disk: Disk, file_id: bytes) -> None:
        """Record that a chunk daemon has deleted a file, so that the invariants are checked after the next command."""
        super().on_file_deleted(disk, file_id)
        self._has_deleted = True

    def check_reference_counts(self) -> None:
        """Verify all reference counts, and compare all snapshots with the model."""
        super().check_reference_counts()
        for name in self._models:
            self._check_bucket_at_points_in_time(name)

    def why_not_in_final_state(self) -> str | None:
        """Describe a difference from the expected final state, or return None if there is none.

        The history of every bucket has expired by this time, because the clients have stopped writing.
        """
        for name, past in self._models.items():
            found, needed = self._get_snapshots(name), past.old_versions_in_snapshots(past.snapshots)
            if found.past.kept != _total_usage(needed):
                return (
                    f"bucket {name} keeps {found.past.kept} of old versions, but its snapshots need "
                    f"{_total_usage(needed)}"
                )
            for listed in found.snapshots:
                others = past.old_versions_in_snapshots(past.snapshots.keys() - {listed.snapshot.revision})
                held = _total_usage({revision: one for revision, one in needed.items() if revision not in others})
                if listed.held != held:
                    return (
                        f"snapshot {listed.snapshot.label} of {name} reports a usage of {listed.held}, but holds {held}"
                    )
        rows = sum(len(past.old_versions_in_snapshots(past.snapshots)) for past in self._models.values())
        if (kept := len([*self._rows_of_kinds(Kind.PAST)])) != rows:
            return f"{kept} overwritten or deleted versions are kept, but the snapshots need {rows}"
        return super().why_not_in_final_state()

    # ---- checks of the current state

    def _rows_without_bookkeeping(self) -> list[tuple[bytes, bytes]]:
        return [row for row in self.rows.items() if row[0][0] not in (Kind.STATE, Kind.RESULTS)]

    def _get_snapshots(self, name: str) -> SnapshotsFound:
        found = self.answer_query(GetSnapshots(name))
        assert isinstance(found, SnapshotsFound), "the bucket must exist, because the workload never deletes buckets"
        return found

    def _update_model(self) -> None:
        """Record the current snapshots and object versions in the model."""
        buckets = {key: decode_bucket(row) for key, row in self._rows_of_kinds(Kind.BUCKET)}
        self._buckets = {bucket.name: bucket for bucket in buckets.values()}
        copies: dict[str, list[VisibleVersion]] = {name: [] for name in self._buckets}
        for key, row in self._rows_of_kinds(Kind.VERSION):
            name, version = buckets[kind_prefix(Kind.BUCKET) + key[1:VERSION_HEAD_BYTES]].name, decode_version(row)
            copies[name].append(_to_visible_version(object_key_of(key), version))
            if version.etag not in self._contents:
                self._contents[version.etag] = self._decrypted_content(version) if version.etag else None
        for name, copy in copies.items():
            past = self._models.setdefault(name, BucketHistoryModel())
            past.record_snapshots(one.snapshot.revision for one in self._get_snapshots(name).snapshots)
            past.record_state(tuple(copy), self._now_ms)

    def _check_result(self, command: AnyCommand, result: Result, before: dict[str, BucketState]) -> None:
        match command, result:
            case Transact() | RenameObject(), _:
                self._check_transaction(command, result, before)
            case _, Failed():
                pass
            case SetHistory(name, history_ms), _:
                self._models[name].set_history_length(history_ms, self._now_ms)
            case EraseKey(name, key), _:
                self._models[name].erase_old_versions(key)
            case StartJob(), JobDone(job):
                scope, source = job.scope, self._models[job.scope.bucket]
                assert scope.point is not None, (
                    "the job must have a point in time, because the workload starts no rename jobs"
                )
                began, objects = (
                    self._models[scope.to_bucket].current_state,
                    current_objects_by_key(source.state_at_point_in_time(scope.point)),
                )
                self._jobs[job.job_id] = _RestoreOrCloneJob(
                    scope.bucket, scope.to_bucket, objects, began, len(source.erased)
                )
            case AdvanceJob(), JobDone(job):
                self._check_job_step(command, before)
                self._world.counts[f"jobs done: {job.scope.kind}"] += job.state == "done"
            case _:
                pass

    def _check_transaction(
        self, command: Transact | RenameObject, result: Result, before: dict[str, BucketState]
    ) -> None:
        operations = command.operations if isinstance(command, Transact) else (command,)
        expected = apply_transaction(_all_objects(before), operations)
        if not isinstance(result, Failed):
            is_right = expected == _all_objects({name: past.current_state for name, past in self._models.items()})
        elif result.code in ("PreconditionFailed", "NoSuchKey"):
            is_right = expected == int((result.detail or {}).get("operation", 0))
        else:
            return
        if not is_right:
            self._world.fail("atomicity", f"{command} returned {result}, but the model expects {expected}")

    def _check_job_step(self, command: AdvanceJob, before: dict[str, BucketState]) -> None:
        """Check the target bucket after a step of a restore or clone job.

        Keys that were erased from the source bucket's history during the job are skipped, because the job may correctly
        have processed them either before or after the erasure.
        """
        job = self._jobs[command.job_id]
        old, new = before[job.target], current_objects_by_key(self._models[job.target].current_state)
        for key in set(KEYS) - set(self._models[job.source].erased[job.erased :]):
            is_due = command.after < key <= (command.until or key)
            expected = (
                expected_object_after_restore(key, job.objects, job.target_at_start, old)
                if is_due
                else current_objects_by_key(old).get(key)
            )
            if new.get(key) != expected:
                self._world.fail("restore", f"{key} of {job.target} is {new.get(key)}, not {expected}, after {command}")

    def _check_jobs_can_read_source(self) -> None:
        running = self.answer_query(ListJobs())
        assert isinstance(running, JobsFound)
        for job in running.jobs:
            if isinstance(page := self.answer_query(ListJobPairs(job.scope, job.base, KEYS[-1])), Failed):
                self._world.fail("restore", f"{job} cannot read the snapshot or point in time that it needs: {page}")

    # ---- snapshots and history

    def _points_in_time_to_check(self, name: str) -> list[Point | None]:
        """Return the points in time at which to read the bucket.

        They are the current state (None), the snapshots, the start of the history, and the times just before and at a
        random recent change.
        """
        past = self._models[name]
        oldest_ms = past.oldest_covered_time_ms(self._now_ms)
        since_ms = oldest_ms - self._random.choice((0, _BEFORE_HISTORY_MS))
        change_ms = self._random.choice([oldest_ms, *past.change_times_ms(since_ms)])
        times = (Point(time_ms=time_ms) for time_ms in (oldest_ms, change_ms - 1, change_ms) if time_ms < self._now_ms)
        return [None, *map(Point, past.snapshots), *times]

    def _check_bucket_at_points_in_time(self, name: str) -> None:
        for point in self._points_in_time_to_check(name):
            self._check_bucket_at_point_in_time(name, point)

    def _check_bucket_at_point_in_time(self, name: str, point: Point | None) -> None:
        """List and read the bucket's versions at a point in time, diff them with the current state, and compare all
        results with the model."""
        past = self._models[name]
        alias = name if point is None else bucket_alias_for_past_state(self._buckets[name], point)
        copy = past.current_state if point is None else past.state_at_point_in_time(point)
        versions, objects = self.answer_query(ListVersions(alias)), self.answer_query(ListObjects(alias))
        if not isinstance(versions, VersionsFound) or not isinstance(objects, ObjectsFound):
            if point is None or point.revision or point.time_ms >= past.oldest_covered_time_ms(self._now_ms):
                self._world.fail(
                    "past",
                    f"listing {alias} was refused at {self._now_ms} ms, although that state must be kept: {versions}",
                )
            return
        if point is not None:
            self._world.counts["reads of a time" if point.time_ms else "reads of a snapshot"] += 1
        newest = sorted((key, one.revision) for key, one in current_versions(copy).items())
        self._check_result_matches_model(alias, [(one.key, one.revision) for one in objects.objects], newest)
        self._check_result_matches_model(
            alias, [(one.key, one.revision) for one in versions.versions], [one[:2] for one in copy]
        )
        for key in KEYS:
            self._check_version(GetObject(alias, key, False), next((one for one in copy if one.key == key), None))
        for one in copy:
            self._check_version(GetObject(alias, one.key, False, VersionSelector.from_version_id(one.version_id)), one)
        for key, later in sorted(
            {(one.key, one.version_id) for one in past.current_state} - {(one.key, one.version_id) for one in copy}
        ):
            self._check_version(GetObject(alias, key, False, VersionSelector.from_version_id(later)), None)
        old, new, diff = (
            current_objects_by_key(copy),
            current_objects_by_key(past.current_state),
            self.answer_query(DiffBucket(name, point)),
        )
        changed = [one.key for one in diff.differences] if isinstance(diff, DiffFound) else diff
        expected = {key for key in KEYS if old.get(key) != new.get(key)}
        # An unencrypted object and its encrypted copy count as different objects.
        if not self._buckets[name].encrypts_existing:
            expected |= {
                key
                for key in old.keys() - expected
                if self._is_object_unencrypted(alias, key) != self._is_object_unencrypted(name, key)
            }
        self._check_result_matches_model(f"the diff of {alias}", changed, sorted(expected))

    def _is_object_unencrypted(self, bucket: str, key: str) -> bool:
        found = self.answer_query(GetObject(bucket, key, False))
        return isinstance(found, ObjectFound) and found.version.encryption is None

    def _check_version(self, query: GetObject, expected: VisibleVersion | None) -> None:
        found = self.answer_query(query)
        version = found.version if isinstance(found, ObjectFound) else None
        self._check_result_matches_model(query, version and _to_visible_version(query.key, version), expected)
        if version is None or not version.etag or query.which is None:
            return
        if self._version_data_to_preserve(version)[1] != self._contents[version.etag]:
            self._world.fail("content", f"{query} returned content that differs from what was uploaded")
            return
        for part in self._parts(version):
            for ref in part.chunks:
                files = sum(
                    any(one in disk.replicas for disk in self._disks) for one in file_ids_of_chunk(ref, part.scheme)
                )
                if files < (part.scheme.k if isinstance(part.scheme, ErasureCoded) else 1):
                    self._world.fail("dangling reference", f"the disks lack chunk {ref.chunk_id.hex()[:8]} of {query}")

    def _check_result_matches_model(self, what: object, found: object, expected: object) -> None:
        if found != expected:
            self._world.fail("past", f"{what} returned {found} at {self._now_ms} ms, but the model expects {expected}")


def _to_visible_version(key: str, version: Version) -> VisibleVersion:
    found = None if isinstance(version.body, DeleteMarker) else Object(version.etag, tuple(version.tags.items()))
    return VisibleVersion(key, version.revision, version_id_of(version), version.size, found)


def _all_objects(copies: dict[str, BucketState]) -> Objects:
    return {(name, key): found for name, copy in copies.items() for key, found in current_objects_by_key(copy).items()}


def _total_usage(versions: dict[int, VisibleVersion]) -> Usage:
    sizes = [one.size for one in versions.values() if one.object is not None]
    return Usage(sum(sizes), len(sizes))
