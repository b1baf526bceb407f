"""Applies transactions, and the commands that check a condition on an object or rename an object. Does no I/O.

Each operation is applied by the handler of the single command, so all rules of that command hold. If an operation
fails, the earlier operations are undone. Checking all operations before the first write would not work, because each
operation must see the effects of the operations before it: two of them may share a chunk or a key, or compete for the
last free space under a quota.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from cluster.limits import CHUNK_BYTES
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, PutObject
from metaraft.protocol.commands.transactions import (
    OPERATIONS_MAX,
    TRANSACTION_PIECES_MAX,
    CheckObject,
    Operation,
    RenameObject,
    Transact,
)
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.conditions import check_condition
from metaraft.protocol.model import AssembledBody, Bucket, Parts, Version
from metaraft.protocol.results import Failed, ObjectDone, Result, TransactionDone, refused
from metaraft.protocol.rewrites import target_storage_format
from metaraft.rows.lookups import has_pending_conversion
from metaraft.rows.quotas import removal_frees_quota
from metaraft.rows.schema import Rows
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import check_feed_not_full, mark_changes_as_transaction
from metaraft.state.key_uses import check_named_key_usable
from metaraft.state.locks import lock_for_new_version
from metaraft.state.objects import check_copy_source_unchanged, delete_object
from metaraft.state.parts import find_upload
from metaraft.state.references import (
    SHARED_REFERENCES_CHECKED_MAX,
    plan_copied_chunk_references,
    write_chunk_references,
)
from metaraft.state.trash import add_reference_to_upload_parts
from metaraft.state.versions import (
    ObjectLocation,
    VersionRow,
    add_version,
    check_can_add_version,
    check_key_not_reserved_by_job,
    creates_null_version,
    find_copy_source,
    find_readable_version,
    invalid_owner,
    locate_object,
    make_object_result,
    newest_version,
    properties_for_preconditions,
)

type CommandHandler = Callable[[Counters, int, Any], Result]


def apply_transaction(apply: CommandHandler, counters: Counters, space: int, command: Transact) -> Result:
    """Apply all operations of a transaction, or none of them. `apply` is the function that applies one command."""
    if not command.operations:
        return Failed("unavailable", "NotApplied", "no transaction is known under this idempotency key")
    if len(command.operations) > OPERATIONS_MAX:
        return refused("TransactionTooLarge", f"a transaction has at most {OPERATIONS_MAX} operations")
    envelope, before = counters.envelope, counters.revision(space)
    results: list[ObjectDone] = []
    pieces = 0
    with with_undo_log(counters) as log:
        for number, operation in enumerate(command.operations):
            origin = envelope.origin and replace(envelope.origin, copy=number in command.copies)
            counters.envelope = replace(envelope, command=operation, origin=origin)
            result = apply(counters, space, command.copies[number]) if number in command.copies else None
            if not isinstance(result, Failed):
                result = _check_upload_in_progress(counters, space, operation) or apply(counters, space, operation)
            if (
                isinstance(result, ObjectDone)
                and (pieces := pieces + _estimate_chunks_and_parts(operation, result)) > TRANSACTION_PIECES_MAX
            ):
                message = (
                    f"the objects that a transaction writes have at most {TRANSACTION_PIECES_MAX} chunks and parts "
                    "together"
                )
                result = refused("TransactionTooLarge", message)
            if isinstance(result, Failed):
                log.undo()
                # NotDurable must be a retryable error here, not a final refusal. A refusal is stored under the
                # idempotency key, so it would also be returned when the caller retries with newly stored bytes instead
                # of shared chunks.
                kind = "unavailable" if result.code == "NotDurable" else result.kind
                return replace(result, kind=kind, detail={"operation": str(number), "request": command.request})
            assert isinstance(result, ObjectDone), "each operation is about one object"
            results.append(result)
    for name in dict.fromkeys(operation.bucket for operation in command.operations):
        if (bucket := counters.bucket(name)) is not None and bucket.feed:
            mark_changes_as_transaction(counters, bucket, before)
    return TransactionDone(counters.revision(space), counters.state.date_ms, tuple(results), command.request)


def _check_upload_in_progress(counters: Counters, space: int, operation: Operation) -> Failed | None:
    """Return the error NoSuchUpload if the operation completes an upload that is already completed or aborted, or None.

    Without this check, CompleteUpload would repeat its first result, and the other operations would be applied a second
    time.
    """
    if not isinstance(operation, CompleteUpload):
        return None
    bucket = counters.bucket_in_space(space, operation.bucket)
    found = bucket if isinstance(bucket, Failed) else find_upload(counters, bucket, operation.key, operation.upload_id)
    return found if isinstance(found, Failed) else None


def _estimate_chunks_and_parts(operation: Operation, done: ObjectDone) -> int:
    """Estimate how many chunks or parts an operation of a transaction has touched."""
    match operation:
        case CompleteUpload(parts=parts):
            return len(parts)
        case PutObject() | CopyObject() | RenameObject():
            return min(done.size // CHUNK_BYTES, SHARED_REFERENCES_CHECKED_MAX)
        case _:
            return 0


_MISSING_OBJECT_CODES = ("NoSuchKey", "NoSuchVersion", "VersionIsDeleteMarker")
_SOURCE_CHANGED_ERROR = Failed("unavailable", "SourceChanged", "the source has been changed since it was read")


def check_object_condition(counters: Counters, space: int, command: CheckObject) -> Result:
    """Check that an object meets a condition, without changing the object."""
    source = find_copy_source(counters, space, command.bucket, command.key, command.which)
    if isinstance(source, Failed):
        if source.code not in _MISSING_OBJECT_CODES:
            return source
        if (command.revision, command.tags) != (None, None):
            return _SOURCE_CHANGED_ERROR
        versioning = "off" if (named := counters.bucket(command.bucket)) is None else named.versioning
        missing = ObjectDone(0, counters.state.date_ms, "", existed=False, versioning=versioning)
        return check_condition(command.condition, None, command.key) or missing
    bucket, found = source
    if command.revision not in (None, found.version.revision) or command.tags not in (None, found.version.tags):
        return _SOURCE_CHANGED_ERROR
    failed = check_condition(command.condition, properties_for_preconditions(found), command.key)
    return failed or make_object_result(found.version, bucket.versioning, existed=True)


def rename_object(counters: Counters, bucket: Bucket, command: RenameObject) -> ObjectDone | Failed:
    """Rename an object: add a version that shares the content of the source, and delete the source.

    The change feed therefore records a `copy`, followed by a `delete` or a `marker`. Renaming an object to its own key
    changes nothing.
    """
    failed = (
        invalid_owner(command.owner)
        or check_key_not_reserved_by_job(bucket, command.source_key)
        or check_key_not_reserved_by_job(bucket, command.key)
    )
    location = failed or locate_object(bucket, command.key)
    if isinstance(location, Failed):
        return location
    found = find_readable_version(counters, bucket, command.source_key, None)
    if isinstance(found, Failed):
        return found
    source, newest = found.version, newest_version(counters, location)
    failed = check_condition(command.source_condition, properties_for_preconditions(found), command.source_key)
    if failed is None and command.source_revision is not None:
        failed = check_copy_source_unchanged(source, command.source_revision)
    failed = failed or check_condition(command.condition, properties_for_preconditions(newest), command.key)
    if failed is not None or command.source_key == command.key:
        return failed or make_object_result(source, bucket.versioning, existed=True)
    # A rename needs free quota only if the source version is kept, in the bucket or in a snapshot.
    source_stays = not (
        creates_null_version(bucket) and source.null and removal_frees_quota(counters.rows, bucket, source.revision)
    )
    failed = (
        check_can_add_version(counters, location, newest, source.size)
        if source_stays
        else check_feed_not_full(counters, bucket)
    )
    if failed := failed or check_named_key_usable(counters, source.encryption):
        return failed
    done = add_version_by_reference(counters, bucket, source, location, newest)
    deleted = delete_object(counters, bucket, DeleteObject(bucket.name, command.source_key, owner=command.owner))
    assert isinstance(deleted, ObjectDone), "a bucket with object lock only adds a delete marker"
    return done


def add_version_by_reference(
    counters: Counters, origin: Bucket, source: Version, location: ObjectLocation, newest: VersionRow | None
) -> ObjectDone:
    """Add a version that shares the content and the attributes of `source`, except for its date and its lock.

    `origin` is the bucket of `source`.
    """
    bucket = location.bucket
    # Every field is listed explicitly, so that the version never inherits a field that is added to `Version` later.
    version = Version(
        revision=counters.next_revision(bucket.space),
        created_ms=counters.state.date_ms,
        size=source.size,
        etag=source.etag,
        has_given_etag=source.has_given_etag,
        content_type=source.content_type,
        body=source.body,
        headers=source.headers,
        user_metadata=source.user_metadata,
        checksums=source.checksums,
        owner=source.owner,
        null=creates_null_version(bucket),
        tags=source.tags,
        acl=source.acl,
        lock=lock_for_new_version(counters.state, bucket, None),
        encryption=source.encryption,
        storage_class=source.storage_class,
        restored_until_ms=source.restored_until_ms,
        must_encrypt=source.must_encrypt and source.encryption is None,
    )
    if isinstance(source.body, Parts):
        write_chunk_references(
            counters, bucket.space, plan_copied_chunk_references(counters, bucket.space, source.body.parts)
        )
    elif isinstance(source.body, AssembledBody):
        add_reference_to_upload_parts(counters, bucket.space, source.body.upload_id, origin, bucket)
    is_alike = target_storage_format(origin, source).scheme == target_storage_format(bucket, version).scheme
    converted = is_alike and not source.ended and not has_pending_conversion(counters.rows, origin)
    return add_version(counters, location, newest, version, converted=converted)


class UndoLog:
    """A wrapper around `Rows` that saves the previous value of each changed row, so that the changes can be undone."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._previous_values: dict[bytes, bytes | None] = {}
        self.is_undone = False

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return self._rows.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._rows.scan(start, stop)

    def put(self, key: bytes, value: bytes) -> None:
        self._save_previous_row_value(key)
        self._rows.put(key, value)

    def insert(self, key: bytes, value: bytes) -> None:
        self._previous_values.setdefault(key, None)
        self._rows.insert(key, value)

    def delete(self, key: bytes) -> None:
        self._save_previous_row_value(key)
        self._rows.delete(key)

    def undo(self) -> None:
        """Restore the previous value of each changed row."""
        for key, value in self._previous_values.items():
            if value is not None:
                self._rows.put(key, value)
            elif self._rows.get(key) is not None:
                self._rows.delete(key)
        self.is_undone = True

    def _save_previous_row_value(self, key: bytes) -> None:
        if key not in self._previous_values:
            self._previous_values[key] = self._rows.get(key)


@contextmanager
def with_undo_log(counters: Counters) -> Iterator[UndoLog]:
    """Record the writes inside the `with` block in an undo log.

    If the block calls `undo` as its last step, the rows and the counters are restored to their state before the block.
    """
    counters.flush()  # writes the cached counters, so that they can be reloaded from the rows after an undo
    rows = counters.rows
    counters.rows = log = UndoLog(rows)
    try:
        yield log
    finally:
        counters.rows = rows
    if log.is_undone:
        counters.load()
