"""Commands that start, advance and finish jobs, which restore, clone or rename many objects."""

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.jobs import JobDone, JobScope, JobStarter, JobState, JobStep, Skip

STEPS_MAX = 250
"""The maximum number of keys that one job command processes. It bounds the time that other writes wait for the
command."""


class StartJob(Command[JobDone], frozen=True, tag="start_job"):
    """Start a restore, clone or rename job. A restore, and a clone of the current state, first take a snapshot. A clone
    creates `new_bucket`.

    Until the job finishes, the bucket states that it reads stay available, and other writes to the keys of a clone or a
    rename fail with PrefixBusy. Refused: NoSuchBucket, InvalidArgument, JobConflict, TooManyJobs, and the refusals of
    `AddSnapshot` and `CreateBucket`.
    """

    scope: JobScope
    starter: JobStarter
    new_bucket: CreateBucket | None = None

    level_min, heavy, grows = 3, True, True


class AdvanceJob(Command[JobDone], frozen=True, tag="advance_job"):
    """Apply a job's `steps` for the keys after `after`, up to and including `until`. An `until` of None means the last
    key.

    A step counts as skipped if it is refused, or if its source or target version has changed since the step was
    planned. `skipped`, `unchanged` and `kept` describe the keys in the range that have no step. While the job
    `is_checking`, the steps are only counted, and a skipped key fails the job. `owner` is the account that started the
    job, as for a write.

    Refused: NoSuchJob, BadCommand; JobChanged unless the job is running and its cursor is at `after`. Unavailable:
    FeedFull.
    """

    job_id: int
    is_checking: bool
    after: str
    until: str | None
    steps: tuple[JobStep, ...]
    owner: str = ""
    skipped: tuple[Skip, ...] = ()
    unchanged: int = 0
    kept: int = 0
    epoch: int = 0

    level_min, heavy, grows = 3, True, True


class SetJobState(Command[JobDone], frozen=True, tag="set_job_state"):
    """Set the final state of a job, or record why the job is waiting if `state` is `running`. A finished job is not
    changed. Refused: NoSuchJob."""

    job_id: int
    state: JobState
    error: str = ""
    epoch: int = 0

    level_min, heavy, grows = 3, True, False


class RenamePrefix(Command[JobDone], frozen=True, tag="rename_prefix"):
    """Rename all keys under a prefix atomically, without storing a job. The keys must fit into one page of
    `ListJobPairs`.

    Refused: InvalidArgument, or the error of the first step that is refused. Unavailable: PrefixBusy, FeedFull;
    SourceChanged if `steps` is empty or does not cover exactly the current keys of the scope.
    """

    scope: JobScope
    starter: JobStarter
    steps: tuple[JobStep, ...]
    owner: str = ""

    level_min, heavy, grows = 3, True, True


type JobCommand = StartJob | AdvanceJob | SetJobState | RenamePrefix
