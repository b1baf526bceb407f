"""Commands that start, advance and end jobs."""

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.jobs import JobDone, JobState, Scope, Skip, Starter, Step

STEPS_MAX = 250
"""Keys of one command, which bounds the time that other writes wait for it."""


class StartJob(Command[JobDone], frozen=True, tag="start_job"):
    """Start a job. A restore, and a clone without a point, first take a snapshot. A clone creates `new_bucket`.

    Until the job ends, its points stay readable, and other writes to the keys of a clone or a rename get PrefixBusy.
    Refused: NoSuchBucket, InvalidArgument, JobConflict, TooManyJobs; as AddSnapshot and CreateBucket.
    """

    scope: Scope
    starter: Starter
    new_bucket: CreateBucket | None = None

    level_min, heavy, grows = 3, True, True


class AdvanceJob(Command[JobDone], frozen=True, tag="advance_job"):
    """Take the steps for the keys behind `after`, up to and including `until`; None is the end.

    A step that is refused, or whose versions have other marks, counts as skipped. The other fields describe the keys in
    that range that have no step. While the job `is_checking`, the steps are only counted, and a skipped key fails it.
    `owner` is the account of the starter, as for a write.

    Refused: NoSuchJob; JobChanged unless the job runs and is at `after`; BadCommand. Unavailable: FeedFull.
    """

    job_id: int
    is_checking: bool
    after: str
    until: str | None
    steps: tuple[Step, ...]
    owner: str = ""
    skipped: tuple[Skip, ...] = ()
    unchanged: int = 0
    kept: int = 0
    epoch: int = 0

    level_min, heavy, grows = 3, True, True


class SetJobState(Command[JobDone], frozen=True, tag="set_job_state"):
    """End a job, or note why it waits if `state` is `running`. An ended job stays as it is. Refused: NoSuchJob."""

    job_id: int
    state: JobState
    error: str = ""
    epoch: int = 0

    level_min, heavy, grows = 3, True, False


class RenamePrefix(Command[JobDone], frozen=True, tag="rename_prefix"):
    """Do a rename whose keys fit into one page of `ListPairs` at once, or not at all. The job is not stored.

    Refused: InvalidArgument, or as the first step that is refused. Unavailable: SourceChanged unless the `steps` are
    those of all keys of the scope, and there is one; PrefixBusy, FeedFull.
    """

    scope: Scope
    starter: Starter
    steps: tuple[Step, ...]
    owner: str = ""

    level_min, heavy, grows = 3, True, True


type JobCommand = StartJob | AdvanceJob | SetJobState | RenamePrefix
