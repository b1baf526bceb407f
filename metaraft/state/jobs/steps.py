"""Takes the steps of a job: each adds a version by reference, deletes a key, or does both. Pure.

A step uses the functions of the ordinary commands, so locks, quotas, the feed and replication treat it as a copy and a
delete. It checks everything before it writes.
"""

from dataclasses import dataclass
from typing import Self

from msgspec.structs import replace

from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.jobs.commands import RenamePrefix
from metaraft.protocol.jobs.model import BucketJob, Counts, JobDone, Scope, Step, invalid_scope, mark_of
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.past.model import Point
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.jobs import object_in, page_of
from metaraft.rows.past.timeline import revision_at
from metaraft.rows.past.view import View
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import feed_full, record_transaction
from metaraft.state.key_uses import unusable_key
from metaraft.state.objects import delete_object, parts_of
from metaraft.state.references import check_shared
from metaraft.state.transactions.objects import add_shared, rename_object
from metaraft.state.transactions.undo import revocable
from metaraft.state.versions import against_default, invalid_owner, newest_version, no_room, place_of, prefix_busy


def revision_of_point(counters: Counters, bucket: Bucket, point: Point | None) -> int | Failed | None:
    """The revision that a point shows; None for the present."""
    if point is None:
        return None
    return revision_at(counters.rows, bucket, point, (counters.state, counters.revision(bucket.space)))


@dataclass(frozen=True, slots=True)
class Steps:
    """Takes steps within one command. `owner` owns the delete markers, and the versions in another bucket."""

    counters: Counters
    scope: Scope
    source: Bucket
    revision: int | None
    target: Bucket
    owner: str

    @classmethod
    def of(cls, counters: Counters, space: int, scope: Scope, owner: str) -> Self | Failed:
        """Refused: NoSuchBucket, InvalidOwner, a point that is not kept. Unavailable: FeedFull."""
        source, target = counters.bucket_of(space, scope.bucket), counters.bucket_of(space, scope.to_bucket)
        if isinstance(source, Failed):
            return source
        if isinstance(target, Failed):
            return target
        revision = revision_of_point(counters, source, scope.point)
        if isinstance(revision, Failed):
            return revision
        failed = invalid_owner(owner) or feed_full(counters, target)
        failed = failed or (feed_full(counters, source) if scope.kind == "rename" else None)
        return failed or cls(counters, scope, replace(source, busy=()), revision, replace(target, busy=()), owner)

    def views(self) -> tuple[View, View]:
        """The source and the target, until the next step."""
        return View(self.counters.rows, self.source, self.revision), View(self.counters.rows, self.target, None)

    def take(self, step: Step, counts: Counts) -> Failed | None:
        """Take a step and count it, or return why that is not possible."""
        key = self.scope.target_key(step.key)
        source, old = map(object_in, self.views(), (step.key, key))
        if mark_of(source) != step.source and self.scope.point is not None:
            return refused("NoSuchKey", "the key has been erased from the past")
        if (mark_of(source), mark_of(old)) != (step.source, step.target):
            return refused("ChangedMeanwhile", "the key was written or deleted after the job had started")
        if source is None:
            failed = self._delete(self.target, key)
        elif self.scope.kind != "rename":
            failed = self._add(source, key)
        elif self.scope.bucket != self.scope.to_bucket:
            failed = self._unfit(source) or self._add(source, key) or self._delete(self.source, step.key)
        else:
            bucket = self.target
            done = rename_object(self.counters, bucket, RenameObject(bucket.name, step.key, key, owner=self.owner))
            failed = done if isinstance(done, Failed) else None
        if failed is None:
            counts.count(source, old)
            counts.plain += self.scope.leaves_plain(source, self.target)
        return failed

    def _unfit(self, source: Version) -> Failed | None:
        """Why an object cannot move to another bucket without a copy of its content."""
        counters, target = self.counters, self.target
        if against_default(target, source.encryption) is not None:
            return refused("NeedsCopy", f"the bucket {target.name!r} requires another encryption; copy the object")
        return check_shared(counters, target, parts_of(counters, target.space, source.body))

    def _add(self, source: Version, key: str) -> Failed | None:
        counters, place = self.counters, place_of(self.target, key)
        if isinstance(place, Failed):
            return place
        newest = newest_version(counters, place)
        failed = no_room(counters, place, newest, source.size) or unusable_key(counters, source.encryption)
        if failed is None:
            if self.scope.bucket != self.scope.to_bucket:
                source = replace(source, owner=self.owner, acl=None)
            add_shared(counters, self.source, source, place, newest)
        return failed

    def _delete(self, bucket: Bucket, key: str) -> Failed | None:
        done = delete_object(self.counters, bucket, DeleteObject(bucket.name, key, owner=self.owner))
        return done if isinstance(done, Failed) else None


def rename_prefix(counters: Counters, space: int, command: RenamePrefix) -> Result:
    """Take all steps of a rename, or none."""
    scope, before = command.scope, counters.revision(space)
    if (reason := invalid_scope(scope) if scope.kind == "rename" else "this is no rename") is not None:
        return refused("InvalidArgument", reason)
    with revocable(counters) as log:
        counts = _rename_all(counters, space, command)
        if isinstance(counts, Failed):
            log.undo()
            return counts
    for name in dict.fromkeys((scope.bucket, scope.to_bucket)):
        if (bucket := counters.bucket(name)) is not None and bucket.feed:
            record_transaction(counters, bucket, before)
    now_ms = counters.state.date_ms
    return JobDone(BucketJob(0, scope, (0, 0), command.starter, now_ms, now_ms, state="done", counts=counts))


def _rename_all(counters: Counters, space: int, command: RenamePrefix) -> Counts | Failed:
    scope, counts = command.scope, Counts()
    steps = Steps.of(counters, space, scope, command.owner)
    if isinstance(steps, Failed):
        return steps
    page = page_of(scope, *steps.views(), "")
    if page.until is not None or not command.steps or tuple(pair.step for pair in page.pairs) != command.steps:
        return Failed("unavailable", "SourceChanged", "the keys have just been changed; try again")
    source, target = counters.bucket(scope.bucket), counters.bucket(scope.to_bucket)
    assert source is not None, "the steps have found it"
    assert target is not None, "the steps have found it"
    for step in command.steps:
        failed = prefix_busy(source, step.key) or prefix_busy(target, scope.target_key(step.key))
        if (failed := failed or steps.take(step, counts)) is not None:
            return replace(failed, detail={"key": step.key})
    return counts
