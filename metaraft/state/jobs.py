"""Starts, advances and ends jobs, which restore, clone or rename many objects of a bucket. Does no I/O.

Rules:
* A **step** processes one key. A command applies its steps and moves the job's cursor atomically, and only if the
  cursor has the value that the command expects. So each key is processed once, whichever steward sends the step and
  however often.
* A **pin** keeps a snapshot or point in time that a job reads, and a **busy prefix** blocks other writes to the keys
  that a job changes. `_update_pins_and_busy_prefixes` recomputes both from the running jobs whenever a job starts or
  ends.
* A bucket with a pin or a busy prefix cannot be deleted, so the buckets of a running job always exist.
* A step adds a version by reference, deletes a key, or does both. It uses the functions of the ordinary commands, so
  locks, quotas, the feed and replication treat it as a copy and a delete. It checks everything before it writes.
"""

from dataclasses import dataclass
from itertools import product
from typing import Self

from msgspec.structs import replace

from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, RemoveSnapshot
from metaraft.protocol.commands.jobs import STEPS_MAX, AdvanceJob, RenamePrefix, SetJobState, StartJob
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.jobs import (
    FINISHED_JOBS_MAX,
    RUNNING_JOBS_MAX,
    RUNNING_PER_BUCKET_MAX,
    SKIPPED_KEYS_LISTED_MAX,
    BucketJob,
    Counts,
    JobDone,
    JobScope,
    JobState,
    JobStep,
    Skip,
    invalid_job_scope_reason,
    prefixes_overlap,
    version_fingerprint,
)
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.rows.bucket_snapshots.snapshots import find_snapshot_by_label, find_snapshot_by_revision
from metaraft.rows.bucket_snapshots.timeline import datetime_from_ms, read_bucket_timeline, revision_at_snapshot_or_time
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.encoding import encode_row
from metaraft.rows.job_forecast import QuotaForecast
from metaraft.rows.jobs import current_object_in_view, find_job, job_key, jobs_of, read_job_page
from metaraft.rows.quotas import is_restore_free_of_quota
from metaraft.rows.schema import Kind, prefix_range_end, space_key
from metaraft.state.bucket_snapshots.history import put_history_timeline
from metaraft.state.bucket_snapshots.snapshots import add_snapshot, remove_snapshot
from metaraft.state.buckets import create_bucket
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import check_feed_not_full, mark_changes_as_transaction
from metaraft.state.key_uses import check_named_key_usable
from metaraft.state.objects import delete_object, iter_body_parts
from metaraft.state.references import check_shared_chunks_durable
from metaraft.state.transactions import add_version_by_reference, rename_object, with_undo_log
from metaraft.state.twins import record_restored_shared_content
from metaraft.state.versions import (
    check_can_add_version,
    check_encryption_allowed,
    check_key_not_reserved_by_job,
    invalid_owner,
    locate_object,
    newest_version,
)


def start_job(counters: Counters, space: int, command: StartJob) -> Result:
    """Start a job, and create the snapshot and the target bucket that it needs. On any error, nothing is changed."""
    with with_undo_log(counters) as log:
        result = _create_job(counters, space, command)
        if isinstance(result, Failed):
            log.undo()
    return result


def _create_job(counters: Counters, space: int, command: StartJob) -> JobDone | Failed:
    scope, new = command.scope, command.new_bucket
    if (reason := invalid_job_scope_reason(scope)) is not None:
        return refused("InvalidArgument", reason)
    if (scope.kind == "clone") != (new is not None and new.name == scope.to_bucket):
        return refused("BadCommand", "a clone, and no other job, creates its target")
    if new is not None and isinstance(failed := create_bucket(counters, space, new), Failed):
        return failed
    source, target = counters.bucket_in_space(space, scope.bucket), counters.bucket_in_space(space, scope.to_bucket)
    if isinstance(source, Failed):
        return source
    if isinstance(target, Failed):
        return target
    if (conflict := _check_job_conflicts(scope, jobs_of(counters.rows, space))) is not None:
        return conflict
    revision = revision_of_snapshot_or_time(counters, source, scope.point)
    if isinstance(revision, Failed):
        return revision
    now_ms, ids = counters.state.date_ms, (source.bucket_id, target.bucket_id)
    job = BucketJob(counters.next_revision(space), scope, ids, command.starter, now_ms, now_ms)
    job.is_checking = scope.kind == "rename"
    if scope.point is not None and (scope.point.label or scope.point.revision):
        snapshot = find_snapshot_by_revision(counters.rows, source, revision or 0)
        assert not isinstance(snapshot, Failed), "the point has named it"
        job.scope = replace(scope, point=Point(snapshot.revision, snapshot.label))
    if scope.takes_snapshot and (refusal := _take_job_snapshot(counters, source, job)) is not None:
        return refusal
    counters.rows.insert(job_key(space, job.job_id), encode_row(job))
    _update_pins_and_busy_prefixes(counters, space, job.scope)
    return _job_result(job)


def _check_job_conflicts(scope: JobScope, running: list[BucketJob]) -> Failed | None:
    """Return the error JobConflict if a running job writes to the same keys, TooManyJobs if a limit is reached, or
    None."""
    for job in running:
        for (bucket, prefix), (other_bucket, other_prefix) in product(
            scope.modified_prefixes, job.scope.modified_prefixes
        ):
            if bucket == other_bucket and prefixes_overlap(prefix, other_prefix):
                message = f"the {job.scope.kind} with the id {job.job_id} is changing these keys of {bucket!r}"
                return refused("JobConflict", f"{message}; wait for it or cancel it")
    if (
        len(running) >= RUNNING_JOBS_MAX
        or sum(one.scope.bucket == scope.bucket for one in running) >= RUNNING_PER_BUCKET_MAX
    ):
        limits = f"{RUNNING_PER_BUCKET_MAX} jobs run in a bucket, and {RUNNING_JOBS_MAX} in a cluster"
        return refused("TooManyJobs", f"at most {limits}; wait for one to end")
    return None


def _take_job_snapshot(counters: Counters, bucket: Bucket, job: BucketJob) -> Failed | None:
    """Take a snapshot for a job: the state before a restore, so that the restore can be undone, or the source of a
    clone."""
    purpose = "before-restore" if job.scope.kind == "restore" else "clone"
    label = f"{purpose}-{datetime_from_ms(job.started_ms):%Y%m%d-%H%M%S}"
    if not isinstance(find_snapshot_by_label(counters.rows, bucket, label), Failed):
        label = f"{label}-{job.job_id}"
    added = add_snapshot(counters, bucket, AddSnapshot(bucket.name, label))
    if isinstance(added, Failed):
        return added
    job.snapshot, point = label, Point(added.snapshot.revision, label)
    if job.scope.kind == "restore":
        job.base = point
    else:
        job.scope = replace(job.scope, point=point)
    return None


def _update_pins_and_busy_prefixes(counters: Counters, space: int, scope: JobScope) -> None:
    """Recompute from the running jobs which snapshots are pinned and which key prefixes a job is working on, in the
    source and the target bucket of `scope`."""
    running = jobs_of(counters.rows, space)
    for name in dict.fromkeys((scope.bucket, scope.to_bucket)):
        bucket = _get_job_bucket(counters, name)
        points = (point for job in running if job.scope.bucket == name for point in (job.scope.point, job.base))
        put_history_timeline(
            counters, bucket, replace(read_bucket_timeline(counters.rows, bucket), pins=tuple(filter(None, points)))
        )
        written = (
            written_range
            for job in running
            if job.scope.kind != "restore"
            for written_range in job.scope.modified_prefixes
        )
        counters.put_bucket(replace(bucket, busy=tuple(prefix for where, prefix in written if where == name)))


def advance_job(counters: Counters, space: int, command: AdvanceJob) -> Result:
    """Apply a batch of a job's steps, one for each key, and move the job's cursor past them."""
    job = find_job(counters.rows, space, command.job_id)
    if job is None:
        return _no_such_job(command.job_id)
    if job.state != "running" or (job.cursor, job.is_checking) != (command.after, command.is_checking):
        return refused("JobChanged", f"the job {job.job_id} has advanced or ended meanwhile")
    if not _has_valid_steps(job.scope, command):
        return refused("BadCommand", f"a command has at most {STEPS_MAX} steps, in order and within its range")
    counts, skipped = Counts(unchanged=command.unchanged, kept=command.kept), [*command.skipped]
    if job.is_checking:
        job.checked += len(command.steps)
        skipped += _rename_steps_over_quota(counters, job, command.steps)
    else:
        steps = JobStepApplier.for_scope(counters, space, job.scope, command.owner)
        if isinstance(steps, Failed):
            return steps
        taken = [(step.key, steps.apply_step(step, counts)) for step in command.steps]
        skipped += [Skip(key, failed.code, failed.message) for key, failed in taken if failed is not None]
    job.counts += counts
    _record_skipped_keys(job, sorted(skipped, key=lambda skip: skip.key))
    job.cursor, job.error, job.changed_ms = command.until or "", "", counters.state.date_ms
    if job.is_checking and skipped:
        return _finish_job(counters, space, job, "failed", "nothing was moved, because some keys cannot be")
    if command.until is None and not job.is_checking:
        return _finish_job(counters, space, job, "done", "")
    job.is_checking &= command.until is not None
    counters.rows.put(job_key(space, job.job_id), encode_row(job))
    return _job_result(job)


def _rename_steps_over_quota(counters: Counters, job: BucketJob, steps: tuple[JobStep, ...]) -> list[Skip]:
    """Return the steps of a rename job that would exceed a quota. The quota usage of the other steps is added to
    `job.reserved`."""
    rows, scope = counters.rows, job.scope
    source, target = _get_job_bucket(counters, scope.bucket), _get_job_bucket(counters, scope.to_bucket)
    if counters.state.level < 4 or not target.limited:
        return []
    forecast = QuotaForecast(rows, counters.state.level, scope, source, target, job.reserved)
    views = BucketView(rows, source, None), BucketView(rows, target, None)
    reasons = {
        one.key: forecast.reserve_quota_for_step(
            *map(current_object_in_view, views, (one.key, scope.target_key(one.key)), strict=True)
        )
        for one in steps
    }
    job.reserved = forecast.reserved
    return [Skip(key, "QuotaExceeded", reason) for key, reason in reasons.items() if reason]


def _has_valid_steps(scope: JobScope, command: AdvanceJob) -> bool:
    keys = [command.after, *(step.key for step in command.steps)]
    if len(command.steps) > STEPS_MAX or keys != sorted({*keys}):
        return False
    if command.until is not None and (keys[-1] > command.until or len(command.until.encode()) > KEY_BYTES_MAX):
        return False
    return all(step.key.startswith(scope.prefix) for step in command.steps)


def _record_skipped_keys(job: BucketJob, skipped: list[Skip]) -> None:
    job.counts.skipped += len(skipped)
    job.skipped = (*job.skipped, *skipped)[:SKIPPED_KEYS_LISTED_MAX]
    for skip in skipped:
        job.reasons[skip.code] = job.reasons.get(skip.code, 0) + 1


def set_job_state(counters: Counters, space: int, command: SetJobState) -> Result:
    """End a job, or record the error that keeps a running job from making progress."""
    job = find_job(counters.rows, space, command.job_id)
    if job is None:
        return _no_such_job(command.job_id)
    if job.state != "running":
        return _job_result(job)
    error = command.error[:MESSAGE_CHARACTERS_MAX]
    if command.state != "running":
        return _finish_job(counters, space, job, command.state, error)
    job.error = error
    counters.rows.put(job_key(space, job.job_id), encode_row(job))
    return _job_result(job)


def _finish_job(counters: Counters, space: int, job: BucketJob, state: JobState, error: str) -> JobDone:
    rows = counters.rows
    counters.next_revision(space)
    job.state, job.error, job.changed_ms = state, error, counters.state.date_ms
    job.starter = replace(job.starter, actor=b"")
    start = space_key(space, Kind.ENDED_JOB)
    for row_key in [row_key for row_key, _ in rows.scan(start, prefix_range_end(start))][: 1 - FINISHED_JOBS_MAX]:
        rows.delete(row_key)
    rows.delete(job_key(space, job.job_id))
    rows.insert(job_key(space, job.job_id, Kind.ENDED_JOB), encode_row(job))
    _update_pins_and_busy_prefixes(counters, space, job.scope)
    # Removing the clone's source snapshot fails if another job also reads it; the snapshot then stays.
    if job.scope.kind == "clone" and job.snapshot:
        remove_snapshot(
            counters, _get_job_bucket(counters, job.scope.bucket), RemoveSnapshot(job.scope.bucket, job.snapshot)
        )
    return _job_result(job)


def _get_job_bucket(counters: Counters, name: str) -> Bucket:
    bucket = counters.bucket(name)
    assert bucket is not None, "a running job has its buckets"
    return bucket


def _job_result(job: BucketJob) -> JobDone:
    return JobDone(replace(job, skipped=(), starter=replace(job.starter, actor=b"")))


def _no_such_job(job_id: int) -> Failed:
    return refused("NoSuchJob", f"there is no job {job_id}")


def revision_of_snapshot_or_time(counters: Counters, bucket: Bucket, point: Point | None) -> int | Failed | None:
    """Return the revision of a snapshot or point in time. Returns None if `point` is None, which means the current
    state."""
    if point is None:
        return None
    return revision_at_snapshot_or_time(counters.rows, bucket, point, (counters.state, counters.revision(bucket.space)))


@dataclass(frozen=True, slots=True)
class JobStepApplier:
    """Applies the steps of a job, one for each key, within one command.

    `owner` becomes the owner of new delete markers, and of versions that are added to another bucket.
    """

    counters: Counters
    scope: JobScope
    source: Bucket
    revision: int | None
    target: Bucket
    owner: str

    @classmethod
    def for_scope(cls, counters: Counters, space: int, scope: JobScope, owner: str) -> Self | Failed:
        """Look up the buckets and the source revision of a job, and return an object that applies its steps.

        Returns the error NoSuchBucket or InvalidOwner for a bad bucket or owner, an error if the snapshot or point in
        time is not preserved, and FeedFull (retryable) if a change feed is full.
        """
        source, target = counters.bucket_in_space(space, scope.bucket), counters.bucket_in_space(space, scope.to_bucket)
        if isinstance(source, Failed):
            return source
        if isinstance(target, Failed):
            return target
        revision = revision_of_snapshot_or_time(counters, source, scope.point)
        if isinstance(revision, Failed):
            return revision
        failed = invalid_owner(owner) or check_feed_not_full(counters, target)
        failed = failed or (check_feed_not_full(counters, source) if scope.kind == "rename" else None)
        return failed or cls(counters, scope, replace(source, busy=()), revision, replace(target, busy=()), owner)

    def source_and_target_views(self) -> tuple[BucketView, BucketView]:
        """Return views of the source and the target bucket. The views are valid only until the next step."""
        return BucketView(self.counters.rows, self.source, self.revision), BucketView(
            self.counters.rows, self.target, None
        )

    def apply_step(self, step: JobStep, counts: Counts) -> Failed | None:
        """Apply a job's step for one object key, and add the outcome to `counts`. Returns the error if the step cannot
        be applied, or None."""
        key = self.scope.target_key(step.key)
        source, old = map(current_object_in_view, self.source_and_target_views(), (step.key, key), strict=True)
        if version_fingerprint(source) != step.source and self.scope.point is not None:
            return refused("NoSuchKey", "the key has been erased from the past")
        if (version_fingerprint(source), version_fingerprint(old)) != (step.source, step.target):
            return refused("ChangedMeanwhile", "the key was written or deleted after the job had started")
        if source is None:
            failed = self._delete_object(self.target, key)
        elif self.scope.kind != "rename":
            failed = self._add_version(source, key)
        elif self.scope.bucket != self.scope.to_bucket:
            failed = (
                self._check_movable_by_reference(source)
                or self._add_version(source, key)
                or self._delete_object(self.source, step.key)
            )
        else:
            bucket = self.target
            done = rename_object(self.counters, bucket, RenameObject(bucket.name, step.key, key, owner=self.owner))
            failed = done if isinstance(done, Failed) else None
        if failed is None:
            counts.count_change(source, old)
            level = self.counters.state.level
            counts.plain += self.scope.leaves_object_unencrypted(source, self.target, level)
            counts.weaker += level >= 4 and self.scope.weakens_encryption(source, old, self.target, level)
        return failed

    def _check_movable_by_reference(self, source: Version) -> Failed | None:
        """Return an error if an object cannot move to another bucket without copying its content, or None."""
        counters, target = self.counters, self.target
        if check_encryption_allowed(target, source.encryption) is not None:
            return refused("NeedsCopy", f"the bucket {target.name!r} requires another encryption; copy the object")
        return check_shared_chunks_durable(counters, target, iter_body_parts(counters, target.space, source.body))

    def _add_version(self, source: Version, key: str) -> Failed | None:
        counters, location = self.counters, locate_object(self.target, key)
        if isinstance(location, Failed):
            return location
        newest = newest_version(counters, location)
        is_restore = self.scope.kind == "restore"
        is_twin = is_restore and is_restore_free_of_quota(
            counters.rows, counters.state.level, self.target, source.revision
        )
        quota_location = replace(location, bucket=replace(self.target, limited=False)) if is_twin else location
        failed = check_can_add_version(counters, quota_location, newest, source.size) or check_named_key_usable(
            counters, source.encryption
        )
        if failed is None:
            if self.scope.bucket != self.scope.to_bucket:
                source = replace(source, owner=self.owner, acl=None)
            if is_restore and counters.state.level >= 8:
                source = replace(source, must_encrypt=self.scope.encrypts_object(source, self.target, 8))
            done = add_version_by_reference(counters, self.source, source, location, newest)
            if is_twin:
                record_restored_shared_content(counters, self.target, source, done.revision)
        return failed

    def _delete_object(self, bucket: Bucket, key: str) -> Failed | None:
        done = delete_object(self.counters, bucket, DeleteObject(bucket.name, key, owner=self.owner))
        return done if isinstance(done, Failed) else None


def rename_prefix(counters: Counters, space: int, command: RenamePrefix) -> Result:
    """Rename all keys under a prefix atomically: either all keys are renamed, or none."""
    scope, before = command.scope, counters.revision(space)
    if (reason := invalid_job_scope_reason(scope) if scope.kind == "rename" else "this is no rename") is not None:
        return refused("InvalidArgument", reason)
    with with_undo_log(counters) as log:
        counts = _rename_all_keys(counters, space, command)
        if isinstance(counts, Failed):
            log.undo()
            return counts
    for name in dict.fromkeys((scope.bucket, scope.to_bucket)):
        if (bucket := counters.bucket(name)) is not None and bucket.feed:
            mark_changes_as_transaction(counters, bucket, before)
    now_ms = counters.state.date_ms
    return JobDone(BucketJob(0, scope, (0, 0), command.starter, now_ms, now_ms, state="done", counts=counts))


def _rename_all_keys(counters: Counters, space: int, command: RenamePrefix) -> Counts | Failed:
    scope, counts = command.scope, Counts()
    steps = JobStepApplier.for_scope(counters, space, scope, command.owner)
    if isinstance(steps, Failed):
        return steps
    page = read_job_page(scope, *steps.source_and_target_views(), "")
    if page.until is not None or not command.steps or tuple(pair.step for pair in page.pairs) != command.steps:
        return Failed("unavailable", "SourceChanged", "the keys have just been changed; try again")
    source, target = counters.bucket(scope.bucket), counters.bucket(scope.to_bucket)
    assert source is not None, "the steps have found it"
    assert target is not None, "the steps have found it"
    for step in command.steps:
        failed = check_key_not_reserved_by_job(source, step.key) or check_key_not_reserved_by_job(
            target, scope.target_key(step.key)
        )
        if (failed := failed or steps.apply_step(step, counts)) is not None:
            return replace(failed, detail={"key": step.key})
    return counts
