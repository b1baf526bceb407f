"""Adds transactions, renames and bucket snapshots to the reference model.

A transaction runs on a copy of the model, and the copy is discarded if the transaction is refused. A snapshot is a copy
of a bucket's objects.
"""

from typing import NamedTuple

from msgspec.structs import replace

from chaos.sim.oracle.model import Model, refusal_with_code
from metaraft.protocol.bucket_snapshots import Snapshot
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, MaintainSnapshots, RemoveSnapshot
from metaraft.protocol.commands.buckets import DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import CheckObject, RenameObject, Transact
from metaraft.protocol.model import AssembledBody, Parts, Usage, Version
from metaraft.protocol.results import Failed, ObjectDone, Result, SnapshotAdded, TransactionDone, TrimDone


class ModelSnapshot(NamedTuple):
    """A bucket snapshot in the model, with its objects by key."""

    bucket: str
    snapshot: Snapshot
    objects: dict[str, Version]


class _PreservedVersion(NamedTuple):
    """A version that was overwritten or deleted, and is kept because a snapshot shows it."""

    bucket: str
    key: str
    version: Version


class SnapshotModel(Model):
    """The reference model of the metadata at one log index, extended with transactions, renames and bucket
    snapshots."""

    snapshots: tuple[ModelSnapshot, ...] = ()
    _preserved_versions: tuple[_PreservedVersion, ...] = ()

    def apply(self, command: AnyCommand) -> Result:
        """Apply a command without checking whether it is a retry of an earlier command, and return its result."""
        match command:
            case Transact():
                return self._transact(command)
            case CheckObject() | RenameObject() | AddSnapshot() | RemoveSnapshot() | MaintainSnapshots():
                return (
                    self._apply_bucket_command(command)
                    if command.bucket in self.buckets
                    else refusal_with_code("NoSuchBucket")
                )
            case DeleteBucket(name) if self._snapshots_by_label(name):
                return refusal_with_code("BucketNotEmpty")
            case _:
                return super().apply(command)

    def _apply_bucket_command(
        self, command: CheckObject | RenameObject | AddSnapshot | RemoveSnapshot | MaintainSnapshots
    ) -> Result:
        match command:
            case CheckObject():
                return self._check_object(command)
            case RenameObject():
                return self._rename(command)
            case AddSnapshot():
                return self._add_snapshot(command)
            case RemoveSnapshot():
                return self._remove_snapshot(command)
            case MaintainSnapshots():
                self._next_revision()
                self._release_unneeded_versions(command.bucket)
                return TrimDone(more=False)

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
        return TransactionDone(self.revision, self.date_ms, tuple(results), command.request)

    def _check_object(self, command: CheckObject) -> Result:
        if self._is_condition_unmet(command.bucket, command.key, command.condition):
            return refusal_with_code("PreconditionFailed")
        version = self.objects.get((command.bucket, command.key))
        if version is None:
            return ObjectDone(0, self.date_ms, "", existed=False)
        return ObjectDone(version.revision, version.created_ms, version.etag, existed=True, size=version.size)

    def _rename(self, command: RenameObject) -> Result:
        bucket = command.bucket
        source = self.objects.get((bucket, command.source_key))
        if source is None:
            return refusal_with_code("NoSuchKey")
        if self._is_condition_unmet(bucket, command.key, command.condition):
            return refusal_with_code("PreconditionFailed")
        if command.key == command.source_key:
            return self._check_object(CheckObject(bucket, command.key))
        for name in super()._chunk_references_of_version(source) if isinstance(source.body, Parts) else ():
            self.chunks[name] = replace(self.chunks[name], count=self.chunks[name].count + 1)
        done = self._replace_object(
            bucket, command.key, replace(source, revision=self._next_revision(), created_ms=self.date_ms)
        )
        self.delete_object(DeleteObject(bucket, command.source_key))
        return done

    # ---- snapshots

    def _snapshots_by_label(self, bucket: str) -> dict[str, ModelSnapshot]:
        return {one.snapshot.label: one for one in self.snapshots if one.bucket == bucket}

    def _add_snapshot(self, command: AddSnapshot) -> Result:
        if command.label in self._snapshots_by_label(command.bucket):
            return refusal_with_code("SnapshotExists")
        objects = {key: version for (bucket, key), version in self.objects.items() if bucket == command.bucket}
        usage = Usage(sum(version.size for version in objects.values()), len(objects))
        snapshot = Snapshot(command.label, self._next_revision(), self.date_ms, usage)
        self.snapshots += (ModelSnapshot(command.bucket, snapshot, objects),)
        self._update_newest_snapshot(command.bucket)
        return SnapshotAdded(snapshot)

    def _remove_snapshot(self, command: RemoveSnapshot) -> Result:
        removed = self._snapshots_by_label(command.bucket).get(command.label)
        if removed is None:
            return refusal_with_code("NoSuchSnapshot")
        self.snapshots = tuple(one for one in self.snapshots if one is not removed)
        self._update_newest_snapshot(command.bucket)
        return Done(self._next_revision())

    def _update_newest_snapshot(self, bucket: str) -> None:
        newest = max((one.snapshot.revision for one in self._snapshots_by_label(bucket).values()), default=0)
        self.buckets[bucket] = replace(self.buckets[bucket], snapshot=newest)

    def _is_version_in_any_snapshot(self, kept: _PreservedVersion) -> bool:
        return any(one.bucket == kept.bucket and one.objects.get(kept.key) is kept.version for one in self.snapshots)

    def _handle_superseded_version(self, bucket: str, key: str, version: Version, /) -> None:
        if self._is_version_in_any_snapshot(kept := _PreservedVersion(bucket, key, version)):
            self._preserved_versions += (kept,)
        else:
            super()._handle_superseded_version(bucket, key, version)

    def _release_unneeded_versions(self, bucket: str) -> None:
        for kept in self._preserved_versions:
            if kept.bucket == bucket and not self._is_version_in_any_snapshot(kept):
                self._preserved_versions = tuple(one for one in self._preserved_versions if one is not kept)
                self.trash += self._chunk_references_of_version(kept.version)
                self._next_revision()

    def _chunk_references_of_version(self, version: Version) -> tuple[bytes, ...]:
        """Return the chunk references to drop for a version. The parts of a multipart upload are kept while another
        version uses them."""
        others = (*self.objects.values(), *(kept.version for kept in self._preserved_versions))
        if isinstance(version.body, AssembledBody) and any(other.body == version.body for other in others):
            return ()
        return super()._chunk_references_of_version(version)
