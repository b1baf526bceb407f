"""The inputs that a salvage needs from its caller, and the losses that it reports."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from metaraft.protocol.model import Bucket, Disk
from metaraft.recovery.salvage.gaps import Gaps, KeyRange, prefix_range
from metaraft.recovery.salvage.rules import LOSS_RULES
from metaraft.rows.schema import Kind, bucket_key, kind_prefix

DENY_ALL_POLICY_NAME = "closed-by-recovery"
"""The name of the deny-all policy that a salvage attaches to a user, group or role that may have lost a policy."""

_BY_OBJECT = (Kind.VERSION, Kind.UPLOAD, Kind.PAST, Kind.PREVIOUS)
_BY_NAME = (Kind.USER, Kind.ACCESS_KEY, Kind.TARGET, Kind.EDGE, Kind.NAMED_KEY, Kind.SETTING, Kind.SUBSCRIPTION)
_IN_BUCKET = (*_BY_OBJECT, Kind.SETTING, Kind.INVENTORY, Kind.SUBSCRIPTION, Kind.SNAPSHOT, Kind.TIMELINE)


class LossFinding(NamedTuple):
    """A report that a salvage has lost data. `what` describes the data, and `first` and `last` bound the affected
    names; an empty name means no bound. `is_certain` is False for an unreadable key range, which may have been empty.
    """

    what: str
    bucket: str = ""
    first: str = ""
    last: str = ""
    is_certain: bool = True


class BlockedFinding(NamedTuple):
    """An entry in a salvage's report about something that it has blocked or hidden for safety.

    For the kind `object`, the object is hidden by the delete marker with the `revision`. The kind `copy` is a possibly
    outdated version that was moved to a lost-and-found bucket, and `previous` is its original name. For the kind
    `bucket`, `previous` is the bucket's previous policy. For the kind `lifecycle`, `rules` has the removed rules of
    the bucket, as stored.
    """

    kind: Literal[
        "bucket", "object", "copy", "user", "group", "role", "policy", "key", "sessions", "clock", "lifecycle"
    ]
    name: str
    reason: str
    account: str = ""
    revision: int = 0
    previous: str = ""
    rules: bytes = b""


type FindingReporter = Callable[[LossFinding | BlockedFinding], None]


@dataclass(frozen=True)
class RecoveryHostInfo:
    """The information that the recovering host has apart from the metadata rows.

    `root` is the name of the root user, and `copies` is the default number of replicas for buckets. `founding_level` is
    the feature level at which the cluster was created, or 0 if unknown. `replicas` yields (disk id, chunk id) for each
    replica on the `disks`.
    """

    root: str
    copies: int
    founding_level: int
    disks: tuple[Disk, ...]
    replicas: Callable[[], Iterable[tuple[bytes, bytes]]]
    now_s: int


def describe_lost_key_ranges(gaps: Gaps, buckets: Mapping[int, Bucket]) -> Iterator[LossFinding]:
    """Yield a report of possible loss for each lost key range (gap) among the rows that cannot be rebuilt, starting
    with objects."""
    for kind, (_, noun) in sorted(LOSS_RULES.items(), key=lambda rule: rule[0] != Kind.VERSION):
        starts = {"": kind_prefix(kind)}
        if kind in _IN_BUCKET:
            is_past = kind in (Kind.PAST, Kind.PREVIOUS, Kind.SNAPSHOT)
            possible = (one for one in buckets.values() if one.snapshot or one.history_ms or not is_past)
            starts = {one.name: bucket_key(one.space, one.bucket_id, kind) for one in possible}
        for bucket, start in starts.items() if noun else ():
            names = (
                _first_and_last_name_in_range(start, one) if kind in _BY_OBJECT + _BY_NAME else ("", "")
                for one in gaps.intersection(prefix_range(start))
            )
            yield from (LossFinding(noun, bucket, *one, is_certain=False) for one in dict.fromkeys(names))


def _first_and_last_name_in_range(start: bytes, keys: KeyRange) -> tuple[str, str]:
    first, last = (key[len(start) :].partition(b"\0")[0] if key.startswith(start) else b"" for key in keys)
    return first.removesuffix(b"\1").decode(errors="replace"), last.removesuffix(b"\1").decode(errors="replace")
