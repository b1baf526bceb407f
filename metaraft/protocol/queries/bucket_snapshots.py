"""Queries on the snapshots and the history of buckets, and on the differences between two states of a bucket."""

from typing import Literal

import msgspec

from metaraft.protocol.bucket_snapshots import Point, Schedule, Snapshot
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.queries.objects import ListedObject


class SnapshotSummary(msgspec.Struct, frozen=True, array_like=True):
    """A summary of the snapshots and history of one bucket.

    * `kept` has the size and number of the deleted or overwritten versions that are still stored, without delete
      markers.
    * `oldest_ms` is the earliest time that the history can show, or None if the history is off.
    * `next_ms` is the time at which the next scheduled snapshot is due, or None without a schedule.
    * `trimming` means that some of the kept versions may be unneeded and are yet to be freed.
    * `due` means that `MaintainSnapshots` has work to do.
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
    """A snapshot in a listing. `held` is the usage of the deleted or overwritten versions that only this snapshot
    retains. Removing the snapshot frees them, unless the history still covers them."""

    snapshot: Snapshot
    held: Usage


class SnapshotsFound(msgspec.Struct, frozen=True, tag="past_found"):
    """The summary of a bucket's snapshots and history, and all its snapshots, the oldest first."""

    past: SnapshotSummary
    snapshots: tuple[ListedSnapshot, ...]


class GetSnapshots(Query[SnapshotsFound], frozen=True, tag="get_past"):
    """Read the snapshots of a bucket and a summary of its history. Refused: NoSuchBucket."""

    bucket: str


class SnapshotSummariesFound(msgspec.Struct, frozen=True, tag="pasts_found"):
    """One page of per-bucket snapshot summaries. The next page starts after the bucket id `next_after`, which is None
    on the last page."""

    pasts: tuple[SnapshotSummary, ...]
    next_after: int | None = None


class ListSnapshotSummaries(Query[SnapshotSummariesFound], frozen=True, tag="list_pasts"):
    """List a summary for each bucket that has snapshots, a history, a schedule or old versions to free, in the order of
    the bucket ids."""

    after: int = 0


type SnapshotQuery = GetSnapshots | ListSnapshotSummaries
type SnapshotResult = SnapshotsFound | SnapshotSummariesFound


class Difference(msgspec.Struct, frozen=True, array_like=True):
    """A key that differs between two states of a bucket, with its current version in each. `old` or `new` is None if
    the key has no object in that state."""

    key: str
    old: ListedObject | None
    new: ListedObject | None

    @property
    def kind(self) -> Literal["added", "deleted", "changed"]:
        return "added" if self.old is None else "deleted" if self.new is None else "changed"


class DiffFound(msgspec.Struct, frozen=True, tag="diff_found"):
    """One page of differences between two states of a bucket. Any page may be partly filled or empty. `next_after` is
    the last key read, or None on the last page."""

    bucket: Bucket
    differences: tuple[Difference, ...]
    next_after: str | None


class DiffBucket(Query[DiffFound], frozen=True, tag="diff_bucket"):
    """List the keys after `after` whose objects differ in content, metadata or tags between two states of a bucket, in
    byte order. `old` and `new` are each a snapshot or a time, or None for the current state.

    Refused: NoSuchBucket, NoSuchSnapshot, OutsideHistory. Unavailable: TimeNotReached.
    """

    bucket: str
    old: Point | None
    new: Point | None = None
    prefix: str = ""
    after: str = ""
    limit: int = 1000
