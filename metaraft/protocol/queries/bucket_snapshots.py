"""Queries on the snapshots and the history of buckets, and on what differs between two points."""

from typing import Literal

import msgspec

from metaraft.protocol.bucket_snapshots import Point, Schedule, Snapshot
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.queries.objects import ListedObject


class SnapshotSummary(msgspec.Struct, frozen=True, array_like=True):
    """A summary of the snapshots and history of one bucket.

    * `kept` has the size and number of the ended versions that are still stored, without delete markers.
    * `oldest_ms` is the earliest time that the history can show, or None if the history is off.
    * `next_ms` is the date from which the next scheduled snapshot is due, or None without a schedule.
    * `trimming`: some of the kept versions may be covered by nothing. `due`: `TendSnapshots` has work.
    """

    bucket: Bucket
    snapshots: int
    kept: Usage
    schedules: tuple[Schedule, ...]
    oldest_ms: int | None
    next_ms: int | None
    trimming: bool
    due: bool


class ListedSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot, and the ended versions that no other snapshot shows. Its removal frees these, unless the history
    still covers them."""

    snapshot: Snapshot
    held: Usage


class SnapshotsFound(msgspec.Struct, frozen=True, tag="past_found"):
    """The summary of a bucket's snapshots and history, and all its snapshots, the oldest first."""

    past: SnapshotSummary
    snapshots: tuple[ListedSnapshot, ...]


class GetSnapshots(Query[SnapshotsFound], frozen=True, tag="get_past"):
    """The snapshots and history of a bucket. Refused: NoSuchBucket."""

    bucket: str


class SnapshotSummariesFound(msgspec.Struct, frozen=True, tag="pasts_found"):
    """One page of summaries. The next page starts after the bucket id `next_after`, which is None at the end."""

    pasts: tuple[SnapshotSummary, ...]
    next_after: int | None = None


class ListSnapshotSummaries(Query[SnapshotSummariesFound], frozen=True, tag="list_pasts"):
    """The buckets that have snapshots, a history, a schedule or something left to free, in the order of their ids."""

    after: int = 0


type SnapshotQuery = GetSnapshots | ListSnapshotSummaries
type SnapshotResult = SnapshotsFound | SnapshotSummariesFound


class Difference(msgspec.Struct, frozen=True, array_like=True):
    """The current version of a key in two states. It is None where the key has no object."""

    key: str
    old: ListedObject | None
    new: ListedObject | None

    @property
    def kind(self) -> Literal["added", "deleted", "changed"]:
        return "added" if self.old is None else "deleted" if self.new is None else "changed"


class DiffFound(msgspec.Struct, frozen=True, tag="diff_found"):
    """One page, which may be short or empty before the end. `next_after` is the last key read, or None at the end."""

    bucket: Bucket
    differences: tuple[Difference, ...]
    next_after: str | None


class DiffBucket(Query[DiffFound], frozen=True, tag="diff_bucket"):
    """The keys after `after` whose objects differ in content, metadata or tags between two points, in byte order. The
    point None is the present. Refused: NoSuchBucket, NoSuchSnapshot, OutsideHistory. Unavailable: TimeNotReached."""

    bucket: str
    old: Point | None
    new: Point | None = None
    prefix: str = ""
    after: str = ""
    limit: int = 1000
