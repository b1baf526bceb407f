"""A model of a bucket's snapshots and history that copies the whole bucket after each change, and of what transactions
and jobs do to the present. It knows nothing of rows."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject
from metaraft.protocol.commands.uploads import CompleteUpload


class Object(NamedTuple):
    """What a copy has in common with its source. Each upload has another ETag."""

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
    """The newest version of each key, unless that is a delete marker."""
    newest = {one.key: one for one in reversed(copy)}
    return {key: one for key, one in newest.items() if one.object is not None}


def objects_of(copy: Copy) -> dict[str, Object]:
    """The current objects by key."""
    return {key: one.object for key, one in current(copy).items() if one.object is not None}


class Past:
    """All states of one bucket, and which of them it has promised to keep."""

    def __init__(self) -> None:
        self.snapshots: dict[int, int] = {}
        """The number of each snapshot's copy, by the snapshot's revision."""
        self.erased: list[str] = []
        self._copies: list[Copy] = [()]
        self._times_ms = [0]
        self._history_ms = self._since_ms = 0

    @property
    def present(self) -> Copy:
        return self._copies[-1]

    def note(self, copy: Copy, now_ms: int) -> None:
        """Note the state after a command."""
        if copy != self.present:
            self._copies.append(copy)
            self._times_ms.append(now_ms)

    def note_snapshots(self, revisions: Iterable[int]) -> None:
        """Note which snapshots exist. A new one has the present state."""
        self.snapshots = {one: self.snapshots.get(one, len(self._copies) - 1) for one in revisions}

    def set_history(self, history_ms: int, now_ms: int) -> None:
        """A longer history does not bring back what has left the shorter one."""
        self._history_ms, self._since_ms = history_ms, self.oldest_ms(now_ms)

    def oldest_ms(self, now_ms: int) -> int:
        """The history has the times from this one until before the present."""
        return max(self._since_ms, now_ms - self._history_ms)

    def erase(self, key: str) -> None:
        """Take the versions of a key that have ended out of all copies."""
        alive = {one.revision for one in self.present}
        self._copies = [tuple(one for one in copy if one.key != key or one.revision in alive) for copy in self._copies]
        self.erased.append(key)

    def at(self, point: Point) -> Copy:
        """The state at a snapshot's revision, or at a time."""
        number = self.snapshots[point.revision] if point.revision else bisect_right(self._times_ms, point.time_ms) - 1
        return self._copies[number]

    def changes_ms(self, since_ms: int) -> list[int]:
        """The times of the changes after a time."""
        return self._times_ms[bisect_right(self._times_ms, since_ms) :]

    def ended_in(self, snapshots: Iterable[int]) -> dict[int, Shown]:
        """The versions of these snapshots that have ended, by their revisions."""
        alive = {one.revision for one in self.present}
        copies = (self.at(Point(revision)) for revision in snapshots)
        return {one.revision: one for copy in copies for one in copy if one.revision not in alive}


def transacted(objects: Objects, operations: Sequence[Operation]) -> Objects | int:
    """The objects after a transaction, or the number of the first operation that they do not permit."""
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
    """The object of a key after the step of a restore or a clone. A key that was written since the job began stays."""
    is_untouched = current(began).get(key) == current(before).get(key)
    return (source if is_untouched else objects_of(before)).get(key)
