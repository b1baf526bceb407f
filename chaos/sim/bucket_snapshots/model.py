"""A reference model of a bucket's snapshots and history, and of the effects of transactions and jobs.

The model copies the entire bucket after each change. It does not depend on how the product stores its rows.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject
from metaraft.protocol.commands.uploads import CompleteUpload


class Object(NamedTuple):
    """The attributes that a copied object shares with its source. Each simulated upload has a unique ETag."""

    etag: str
    tags: tuple[tuple[str, str], ...]


class Shown(NamedTuple):
    """A version as a client sees it. A delete marker has no `object`."""

    key: str
    revision: int
    version_id: str
    size: int
    object: Object | None


type Copy = tuple[Shown, ...]
"""All versions of a bucket by key, the newest of each key first."""

type Objects = dict[tuple[str, str], Object]
"""The current objects by bucket and key."""


def current(copy: Copy) -> dict[str, Shown]:
    """Return the newest version of each key, and omit the keys whose newest version is a delete marker."""
    newest = {one.key: one for one in reversed(copy)}
    return {key: one for key, one in newest.items() if one.object is not None}


def objects_of(copy: Copy) -> dict[str, Object]:
    """Return the current objects by key."""
    return {key: one.object for key, one in current(copy).items() if one.object is not None}


class Past:
    """Every state that one bucket has been in, and which of these states its snapshots and history must keep."""

    def __init__(self) -> None:
        self.snapshots: dict[int, int] = {}
        """For each snapshot's revision, the index of its bucket state in `_copies`."""
        self.erased: list[str] = []
        self._copies: list[Copy] = [()]
        self._times_ms = [0]
        self._history_ms = self._since_ms = 0

    @property
    def present(self) -> Copy:
        return self._copies[-1]

    def note(self, copy: Copy, now_ms: int) -> None:
        """Record the state of the bucket after a command, if it has changed."""
        if copy != self.present:
            self._copies.append(copy)
            self._times_ms.append(now_ms)

    def note_snapshots(self, revisions: Iterable[int]) -> None:
        """Record which snapshots exist. A new snapshot refers to the current state of the bucket."""
        self.snapshots = {one: self.snapshots.get(one, len(self._copies) - 1) for one in revisions}

    def set_history(self, history_ms: int, now_ms: int) -> None:
        """Set the length of the history. Making it longer does not bring back states that have already expired."""
        self._history_ms, self._since_ms = history_ms, self.oldest_ms(now_ms)

    def oldest_ms(self, now_ms: int) -> int:
        """Return the oldest time that the history covers. The history ends just before the current time."""
        return max(self._since_ms, now_ms - self._history_ms)

    def erase(self, key: str) -> None:
        """Remove the overwritten and deleted versions of a key from all recorded states."""
        alive = {one.revision for one in self.present}
        self._copies = [tuple(one for one in copy if one.key != key or one.revision in alive) for copy in self._copies]
        self.erased.append(key)

    def at(self, point: Point) -> Copy:
        """Return the state of the bucket at a snapshot's revision, or at a time."""
        number = self.snapshots[point.revision] if point.revision else bisect_right(self._times_ms, point.time_ms) - 1
        return self._copies[number]

    def changes_ms(self, since_ms: int) -> list[int]:
        """Return the times at which the bucket changed after `since_ms`."""
        return self._times_ms[bisect_right(self._times_ms, since_ms) :]

    def ended_in(self, snapshots: Iterable[int]) -> dict[int, Shown]:
        """Return the versions that these snapshots show and that have since been overwritten or deleted, by
        revision."""
        alive = {one.revision for one in self.present}
        copies = (self.at(Point(revision)) for revision in snapshots)
        return {one.revision: one for copy in copies for one in copy if one.revision not in alive}


def transacted(objects: Objects, operations: Sequence[Operation]) -> Objects | int:
    """Return the objects after a transaction, or the index of the first operation that must fail."""
    objects = dict(objects)
    for number, operation in enumerate(operations):
        place = operation.bucket, operation.key
        if not _holds(operation.condition, objects.get(place)):
            return number
        try:
            match operation:
                case PutObject(etag=etag) | CompleteUpload(etag=etag):
                    objects[place] = Object(etag, ())
                case CopyObject():
                    objects[place] = objects[operation.source_bucket, operation.source_key]
                case RenameObject():
                    objects[place] = objects.pop((operation.bucket, operation.source_key))
                case SetTags():
                    objects[place] = Object(objects[place].etag, tuple(operation.tags.items()))
                case DeleteObject():
                    objects.pop(place, None)
                case CheckObject():
                    pass
        except KeyError:
            return number
    return objects


def _holds(condition: Condition, found: Object | None) -> bool:
    if condition.if_match is not None:
        return found is not None and found.etag in condition.if_match
    return condition.if_none_match is None or found is None


def restored(key: str, source: Mapping[str, Object], began: Copy, before: Copy) -> Object | None:
    """Return the object that a key must have after a restore or clone job has processed it.

    A key that a client has written since the job began keeps its object.
    """
    is_untouched = current(began).get(key) == current(before).get(key)
    return (source if is_untouched else objects_of(before)).get(key)
