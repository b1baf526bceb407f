"""Adds transactions, renames and bucket snapshots to the reference model.

A transaction runs on a copy of the model, which is discarded after a refusal. A snapshot is a copy of a bucket's
objects.
"""

from typing import NamedTuple

from msgspec.structs import replace

from chaos.sim.oracle.model import Model, refused
from metaraft.protocol.bucket_snapshots import Snapshot
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, RemoveSnapshot, TendSnapshots
from metaraft.protocol.commands.buckets import DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import CheckObject, RenameObject, Transact
from metaraft.protocol.model import Assembled, Parts, Usage, Version
from metaraft.protocol.results import Failed, ObjectDone, Result, SnapshotAdded, Transacted, Trimmed


class Taken(NamedTuple):
    """A bucket snapshot in the model, with its objects by key."""

    bucket: str
    snapshot: Snapshot
    objects: dict[str, Version]


class _Kept(NamedTuple):
    """A version that was overwritten or deleted, and is kept because a snapshot shows it."""

    bucket: str
    key: str
    version: Version


class SnapshotModel(Model):
    """The reference model of the metadata at one log index, extended with transactions, renames and bucket
    snapshots."""

    taken: tuple[Taken, ...] = ()
    _ended: tuple[_Kept, ...] = ()

    def apply(self, command: AnyCommand) -> Result:
        """Apply a command without checking for repetition, and return its result."""
        match command:
            case Transact():
                return self._transact(command)
            case CheckObject() | RenameObject() | AddSnapshot() | RemoveSnapshot() | TendSnapshots():
                return self._in_bucket(command) if command.bucket in self.buckets else refused("NoSuchBucket")
            case DeleteBucket(name) if self._snapshots(name):
                return refused("BucketNotEmpty")
            case _:
                return super().apply(command)

    def _in_bucket(self, command: CheckObject | RenameObject | AddSnapshot | RemoveSnapshot | TendSnapshots) -> Result:
        match command:
            case CheckObject():
                return self._check(command)
            case RenameObject():
                return self._rename(command)
            case AddSnapshot():
                return self._add_snapshot(command)
            case RemoveSnapshot():
                return self._remove_snapshot(command)
            case TendSnapshots():
                self._revise()
                self._free_preserved(command.bucket)
                return Trimmed(more=False)

    # ---- transactions

    def _transact(self, command: Transact) -> Result:
        trial = self.copy()
        results = []
        for number, operation in enumerate(command.operations):
            result = trial.apply(operation)
            if isinstance(result, Failed):
                return replace(result, detail={"operation": str(number), "request": command.request})
            assert isinstance(result, ObjectDone)
            results.append(result)
        vars(self).update(vars(trial))
        return Transacted(self.revision, self.date_ms, tuple(results), command.request)

    def _check(self, command: CheckObject) -> Result:
        if self._unmet(command.bucket, command.key, command.condition):
            return refused("PreconditionFailed")
        version = self.objects.get((command.bucket, command.key))
        if version is None:
            return ObjectDone(0, self.date_ms, "", existed=False)
        return ObjectDone(version.revision, version.created_ms, version.etag, existed=True, size=version.size)

    def _rename(self, command: RenameObject) -> Result:
        bucket = command.bucket
        source = self.objects.get((bucket, command.source_key))
        if source is None:
            return refused("NoSuchKey")
        if self._unmet(bucket, command.key, command.condition):
            return refused("PreconditionFailed")
        if command.key == command.source_key:
            return self._check(CheckObject(bucket, command.key))
        for name in super()._references_of(source) if isinstance(source.body, Parts) else ():
            self.chunks[name] = replace(self.chunks[name], count=self.chunks[name].count + 1)
        done = self._replace(bucket, command.key, replace(source, revision=self._revise(), created_ms=self.date_ms))
        self.delete_object(DeleteObject(bucket, command.source_key))
        return done

    # ---- snapshots

    def _snapshots(self, bucket: str) -> dict[str, Taken]:
        return {one.snapshot.label: one for one in self.taken if one.bucket == bucket}

    def _add_snapshot(self, command: AddSnapshot) -> Result:
        if command.label in self._snapshots(command.bucket):
            return refused("SnapshotExists")
        objects = {key: version for (bucket, key), version in self.objects.items() if bucket == command.bucket}
        usage = Usage(sum(version.size for version in objects.values()), len(objects))
        snapshot = Snapshot(command.label, self._revise(), self.date_ms, usage)
        self.taken += (Taken(command.bucket, snapshot, objects),)
        self._name_newest(command.bucket)
        return SnapshotAdded(snapshot)

    def _remove_snapshot(self, command: RemoveSnapshot) -> Result:
        removed = self._snapshots(command.bucket).get(command.label)
        if removed is None:
            return refused("NoSuchSnapshot")
        self.taken = tuple(one for one in self.taken if one is not removed)
        self._name_newest(command.bucket)
        return Done(self._revise())

    def _name_newest(self, bucket: str) -> None:
        newest = max((one.snapshot.revision for one in self._snapshots(bucket).values()), default=0)
        self.buckets[bucket] = replace(self.buckets[bucket], snapshot=newest)

    def _is_shown(self, kept: _Kept) -> bool:
        return any(one.bucket == kept.bucket and one.objects.get(kept.key) is kept.version for one in self.taken)

    def _end_version(self, bucket: str, key: str, version: Version, /) -> None:
        if self._is_shown(kept := _Kept(bucket, key, version)):
            self._ended += (kept,)
        else:
            super()._end_version(bucket, key, version)

    def _free_preserved(self, bucket: str) -> None:
        for kept in self._ended:
            if kept.bucket == bucket and not self._is_shown(kept):
                self._ended = tuple(one for one in self._ended if one is not kept)
                self.trash += self._references_of(kept.version)
                self._revise()

    def _references_of(self, version: Version) -> tuple[bytes, ...]:
        """Return the chunk references to drop for a version. The parts of a multipart upload are kept while another
        version uses them."""
        others = (*self.objects.values(), *(kept.version for kept in self._ended))
        if isinstance(version.body, Assembled) and any(other.body == version.body for other in others):
            return ()
        return super()._references_of(version)
