"""The JSON types for jobs."""

from typing import Literal

import msgspec

from api.core.operations.permissions.sharing_schema import SharingChange
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.jobs import BucketJob, Counts, JobKind, JobState, Skip


class RestoreOrder(msgspec.Struct, tag_field="kind", tag="restore", forbid_unknown_fields=True):
    """The request for a restore job. It resets the keys below `prefix` to their state at `to`, which is a snapshot
    label or a time in ISO 8601. Keys that were created later are deleted, unless `keep_new` is set."""

    to: str
    prefix: str = ""
    keep_new: bool = False


class CloneOrder(msgspec.Struct, tag_field="kind", tag="clone", forbid_unknown_fields=True):
    """The request for a clone job. It creates the bucket `into` with the objects below `prefix`. `at` selects a
    snapshot or a time; by default, the current state is cloned."""

    into: str
    at: str | None = None
    prefix: str = ""


class RenameOrder(msgspec.Struct, tag_field="kind", tag="rename", forbid_unknown_fields=True):
    """The request for a rename job. It replaces `prefix` with `to_prefix` in all keys that begin with it, and moves the
    objects to `to_bucket` if that is given."""

    prefix: str
    to_prefix: str
    to_bucket: str | None = None
    overwrite: bool = False


type JobOrder = RestoreOrder | CloneOrder | RenameOrder


class JobEntry(msgspec.Struct, kw_only=True):
    """The state of a job. A rename that completed in one step has the `id` 0, and is not listed.

    `undo` is the label of the snapshot that undoes a restore. A rename checks all keys before it moves any: `checking`
    is true meanwhile, and `checked` counts those keys. `skipped` lists the first keys that the job left unchanged, and
    `reasons` counts all such keys by error code. `error` explains why the job has failed or is waiting.
    """

    id: int
    kind: JobKind
    bucket: str
    state: JobState
    source: str
    target: str
    started: str
    changed: str
    started_by: str
    undo: str | None
    checking: bool
    checked: int
    counts: Counts
    skipped: tuple[Skip, ...]
    reasons: dict[str, int]
    error: str | None


class JobList(msgspec.Struct):
    """The running and recently finished jobs of a bucket, oldest first."""

    jobs: list[JobEntry]


class PlannedStep(msgspec.Struct, omit_defaults=True):
    """The action that a job would perform on one key. Only a skipped key has a `code` and a `message`."""

    key: str
    action: Literal["create", "replace", "delete", "keep", "skip"]
    size: int
    code: str = ""
    message: str = ""


class PlanPage(msgspec.Struct, omit_defaults=True):
    """One page of a job's plan. Add up the `counts` of all pages to get the totals. Unchanged keys are not listed in
    `steps`. The first page of a rename lists the `sharing` of the old name."""

    counts: Counts
    steps: list[PlannedStep]
    next_cursor: str | None
    sharing: list[SharingChange] = []


def job_entry(job: BucketJob) -> JobEntry:
    """Return the JSON for a job."""
    scope, point = job.scope, job.scope.point
    at = "" if point is None else f" at {point.label or iso_time(point.time_ms or 0)}"
    return JobEntry(
        id=job.job_id,
        kind=scope.kind,
        bucket=scope.bucket,
        state=job.state,
        source=f"{scope.bucket}/{scope.prefix}{at}",
        target=f"{scope.to_bucket}/{scope.to_prefix}",
        started=iso_time(job.started_ms),
        changed=iso_time(job.changed_ms),
        started_by=job.starter.name,
        undo=job.snapshot if scope.kind == "restore" else None,
        checking=job.is_checking,
        checked=job.checked,
        counts=job.counts,
        skipped=job.skipped,
        reasons=job.reasons,
        error=job.error or None,
    )
