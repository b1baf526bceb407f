"""What a salvage needs from its caller, and what it reports."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from metaraft.protocol.model import Bucket, Disk
from metaraft.recovery.salvage.gaps import Gaps, Range, below
from metaraft.recovery.salvage.rules import RULES
from metaraft.rows.schema import Kind, bucket_key, prefix

CLOSING_POLICY = "closed-by-recovery"
"""The named policy that closes a user, a group or a role."""

_BY_OBJECT = (Kind.VERSION, Kind.UPLOAD, Kind.PAST, Kind.FORMER)
_BY_NAME = (Kind.USER, Kind.ACCESS_KEY, Kind.TARGET, Kind.EDGE, Kind.NAMED_KEY, Kind.SETTING, Kind.SUBSCRIPTION)
_IN_BUCKET = (*_BY_OBJECT, Kind.SETTING, Kind.INVENTORY, Kind.SUBSCRIPTION, Kind.SNAPSHOT, Kind.TIMELINE)


class Lost(NamedTuple):
    """`what` is lost, with names from `first` to `last`. An empty name is no limit. A gap may have been empty."""

    what: str
    bucket: str = ""
    first: str = ""
    last: str = ""
    is_certain: bool = True


class Closed(NamedTuple):
    """Something that was closed for safety. An `object` is hidden by the delete marker with the `revision`. A `copy`
    is a doubtful version in a bucket of its own, and its `former` is the object's name. The `former` of a bucket is
    its policy."""

    kind: Literal["bucket", "object", "copy", "user", "group", "role", "policy", "key", "sessions", "clock"]
    name: str
    reason: str
    account: str = ""
    revision: int = 0
    former: str = ""


type Report = Callable[[Lost | Closed], None]


@dataclass(frozen=True)
class Surroundings:
    """What the host knows beside the rows. `root` is the name of the root user, and `copies` the default of buckets.
    `replicas` yields the ids of the disk and the chunk for all replicas on the `disks`. An unknown level is 0."""

    root: str
    copies: int
    founding_level: int
    disks: tuple[Disk, ...]
    replicas: Callable[[], Iterable[tuple[bytes, bytes]]]
    now_s: int


def name_gaps(gaps: Gaps, buckets: Mapping[int, Bucket]) -> Iterator[Lost]:
    """The gaps in all kinds that cannot be made again, objects first."""
    for kind, (_, noun) in sorted(RULES.items(), key=lambda rule: rule[0] != Kind.VERSION):
        starts = {"": prefix(kind)}
        if kind in _IN_BUCKET:
            is_past = kind in (Kind.PAST, Kind.FORMER, Kind.SNAPSHOT)
            possible = (one for one in buckets.values() if one.snapshot or one.history_ms or not is_past)
            starts = {one.name: bucket_key(one.space, one.bucket_id, kind) for one in possible}
        for bucket, start in starts.items() if noun else ():
            names = (
                _names(start, one) if kind in _BY_OBJECT + _BY_NAME else ("", "") for one in gaps.within(below(start))
            )
            yield from (Lost(noun, bucket, *one, is_certain=False) for one in dict.fromkeys(names))


def _names(start: bytes, keys: Range) -> tuple[str, str]:
    first, last = (key[len(start) :].partition(b"\0")[0] if key.startswith(start) else b"" for key in keys)
    return first.removesuffix(b"\1").decode(errors="replace"), last.removesuffix(b"\1").decode(errors="replace")
