"""Queries for jobs, and for the keys that they have to change."""

import msgspec

from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.jobs import BucketJob, Reserved, Scope, Step, mark_of
from metaraft.protocol.model import Bucket, Version


class JobsFound(msgspec.Struct, frozen=True, tag="jobs_found"):
    """Jobs, the oldest first. The list of all running jobs also has the date from which an inventory is due, if any is,
    which saves the steward a second poll."""

    jobs: tuple[BucketJob, ...]
    inventory_due_ms: int | None = None


class ListJobs(Query[JobsFound], frozen=True, tag="list_jobs"):
    """The running and the ended jobs with `bucket` as source or target; without a bucket, all running jobs. With a
    `job_id` only that job. Refused: NoSuchBucket."""

    bucket: str = ""
    job_id: int | None = None


class Pair(msgspec.Struct, frozen=True, array_like=True):
    """A key of the source whose target differs. The versions lack their content and metadata; None is no object.
    `unchanged` counts the equal keys of its page before it. With a forecast, `no_room` says why a quota will refuse
    the key, and `reserved` includes the key."""

    key: str
    source: Version | None
    target: Version | None
    unchanged: int = 0
    no_room: str = ""
    reserved: Reserved = {}

    @property
    def size(self) -> int:
        """The size of the source, or else of the target."""
        version = self.source or self.target
        return 0 if version is None else version.size

    @property
    def step(self) -> Step:
        return Step(self.key, mark_of(self.source), mark_of(self.target))


class PairsFound(msgspec.Struct, frozen=True, tag="pairs_found"):
    """As many pairs as one `AdvanceJob` may change, and the number of `unchanged` keys between them. `until` is the
    last key that was examined, or None at the end. `source` is the name under which the source is read: that of its
    bucket, or the alias of its point. `target` is the bucket that the keys were compared with.
    `is_limited` says that the forecast has a quota to follow. `origin` is the source's bucket."""

    source: str
    pairs: tuple[Pair, ...]
    unchanged: int
    until: str | None
    target: Bucket
    is_limited: bool = False
    origin: Bucket | None = None

    def first(self, count: int) -> "PairsFound":
        """The page up to one of its pairs."""
        last = self.pairs[count - 1]
        return msgspec.structs.replace(self, pairs=self.pairs[:count], unchanged=last.unchanged, until=last.key)


class ListPairs(Query[PairsFound], frozen=True, tag="list_pairs"):
    """Compare the keys of a scope behind `after` with their targets as of `base`, or as they are now.

    With `reserved`, of the last pair before `after`, the pairs get a forecast. `owner` is the account of a clone.
    Refused: NoSuchBucket, also for a point that is not kept.
    """

    scope: Scope
    base: Point | None = None
    after: str = ""
    reserved: Reserved | None = None
    owner: str = ""


type JobQuery = ListJobs | ListPairs
type JobResult = JobsFound | PairsFound
