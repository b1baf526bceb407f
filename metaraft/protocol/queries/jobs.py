"""Queries for jobs, and for the keys that they have to change."""

import msgspec

from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.jobs import BucketJob, JobScope, JobStep, QuotaReservations, version_fingerprint
from metaraft.protocol.model import Bucket, Version


class JobsFound(msgspec.Struct, frozen=True, tag="jobs_found"):
    """A list of jobs, oldest first. When all running jobs are listed, `inventory_due_ms` is the time at which the next
    inventory is due, if any. This saves the steward a second poll."""

    jobs: tuple[BucketJob, ...]
    inventory_due_ms: int | None = None


class ListJobs(Query[JobsFound], frozen=True, tag="list_jobs"):
    """List the running and finished jobs that have `bucket` as source or target, or all running jobs if `bucket` is
    empty. With a `job_id`, return only that job. Refused: NoSuchBucket."""

    bucket: str = ""
    job_id: int | None = None


class SourceTargetPair(msgspec.Struct, frozen=True, array_like=True):
    """A key whose source and target versions differ, so that a job must change it.

    The versions lack their content and metadata, and None means that there is no object. `unchanged` counts the equal
    keys before this key in its page. If a quota forecast was requested, `no_room` is the reason why a quota will refuse
    the key, and `reserved` is the forecast usage including the key.
    """

    key: str
    source: Version | None
    target: Version | None
    unchanged: int = 0
    no_room: str = ""
    reserved: QuotaReservations = {}

    @property
    def size(self) -> int:
        """The size of the source version, or of the target version if there is no source."""
        version = self.source or self.target
        return 0 if version is None else version.size

    @property
    def step(self) -> JobStep:
        return JobStep(self.key, version_fingerprint(self.source), version_fingerprint(self.target))


class JobPairsFound(msgspec.Struct, frozen=True, tag="pairs_found"):
    """One page of the keys that a job must change, at most as many as one `AdvanceJob` may change.

    `unchanged` counts the keys between them that are equal in source and target. `until` is the last key that was
    examined, or None on the last page. `source` is the name under which the source is read: its bucket name, or the
    alias of its snapshot or point in time. `origin` is the source bucket, and `target` is the bucket that the keys were
    compared with. `is_limited` means that a quota applies, so the forecast of the job's quota usage must be continued.
    `level` is the cluster's feature level.
    """

    source: str
    pairs: tuple[SourceTargetPair, ...]
    unchanged: int
    until: str | None
    target: Bucket
    is_limited: bool = False
    origin: Bucket | None = None
    level: int = 0

    def truncated_to_count(self, count: int) -> JobPairsFound:
        """Return this page truncated to its first `count` pairs."""
        last = self.pairs[count - 1]
        return msgspec.structs.replace(self, pairs=self.pairs[:count], unchanged=last.unchanged, until=last.key)


class ListJobPairs(Query[JobPairsFound], frozen=True, tag="list_pairs"):
    """Compare the source keys of a job, starting after `after`, with their targets. The targets are read as of the
    snapshot or time `base`, or in their current state.

    If `reserved` is given, each pair of source and target gets a forecast of the quota usage; pass the value from the
    last pair before `after`. `owner` is the account that will own a clone. Refused: NoSuchBucket, also if the snapshot
    or time is not retained.
    """

    scope: JobScope
    base: Point | None = None
    after: str = ""
    reserved: QuotaReservations | None = None
    owner: str = ""


type JobQuery = ListJobs | ListJobPairs
type JobResult = JobsFound | JobPairsFound
