"""The query for what differs between two states of a bucket, and its result."""

from typing import Literal

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket
from metaraft.protocol.past.model import Point
from metaraft.protocol.queries.objects import ListedObject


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
