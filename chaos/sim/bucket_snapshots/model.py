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


class VisibleVersion(NamedTuple):
    """A version as a client sees it. A delete marker has no `object`."""

    key: str
    revision: int
    version_id: str
    size: int
    object: Object | None


type BucketState = tuple[VisibleVersion, ...]
"""All object versions in a bucket, ordered by key, with the newest version of each key first."""

type Objects = dict[tuple[str, str], Object]
"""The current objects, keyed by bucket name and object key."""


def current_versions(copy: BucketState) -> dict[str, VisibleVersion]:
    """Return the newest version of each key, and omit the keys whose newest version is a delete marker."""
    newest = {one.key: one for one in reversed(copy)}
    return {key: one for key, one in newest.items() if one.object is not None}


def current_objects_by_key(copy: BucketState) -> dict[str, Object]:
    """Return the current objects by key."""
    return {key: one.object for key, one in current_versions(copy).items() if one.object is not None}


class BucketHistoryModel:
    """Every state that one bucket has been in, and which of these states its snapshots and history must keep."""

    def __init__(self) -> None:
        self.snapshots: dict[int, int] = {}
        """For each snapshot's revision, the index of its bucket state in `_copies`."""
        self.erased: list[str] = []
        self._copies: list[BucketState] = [()]
        self._times_ms = [0]
        self._history_ms = self._since_ms = 0

    @property
    def current_state(self) -> BucketState:
        return self._copies[-1]

    def record_state(self, copy: BucketState, now_ms: int) -> None:
        """Record the state of the bucket after a command, if it has changed."""
        if copy != self.current_state:
            self._copies.append(copy)
            self._times_ms.append(now_ms)

    def record_snapshots(self, revisions: Iterable[int]) -> None:
        """Record which snapshots exist. A new snapshot refers to the current state of the bucket."""
        self.snapshots = {one: self.snapshots.get(one, len(self._copies) - 1) for one in revisions}

    def set_history_length(self, history_ms: int, now_ms: int) -> None:
        """Set how long the bucket's history is retained. Making it longer does not bring back bucket states that have
        already expired."""
        self._history_ms, self._since_ms = history_ms, self.oldest_covered_time_ms(now_ms)

    def oldest_covered_time_ms(self, now_ms: int) -> int:
        """Return the oldest time that the history covers. The history ends just before the current time."""
        return max(self._since_ms, now_ms - self._history_ms)

    def erase_old_versions(self, key: str) -> None:
        """Remove the overwritten and deleted versions of a key from all recorded states."""
        alive = {one.revision for one in self.current_state}
        self._copies = [tuple(one for one in copy if one.key != key or one.revision in alive) for copy in self._copies]
        self.erased.append(key)

    def state_at_point_in_time(self, point: Point) -> BucketState:
        """Return the state of the bucket at a snapshot's revision, or at a time."""
        number = self.snapshots[point.revision] if point.revision else bisect_right(self._times_ms, point.time_ms) - 1
        return self._copies[number]

    def change_times_ms(self, since_ms: int) -> list[int]:
        """Return the times at which the bucket changed after `since_ms`."""
        return self._times_ms[bisect_right(self._times_ms, since_ms) :]

    def old_versions_in_snapshots(self, snapshots: Iterable[int]) -> dict[int, VisibleVersion]:
        """Return the object versions that these snapshots show and that have since been overwritten or deleted, keyed
        by metadata revision."""
        alive = {one.revision for one in self.current_state}
        copies = (self.state_at_point_in_time(Point(revision)) for revision in snapshots)
        return {one.revision: one for copy in copies for one in copy if one.revision not in alive}


def apply_transaction(objects: Objects, operations: Sequence[Operation]) -> Objects | int:
    """Return the objects after a transaction, or the index of the first operation that must fail."""
    objects = dict(objects)
    for number, operation in enumerate(operations):
        location = operation.bucket, operation.key
        if not _condition_holds(operation.condition, objects.get(location)):
            return number
        try:
            match operation:
                case PutObject(etag=etag) | CompleteUpload(etag=etag):
                    objects[location] = Object(etag, ())
                case CopyObject():
                    objects[location] = objects[operation.source_bucket, operation.source_key]
                case RenameObject():
                    objects[location] = objects.pop((operation.bucket, operation.source_key))
                case SetTags():
                    objects[location] = Object(objects[location].etag, tuple(operation.tags.items()))
                case DeleteObject():
                    objects.pop(location, None)
                case CheckObject():
                    pass
        except KeyError:
            return number
    return objects


def _condition_holds(condition: Condition, found: Object | None) -> bool:
    if condition.if_match is not None:
        return found is not None and found.etag in condition.if_match
    return condition.if_none_match is None or found is None


def expected_object_after_restore(
    key: str, source: Mapping[str, Object], state_at_start: BucketState, before: BucketState
) -> Object | None:
    """Return the object that a key must have after a restore or clone job has processed it.

    A key that a client has written since the job began keeps its object.
    """
    is_untouched = current_versions(state_at_start).get(key) == current_versions(before).get(key)
    return (source if is_untouched else current_objects_by_key(before)).get(key)
