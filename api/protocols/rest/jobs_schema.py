"""The JSON of jobs."""

from typing import Literal

import msgspec

from api.runtime.http.timestamps import iso_time
from metaraft.protocol.jobs import BucketJob, Counts, JobKind, JobState, Skip


class RestoreOrder(msgspec.Struct, tag_field="kind", tag="restore", forbid_unknown_fields=True):
    """Make the keys below `prefix` equal to what they were at `to`: a snapshot's label, or a time in ISO 8601. Keys
    that were created later are deleted, unless `keep_new`."""

    to: str
    prefix: str = ""
    keep_new: bool = False


class CloneOrder(msgspec.Struct, tag_field="kind", tag="clone", forbid_unknown_fields=True):
    """Create the bucket `into` with the objects below `prefix`, as they were `at` a snapshot or a time, or are now."""

    into: str
    at: str | None = None
    prefix: str = ""


class RenameOrder(msgspec.Struct, tag_field="kind", tag="rename", forbid_unknown_fields=True):
    """Replace `prefix` by `to_prefix` in all keys that begin with it, and move them to `to_bucket` if that is given."""

    prefix: str
    to_prefix: str
    to_bucket: str | None = None
    overwrite: bool = False


type JobOrder = RestoreOrder | CloneOrder | RenameOrder


class JobEntry(msgspec.Struct, kw_only=True):
    """A job. A rename that was done in one step has the `id` 0, and is not listed.

    `undo` is the label of the snapshot that undoes a restore. A rename is `checking` all keys before it moves one, and
    has `checked` this many. `skipped` names the first keys that the job left as they were, and `reasons` counts all of
    them by their code. `error` says why the job has failed, or why it is waiting.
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
    """The running and the recently ended jobs of a bucket, the oldest first."""

    jobs: list[JobEntry]


class PlannedStep(msgspec.Struct, omit_defaults=True):
    """What a job would do with a key. Only a skipped key has a `code` and a `message`."""

    key: str
    action: Literal["create", "replace", "delete", "keep", "skip"]
    size: int
    code: str = ""
    message: str = ""


class PlanPage(msgspec.Struct):
    """One page of the plan of a job. The `counts` of all pages add up; unchanged keys have no step."""

    counts: Counts
    steps: list[PlannedStep]
    next_cursor: str | None


def job_entry(job: BucketJob) -> JobEntry:
    """The JSON of a job."""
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
