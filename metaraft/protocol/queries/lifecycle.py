"""Queries on lifecycle rules and their scans, and the results of these queries."""

from typing import ClassVar

import msgspec

from metaraft.protocol.clock import Clock
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket


class LifecycleScan(msgspec.Struct, frozen=True, array_like=True):
    """The state of a bucket's latest lifecycle scan, which looks for versions and uploads that the rules expire or
    transition.

    The scan started at `began_ms` and continues at `cursor`, which is None once it is complete. `first` marks the first
    scan since the rules were set. `rows` counts the examined rows, and `expired`, `skipped` and `moved` count the
    outcomes. A scan that is divided among the stewards continues at the cursors in `ranges` instead.
    """

    began_ms: int
    cursor: bytes | None
    first: bool = False
    rows: int = 0
    expired: int = 0
    skipped: int = 0
    moved: int = 0
    ranges: tuple[bytes | None, ...] = ()

    added: ClassVar = {"ranges": 6}

    def is_due(self, passed_ms: int, day_ms: int) -> bool:
        """Return whether the bucket needs scanning: this scan is incomplete, or it started on a different day than
        `passed_ms`."""
        return self.cursor is not None or self.began_ms // day_ms != passed_ms // day_ms


class LifecycleTotals(msgspec.Struct, frozen=True, array_like=True):
    """The totals of all lifecycle scans in a space (metadata partition). `changed_ms` is the time at which a scan last
    made progress."""

    changed_ms: int = 0
    rows: int = 0
    expired: int = 0
    skipped: int = 0
    moved: int = 0


class LifecycleFound(msgspec.Struct, frozen=True, tag="lifecycle_found"):
    """A bucket with its encoded lifecycle rules and the state of its lifecycle scan. Both are None if the bucket has no
    rules."""

    bucket: Bucket
    rules: bytes | None
    scan: LifecycleScan | None


class LifecycleScansFound(msgspec.Struct, frozen=True, tag="scans_found"):
    """One page of the buckets whose lifecycle scan must be started or continued.

    `buckets` counts all buckets with rules that the page covers. `cursor` is where the next page starts, or None on the
    last page. `passed_ms` is the current time for the purposes of lifecycle rules.
    """

    due: tuple[tuple[Bucket, LifecycleScan], ...]
    buckets: int
    totals: LifecycleTotals
    passed_ms: int
    cursor: int | None
    clock: Clock | None = None


class KeysSampled(msgspec.Struct, frozen=True, tag="keys_sampled"):
    keys: tuple[str, ...]


class GetLifecycle(Query[LifecycleFound], frozen=True, tag="get_lifecycle"):
    """Read the lifecycle rules of a bucket and the state of its scan. Refused: NoSuchBucket."""

    bucket: str


class ListLifecycleScans(Query[LifecycleScansFound], frozen=True, tag="list_scans"):
    """List the lifecycle scans that are due, in the buckets whose id is at least `cursor`. `day_ms` is the length of a
    day."""

    day_ms: int
    cursor: int = 0


class SampleKeys(Query[KeysSampled], frozen=True, tag="sample_keys"):
    """Sample a few hundred keys that divide a key range into parts with similar numbers of versions, in ascending
    order.

    The range extends from `first` to the last key that begins with `last_prefix`. The sampled keys need not exist, and
    differ from member to member. Refused: NoSuchBucket.
    """

    bucket: str
    first: str
    last_prefix: str


type LifecycleQuery = GetLifecycle | ListLifecycleScans | SampleKeys


type LifecycleResult = LifecycleFound | LifecycleScansFound | KeysSampled
