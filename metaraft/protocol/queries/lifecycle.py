"""Queries on lifecycle rules and their scans, and the results of these queries. Members below level 3 lack them."""

from typing import ClassVar

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket


class LifecycleScan(msgspec.Struct, frozen=True, array_like=True):
    """The latest scan of a bucket for what its lifecycle rules end.

    The scan began at `began_ms`, and continues at `cursor`, which is None once it is complete. It is the `first` if the
    rules were set after the scan before it. It has examined `rows`, and its expiries count as `expired`, `skipped`
    or `moved`. A scan that is divided among the stewards continues at the cursors of its `ranges` instead.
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
        """Whether this scan is incomplete, or began on another day."""
        return self.cursor is not None or self.began_ms // day_ms != passed_ms // day_ms


class LifecycleTotals(msgspec.Struct, frozen=True, array_like=True):
    """The sums over all scans in a space, and when a scan last advanced."""

    changed_ms: int = 0
    rows: int = 0
    expired: int = 0
    skipped: int = 0
    moved: int = 0


class LifecycleFound(msgspec.Struct, frozen=True, tag="lifecycle_found"):
    """The encoded rules of a bucket and the state of its scan; None if it has no rules."""

    bucket: Bucket
    rules: bytes | None
    scan: LifecycleScan | None


class ScansFound(msgspec.Struct, frozen=True, tag="scans_found"):
    """One page of the buckets that have a scan to begin or to finish.

    `buckets` counts all buckets with rules that the page covers. `cursor` is where to continue, None at the end.
    `passed_ms` is the time by which rules act.
    """

    due: tuple[tuple[Bucket, LifecycleScan], ...]
    buckets: int
    totals: LifecycleTotals
    passed_ms: int
    cursor: int | None


class KeysSampled(msgspec.Struct, frozen=True, tag="keys_sampled"):
    keys: tuple[str, ...]


class GetLifecycle(Query[LifecycleFound], frozen=True, tag="get_lifecycle"):
    """Refused: NoSuchBucket."""

    bucket: str


class ListScans(Query[ScansFound], frozen=True, tag="list_scans"):
    """The scans that are due if a day has `day_ms`, in buckets whose id is at least `cursor`."""

    day_ms: int
    cursor: int = 0


class SampleKeys(Query[KeysSampled], frozen=True, tag="sample_keys"):
    """Some hundred keys in ascending order, with similar numbers of versions between them. They lie between `first` and
    the end of the keys that begin with `last_prefix`. The keys need not exist, and differ from member to member. Only
    members that know level 6 have this query. Refused: NoSuchBucket."""

    bucket: str
    first: str
    last_prefix: str


type LifecycleQuery = GetLifecycle | ListScans | SampleKeys


type LifecycleResult = LifecycleFound | ScansFound | KeysSampled
