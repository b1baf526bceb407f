"""A reference model of the metadata in plain dictionaries, which computes the result of each command. `model_queries`
answers queries from it.

It covers what the workload uses: buckets without versioning; objects that are stored inline, in chunks or in the parts
of an upload; conditions by ETag; reference counts; and the garbage collection horizon. Refusals are compared only by
their code.
"""

from bisect import insort
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Self

import msgspec

from metaraft.protocol.clock import Clock, ClockReading
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.chunks import Ack, MarkGarbage, ReleaseChunkReferences, StoredChunk
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.objects import Condition, DeleteObject, DeleteObjects, PutObject
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.model import AssembledBody, Bucket, Chunk, Disk, PartHead, Parts, Replicated, Upload, Version
from metaraft.protocol.results import (
    BucketDone,
    DeletionDone,
    Failed,
    GarbageChunk,
    GarbageMarked,
    ObjectDone,
    ObjectsDeleted,
    PartDone,
    ReferencesReleased,
    Result,
    UploadDone,
)
from metaraft.rows.schema import scheme_bytes

SCHEME = Replicated(3)
"""The storage scheme of every bucket in the model."""

RESULT_KEPT_MS = MINUTE_MS = 60_000
"""The minimum time for which a command's result is kept for retries after the command's deadline (`not_after`).

All results of one log entry expire together, at the next full minute after the last of them is due.
"""

CHUNK_BYTES = 100
"""The size of every chunk in the model."""

ROWS_MAX = 12
"""The maximum number of rows that one listing reads. It is the `limits.scan_rows_max` of the simulated members."""


type PartWithChunks = tuple[PartHead, tuple[bytes, ...]]
"""The header of an uploaded part, and the ids of its chunks."""


class _OpenUpload(NamedTuple):
    """A multipart upload in progress, with its parts by number."""

    bucket: str
    upload: Upload
    parts: dict[int, PartWithChunks]


class _CompletedUpload(NamedTuple):
    """A completed multipart upload: its ETag, the result of the completion, and its parts in order."""

    etag: str
    done: ObjectDone
    parts: tuple[PartWithChunks, ...]


def refusal_with_code(code: str) -> Failed:
    """Return a refusal with this error code. Its message is empty, because messages are not compared."""
    return Failed("refused", code, "")


def _unavailable(code: str) -> Failed:
    return Failed("unavailable", code, "")


def results_equal(one: object, other: object) -> bool:
    """Return whether two command results or query answers are equal, ignoring the messages of refusals."""
    if isinstance(one, Failed) and isinstance(other, Failed):
        return (one.kind, one.code, one.detail) == (other.kind, other.code, other.detail)
    if isinstance(one, ObjectsDeleted) and isinstance(other, ObjectsDeleted):
        codes = [{number: failed.code for number, failed in each.refused.items()} for each in (one, other)]
        return (one.done, one.versioning, codes[0]) == (other.done, other.versioning, codes[1])
    return one == other


class Model:
    """The reference model of the metadata at one log index."""

    def __init__(self) -> None:
        self.time_ms = self.date_ms = 0
        self.clock: Clock | None = None
        self.revision = 0
        self.horizon = 0
        self.collected_ms = 0
        self.bucket_ids = 0
        self.buckets: dict[str, Bucket] = {}
        self.objects: dict[tuple[str, str], Version] = {}
        self.uploads: dict[bytes, _OpenUpload] = {}
        self.completed: dict[bytes, _CompletedUpload] = {}
        self.chunks: dict[bytes, Chunk] = {}
        self.disks: dict[bytes, Disk] = {}
        self.trash: tuple[bytes, ...] = ()
        self.results_by_key: dict[bytes, Result] = {}
        self._kept: list[tuple[int, int, list[bytes]]] = []
        self._entries = 0
        self._new: list[bytes] = []
        self._until_ms = 0
        self._results_ms = 0  # clock for expiring results: the slower of the state machine's time and measured time

    def copy(self) -> Self:
        """Return an independent copy of the model.

        Only the copy may execute more commands, because the two models share the stored results of commands.
        """
        other = object.__new__(type(self))
        other.__dict__.update(self.__dict__)
        other.buckets = dict(self.buckets)
        other.objects = dict(self.objects)
        other.uploads = dict(self.uploads)
        other.completed = dict(self.completed)
        other.chunks = dict(self.chunks)
        other.disks = dict(self.disks)
        return other

    # ---- commands

    def begin_log_entry(self, state_time_ms: int, reading: ClockReading | None = None) -> None:
        """Begin a log entry: advance the clocks, and expire old command results."""
        step_ms = max(0, state_time_ms - self.time_ms)
        self.time_ms += step_ms
        self._results_ms += min(step_ms, reading.elapsed_ms) if reading and self.clock else step_ms
        if reading is not None:
            first = Clock(reading.wall_ms, min(self.time_ms, reading.wall_ms))
            self.clock = clock = first if self.clock is None else self.clock.advanced_by(reading)
            # A wall clock that is far behind takes back the time for retention, but not the time for expiry.
            if (back_ms := -clock.unconfirmed_wall_offset_ms) > 0:
                self.clock = Clock(clock.wall_ms, clock.wall_ms, clock.paused_ms + back_ms, clock.set_ms - back_ms)
        self.date_ms = self.time_ms if self.clock is None else self.clock.expiry_clock.write_timestamp_ms(self.time_ms)
        while self._kept and self._kept[0][0] <= self._results_ms // MINUTE_MS:
            for key in self._kept.pop(0)[2]:
                del self.results_by_key[key]
        self._new, self._until_ms = [], 0

    def end_log_entry(self) -> None:
        """Finish a log entry, and schedule the expiry of the results of its commands."""
        if self._new:
            self._entries += 1
            expiry_ms = self._results_ms + self._until_ms - self.time_ms + RESULT_KEPT_MS
            insort(self._kept, (-(-expiry_ms // MINUTE_MS), self._entries, self._new))

    def execute(self, envelope: Envelope) -> Result:
        """Execute a command, and return its result. A repeated command returns its first result for as long as that
        result is kept."""
        known = self.results_by_key.get(envelope.key)
        if known is not None:
            return known
        if self.time_ms > envelope.not_after_ms:
            return refusal_with_code("TooLate")
        result = self.apply(envelope.command)
        if not (isinstance(result, Failed) and result.kind == "unavailable"):
            self.results_by_key[envelope.key] = result
            self._new.append(envelope.key)
            self._until_ms = max(self._until_ms, envelope.not_after_ms)
        return result

    def apply(self, command: AnyCommand) -> Result:
        """Apply a command without checking whether it is a retry of an earlier command, and return its result."""
        return _COMMANDS[type(command)](self, command)

    def _next_revision(self) -> int:
        self.revision += 1
        return self.revision

    def touch(self, _command: Touch) -> Result:
        return Done(self.revision)

    def register_disk(self, command: RegisterDisk) -> Result:
        """Register a disk. Registering a known disk again changes nothing."""
        if command.disk.disk_id in self.disks:
            return Done(self.revision)
        self.disks[command.disk.disk_id] = command.disk
        return Done(self._next_revision())

    def create_bucket(self, command: CreateBucket) -> Result:
        """Create a bucket with an id that no other bucket has had."""
        if command.name in self.buckets:
            return refusal_with_code("BucketAlreadyExists")
        self._next_revision()
        self.bucket_ids += 1
        bucket = Bucket(command.name, self.bucket_ids, 1, self.date_ms, command.owner, command.scheme)
        self.buckets[command.name] = bucket
        return BucketDone(bucket)

    def delete_bucket(self, command: DeleteBucket) -> Result:
        """Delete an empty bucket, with its uploads if the command allows it."""
        name = command.name
        if name not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        uploads = [(up.upload.key.encode(), upload_id) for upload_id, up in self.uploads.items() if up.bucket == name]
        if any(bucket == name for bucket, _ in self.objects) or (uploads and not command.with_uploads):
            return refusal_with_code("BucketNotEmpty")
        for _, upload_id in sorted(uploads):
            self._discard_upload(upload_id)
        self._release_unneeded_versions(name)
        del self.buckets[name]
        return Done(self._next_revision())

    def _release_unneeded_versions(self, bucket: str) -> None:
        """Release the old versions that no snapshot needs. This base model keeps no old versions, so it does
        nothing."""

    def put_object(self, command: PutObject) -> Result:
        bucket = self.buckets.get(command.bucket)
        if bucket is None or bucket.bucket_id != command.bucket_id:
            return refusal_with_code("NoSuchBucket")
        if self._is_condition_unmet(command.bucket, command.key, command.condition):
            return refusal_with_code("PreconditionFailed")
        if isinstance(command.body, Parts):
            names = [ref.chunk_id for part in command.body.parts for ref in part.chunks]
            if not self._add_references(names, command.chunks):
                return _unavailable("PutAgain")
        version = Version(
            revision=self._next_revision(),
            created_ms=self.date_ms,
            size=command.size,
            etag=command.etag,
            content_type=command.content_type,
            body=command.body,
            owner=command.owner,
        )
        return self._replace_object(command.bucket, command.key, version)

    def _replace_object(self, bucket: str, key: str, version: Version, unlisted: tuple[bytes, ...] = ()) -> ObjectDone:
        before = self.objects.get((bucket, key))
        self.objects[bucket, key] = version
        if before is not None:
            self._handle_superseded_version(bucket, key, before)
        self.trash += unlisted
        return ObjectDone(version.revision, version.created_ms, version.etag, before is not None, size=version.size)

    def _handle_superseded_version(self, _bucket: str, _key: str, version: Version, /) -> None:
        self.trash += self._chunk_references_of_version(version)

    def _chunk_references_of_version(self, version: Version) -> tuple[bytes, ...]:
        """Return the chunk references of a replaced or deleted version, in the order in which they are dropped."""
        match version.body:
            case Parts(parts):
                return tuple(ref.chunk_id for part in parts for ref in part.chunks)
            case AssembledBody(upload_id):
                return chunk_ids_of_parts(self.completed.pop(upload_id).parts)
            case _:
                return ()

    def _is_condition_unmet(self, bucket: str, key: str, condition: Condition) -> bool:
        version = self.objects.get((bucket, key))
        if condition.if_match is not None and (version is None or version.etag not in condition.if_match):
            return True
        return condition.if_none_match is not None and version is not None

    def _add_references(self, names: Iterable[bytes], stored: Iterable[StoredChunk]) -> bool:
        """Add a reference to each chunk in `names`. Return False and change nothing unless each chunk was stored on
        enough disks."""
        fresh: dict[bytes, tuple[int, list[bytes]]] = {}
        for chunk in stored:
            disks = self._acknowledging_disks(chunk.acks)
            if len(disks) < SCHEME.write_quorum:
                return False
            fresh[chunk.chunk_id] = chunk.size, disks
        for name in names:
            size, disks = fresh[name]
            before = self.chunks.get(name)
            kept = () if before is None or before.garbage else before.holders
            holders = kept + tuple(disk for disk in disks if disk not in kept)
            self.chunks[name] = Chunk(size, 1 if before is None else before.count + 1, None, holders)
        return True

    def _acknowledging_disks(self, acks: Iterable[Ack]) -> list[bytes]:
        if any(ack.seen < self.horizon for ack in acks):
            return []
        return [ack.disk_id for ack in acks if ack.disk_id in self.disks]

    def delete_object(self, command: DeleteObject) -> Result:
        """Delete an object. Deleting a missing object is not an error."""
        if command.bucket not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        if self._is_condition_unmet(command.bucket, command.key, command.condition):
            return refusal_with_code("PreconditionFailed")
        before = self.objects.pop((command.bucket, command.key), None)
        if before is None:
            return ObjectDone(self.revision, self.date_ms, "", existed=False)
        self._handle_superseded_version(command.bucket, command.key, before)
        return ObjectDone(self._next_revision(), self.date_ms, "", existed=True)

    def delete_objects(self, command: DeleteObjects) -> Result:
        """Delete several objects, one after another."""
        if command.bucket not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        deleted = ObjectsDeleted({}, {}, "off")
        for number, one in enumerate(command.deletions):
            match one and self.delete_object(DeleteObject(command.bucket, one.key, one.condition)):
                case ObjectDone(revision=revision, existed=existed):
                    deleted.done[number] = DeletionDone(revision, existed, null=True, delete_marker=False)
                case Failed() as failed:
                    deleted.refused[number] = failed
        return deleted

    def create_upload(self, command: CreateUpload) -> Result:
        if command.bucket not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        upload_id = self._next_revision().to_bytes(8, "big") + command.nonce
        upload = Upload(upload_id, command.key, self.date_ms, 0, command.owner, command.content_type)
        self.uploads[upload_id] = _OpenUpload(command.bucket, upload, {})
        return UploadDone(upload)

    def find_open_upload(self, bucket: str, key: str, upload_id: bytes) -> _OpenUpload | None:
        """Return the multipart upload in progress with this bucket, key and id, or None."""
        begun = self.uploads.get(upload_id)
        return begun if begun is not None and (begun.bucket, begun.upload.key) == (bucket, key) else None

    def put_part(self, command: PutPart) -> Result:
        """Add a part to an upload, replacing any part with the same number."""
        bucket = self.buckets.get(command.bucket)
        if bucket is None or bucket.bucket_id != command.bucket_id:
            return refusal_with_code("NoSuchBucket")
        begun = self.find_open_upload(command.bucket, command.key, command.upload_id)
        if begun is None:
            return refusal_with_code("NoSuchUpload")
        names = tuple(ref.chunk_id for ref in command.part.chunks)
        if not self._add_references(names, command.chunks):
            return _unavailable("PutAgain")
        self._next_revision()
        replaced = begun.parts.get(command.number)
        self.trash += () if replaced is None else replaced[1]
        part, number = command.part, command.number
        head = PartHead(number, self.date_ms, command.etag, part.size, part.md5, part.scheme, len(names))
        upload = msgspec.structs.replace(begun.upload, generation=begun.upload.generation + 1)
        self.uploads[command.upload_id] = _OpenUpload(begun.bucket, upload, {**begun.parts, number: (head, names)})
        return PartDone(number, self.date_ms, command.etag)

    def complete_upload(self, command: CompleteUpload) -> Result:
        """Complete a multipart upload. A repeated completion returns the result of the first."""
        if command.bucket not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        begun = self.find_open_upload(command.bucket, command.key, command.upload_id)
        if begun is None:
            completed = self.completed.get(command.upload_id)
            version = self.objects.get((command.bucket, command.key))
            if completed is None or version is None or version.revision != completed.done.revision:
                return refusal_with_code("NoSuchUpload")
            return completed.done if completed.etag == command.etag else refusal_with_code("NoSuchUpload")
        if command.generation != begun.upload.generation:
            return _unavailable("UploadChanged")
        if any(number not in begun.parts for number in command.parts):
            return refusal_with_code("InvalidPart")
        if self._is_condition_unmet(command.bucket, command.key, command.condition):
            return refusal_with_code("PreconditionFailed")
        sizes = tuple((number, begun.parts[number][0].size) for number in command.parts)
        version = Version(
            revision=self._next_revision(),
            created_ms=self.date_ms,
            size=sum(size for _, size in sizes),
            etag=command.etag,
            content_type=begun.upload.content_type,
            body=AssembledBody(command.upload_id, sizes),
            owner=begun.upload.owner,
        )
        del self.uploads[command.upload_id]
        unlisted = (begun.parts[number] for number in sorted(begun.parts) if number not in command.parts)
        done = self._replace_object(command.bucket, command.key, version, chunk_ids_of_parts(unlisted))
        parts = tuple(begun.parts[number] for number in command.parts)
        self.completed[command.upload_id] = _CompletedUpload(command.etag, done, parts)
        return done

    def abort_upload(self, command: AbortUpload) -> Result:
        if command.bucket not in self.buckets:
            return refusal_with_code("NoSuchBucket")
        if self.find_open_upload(command.bucket, command.key, command.upload_id) is None:
            return refusal_with_code("NoSuchUpload")
        return Done(self._discard_upload(command.upload_id))

    def _discard_upload(self, upload_id: bytes) -> int:
        begun = self.uploads.pop(upload_id)
        self.trash += chunk_ids_of_parts(begun.parts[number] for number in sorted(begun.parts))
        return self._next_revision()

    def release_chunk_references(self, command: ReleaseChunkReferences) -> Result:
        """Drop the chunk references of deleted and overwritten objects, which are queued in the trash, oldest first."""
        self.collected_ms = self.clock.latest_ms if self.clock else 0
        if not self.trash:
            return ReferencesReleased(0, more=False)
        revision = self._next_revision()
        down, self.trash = self.trash[: command.limit], self.trash[command.limit :]
        for name in down:
            before = self.chunks[name]
            zero_since = revision if before.count == 1 else None
            self.chunks[name] = msgspec.structs.replace(before, count=before.count - 1, zero_since=zero_since)
        return ReferencesReleased(len(down), more=bool(self.trash))

    def mark_garbage(self, command: MarkGarbage) -> Result:
        """Mark chunks as garbage if they have had no reference since before the command's cutoff revision (its
        horizon)."""
        if command.horizon > self.revision:
            return refusal_with_code("HorizonTooNew")
        zero = [(chunk.zero_since, name) for name, chunk in self.chunks.items() if chunk.zero_since is not None]
        due = sorted(each for each in zero if each[0] < command.horizon)
        found = due[: command.limit]
        self.horizon = max(self.horizon, command.horizon)
        self._next_revision()
        garbage = []
        for _, name in found:
            chunk = self.chunks[name]
            self.chunks[name] = msgspec.structs.replace(chunk, garbage=True)
            garbage.append(GarbageChunk(SCHEME, name, chunk.holders))
        cursor = None
        if len(due) > command.limit:
            zero_since, name = found[-1]
            cursor = zero_since.to_bytes(8, "big") + scheme_bytes(SCHEME) + name
        return GarbageMarked(self.horizon, tuple(garbage), cursor)


def chunk_ids_of_parts(parts: Iterable[PartWithChunks]) -> tuple[bytes, ...]:
    """Return the chunk ids of the parts, in order."""
    return tuple(name for _, names in parts for name in names)


_COMMANDS: dict[type[Any], Callable[[Model, Any], Result]] = {
    Touch: Model.touch,
    RegisterDisk: Model.register_disk,
    CreateBucket: Model.create_bucket,
    DeleteBucket: Model.delete_bucket,
    PutObject: Model.put_object,
    DeleteObject: Model.delete_object,
    DeleteObjects: Model.delete_objects,
    CreateUpload: Model.create_upload,
    PutPart: Model.put_part,
    CompleteUpload: Model.complete_upload,
    AbortUpload: Model.abort_upload,
    ReleaseChunkReferences: Model.release_chunk_references,
    MarkGarbage: Model.mark_garbage,
}
