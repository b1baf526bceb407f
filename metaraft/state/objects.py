"""Applies the commands that put, copy and delete objects, and that set their tags, ACL or lock. Does no I/O.

`metaraft.state.versions` decides which version a new version replaces.

Rules:

* A command checks everything before it writes the first row.
* A version gets its revision and its creation time here, unless it keeps the time of an original in another store.
* A replaced or deleted version leaves its bucket and the usage counters immediately. Its references go to a trash row,
  unless a snapshot or the history preserves the version.
* A put or a delete makes no function call for a feature that it does not use, because all writes of a cluster share one
  CPU core.
"""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import (
    DELETIONS_MAX,
    CopyObject,
    DeleteObject,
    DeleteObjects,
    ObjectAccess,
    PutObject,
    SetAcl,
    SetTags,
)
from metaraft.protocol.conditions import NO_CONDITION, check_condition
from metaraft.protocol.envelope import ObjectName, authorization_attributes
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import AssembledBody, Body, Bucket, DeleteMarker, Inline, Part, Parts, Version
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.results import DeletionDone, Failed, ObjectDone, ObjectsDeleted, Result, refused
from metaraft.protocol.rewrites import target_storage_format
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import find_part, has_pending_conversion
from metaraft.rows.schema import object_key_of
from metaraft.state.bucket_snapshots.preserving import preserve_tags_acl_and_lock
from metaraft.state.classes import resolve_storage_class
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import check_feed_not_full, record_version_changed
from metaraft.state.key_uses import update_key_use_counts
from metaraft.state.locks import check_retention_not_weakened, invalid_lock, lock_for_new_version, retention_to_store
from metaraft.state.originals import resolve_imported_version_identity
from metaraft.state.references import (
    check_shared_chunks_durable,
    plan_copied_chunk_references,
    plan_new_chunk_references,
    write_chunk_references,
)
from metaraft.state.replication_backlog import (
    check_replica_not_superseded,
    replicate_version_change,
    replication_state_for_origin,
)
from metaraft.state.trash import add_reference_to_upload_parts
from metaraft.state.versions import (
    ObjectLocation,
    VersionRow,
    add_version,
    check_can_add_version,
    check_encryption_allowed,
    check_key_not_reserved_by_job,
    creates_null_version,
    find_copy_source,
    find_readable_version,
    find_specified_version,
    invalid_acl,
    invalid_owner,
    locate_object,
    make_object_result,
    newest_version,
    properties_for_preconditions,
    remove_version,
    resolve_write_location,
)


def put_object(counters: Counters, space: int, command: PutObject) -> Result:
    """Add a new current version of an object, whose data is inline or in newly uploaded chunks."""
    location = resolve_write_location(counters, space, command, command.bucket_id)
    if type(location) is Failed:
        return location
    storage_class = resolve_storage_class(counters, command.storage_class) if command.storage_class else None
    if type(storage_class) is Failed:
        return storage_class
    reason = _invalid_body_reason(command)
    if reason is not None:
        return refused("BadBody", reason)
    newest = newest_version(counters, location)
    if (original := command.original) is not None:
        admitted = resolve_imported_version_identity(
            counters, location, newest, original, command.origin, (command.size, command.etag)
        )
        if not isinstance(admitted, OriginalAttributes):
            return admitted
        original = admitted
    bucket, origin = location.bucket, command.origin
    failed = (
        (origin and check_replica_not_superseded(origin, newest and newest.version))
        or (
            command.condition != NO_CONDITION
            and check_condition(command.condition, properties_for_preconditions(newest), command.key)
        )
        or check_can_add_version(counters, location, newest, command.size, original)
        or (bucket.encryption and check_encryption_allowed(bucket, command.encryption))
    )
    if failed:
        return failed
    if type(command.body) is Parts:
        changes = plan_new_chunk_references(counters, space, bucket.scheme, command.body.parts, command.chunks)
        if type(changes) is Failed:
            return changes
        write_chunk_references(counters, space, changes)
    version = Version(  # positional arguments for speed: each keyword would need a search of the field names
        counters.next_revision(space),
        counters.state.date_ms,
        command.size,
        command.etag,
        command.content_type,
        command.body,
        command.headers,
        command.user_metadata,
        command.checksums,
        command.owner,
        creates_null_version(bucket),
        command.tags,
        command.acl,
        lock_for_new_version(counters.state, bucket, command.lock) if bucket.lock else None,
        command.encryption,
        replication_state_for_origin(origin) if origin else None,
        storage_class,
    )
    return add_version(counters, location, newest, version, original=original)


def _invalid_body_reason(command: PutObject) -> str | None:
    body, size = command.body, command.size
    pieces: tuple[Inline | Part, ...]
    if type(body) is Inline:
        pieces = (body,)
        if len(body.data) != size:
            return f"the body has {len(body.data)} bytes, not {size}"
    elif type(body) is Parts:
        pieces, total = body.parts, 0
        for part in body.parts:
            if (reason := invalid_part_reason(part)) is not None:
                return reason
            total += part.size
        if total != size:
            return f"the parts have {total} bytes, not {size}"
    elif type(body) is DeleteMarker:
        return "a delete marker is made by deleting"
    else:
        return "an assembled body is made by completing an upload"
    for piece in pieces:
        if (not piece.seal) is not (command.encryption is None):
            return "all parts of an encrypted object have a seal, and those of a plain object have none"
    return None


def invalid_part_reason(part: Part) -> str | None:
    """Return the reason why the chunk references of a part are inconsistent, or None if they are valid."""
    total = 0
    for ref in part.chunks:
        if isinstance(stored := ref.stored, int):
            content_bytes = stored
        elif (reason := stored.invalid() if part.compressed else "only a compressed part has frames") is not None:
            return reason
        else:
            content_bytes = stored.content_bytes
        if ref.offset < 0 or ref.length < 1 or ref.offset + ref.length > content_bytes:
            return f"bytes {ref.offset} to {ref.offset + ref.length} are not in a chunk of {content_bytes} bytes"
        total += ref.length
    return None if total == part.size else f"a part's chunks have {total} bytes, not {part.size}"


def copy_object(counters: Counters, space: int, command: CopyObject) -> Result:
    """Copy an object by adding a version that shares the chunks of the source version.

    The source is resolved when the command is applied.
    """
    location = resolve_write_location(counters, space, command)
    if type(location) is Failed:
        return location
    storage_class = resolve_storage_class(counters, command.storage_class)
    if type(storage_class) is Failed:
        return storage_class
    origin = find_copy_source(counters, space, command.source_bucket, command.source_key, command.source_which)
    if type(origin) is Failed:
        return origin
    source_bucket, found = origin
    source = found.version
    failed = check_condition(command.source_condition, properties_for_preconditions(found), command.source_key)
    if failed is None and command.source_revision is not None:
        failed = check_copy_source_unchanged(source, command.source_revision)
    if failed is None and (source.encryption is None) != (command.encryption is None):
        failed = Failed("unavailable", "SourceChanged", "the source has been encrypted since it was read")
    if failed is not None:
        return failed
    newest = newest_version(counters, location)
    failed = check_condition(
        command.condition, properties_for_preconditions(newest), command.key
    ) or check_can_add_version(counters, location, newest, source.size)
    failed = failed or check_encryption_allowed(location.bucket, command.encryption)
    failed = failed or check_shared_chunks_durable(
        counters, location.bucket, iter_body_parts(counters, space, source.body)
    )
    if failed is not None:
        return failed
    changes = plan_copied_chunk_references(counters, space, source.body.parts) if isinstance(source.body, Parts) else []
    replaced = command.replace or (source.content_type, source.headers, source.user_metadata)
    # Every field is listed explicitly, so that a copy never inherits a field that is added to `Version` later.
    version = Version(
        revision=counters.next_revision(space),
        created_ms=counters.state.date_ms,
        size=source.size,
        etag=source.etag,
        has_given_etag=source.has_given_etag,
        content_type=replaced[0],
        body=source.body,
        headers=replaced[1],
        user_metadata=replaced[2],
        # The requested checksums come first, because responses show only the first checksum.
        checksums=command.checksums | source.checksums | command.checksums,
        owner=command.owner,
        null=creates_null_version(location.bucket),
        tags=source.tags if command.replace_tags is None else command.replace_tags,
        acl=command.acl,
        lock=lock_for_new_version(counters.state, location.bucket, command.lock),
        encryption=command.encryption,
        storage_class=storage_class,
    )
    write_chunk_references(counters, space, changes)
    if isinstance(source.body, AssembledBody):
        add_reference_to_upload_parts(counters, space, source.body.upload_id, source_bucket, location.bucket)
    is_alike = (
        target_storage_format(source_bucket, source).scheme == target_storage_format(location.bucket, version).scheme
    )
    converted = is_alike and not source.ended and not has_pending_conversion(counters.rows, source_bucket)
    return add_version(counters, location, newest, version, converted=converted)


def iter_body_parts(counters: Counters, space: int, body: Body) -> Iterator[Part]:
    """Yield the parts of an object's body in order, with their chunk references."""
    if isinstance(body, Parts):
        yield from body.parts
    elif isinstance(body, AssembledBody):
        for number, _ in body.parts:
            part = find_part(counters.rows, space, body.upload_id, number)
            assert part is not None, "a completed object has its parts"
            yield part


def check_copy_source_unchanged(source: Version, revision: int) -> Failed | None:
    """Return the error SourceChanged if the source of a copy is not the version that the client has read, or None."""
    if source.revision == revision:
        return None
    message = f"the source is the version of revision {source.revision} by now, not of {revision}"
    return Failed("unavailable", "SourceChanged", message)


def delete_object(
    counters: Counters, bucket: Bucket, command: DeleteObject, *, send: bool = True
) -> ObjectDone | Failed:
    """Delete a version of an object, or add a delete marker if no version is specified and versioning is not off.

    If `send` is false, the delete marker is not replicated.
    """
    failed = invalid_owner(command.owner)
    if bucket.feed or bucket.busy:
        failed = failed or check_feed_not_full(counters, bucket) or check_key_not_reserved_by_job(bucket, command.key)
    if failed is not None:
        return failed
    which = command.which
    location = locate_object(bucket, command.key)
    newest = found = original = None
    if isinstance(location, ObjectLocation):
        newest = newest_version(counters, location)
        found = newest if which is None else find_specified_version(counters, location, which, newest)
        if which is None and command.original is not None:
            admitted = resolve_imported_version_identity(
                counters, location, newest, command.original, command.origin, None
            )
            if not isinstance(admitted, OriginalAttributes):
                return admitted
            original = admitted
    failed = check_replica_not_superseded(command.origin, newest and newest.version) if command.origin else None
    if command.condition != NO_CONDITION:
        failed = failed or check_condition(command.condition, properties_for_preconditions(found), command.key)
    if failed is not None:
        return failed
    now = counters.state.date_ms
    if isinstance(location, ObjectLocation) and which is None and bucket.versioning != "off":
        return _add_delete_marker(counters, location, newest, command, original, send=send)
    if newest is None or found is None or type(location) is Failed:
        null = which is None or which.revision is None
        return ObjectDone(
            counters.revision(bucket.space), now, "", existed=False, null=null, versioning=bucket.versioning
        )
    revision = remove_version(counters, location, newest, found, bypass=command.bypass)
    if type(revision) is Failed:
        return revision
    return ObjectDone(
        revision,
        now,
        "",
        existed=True,
        null=found.version.null,
        delete_marker=found.is_marker,
        versioning=bucket.versioning,
    )


def delete_objects(counters: Counters, bucket: Bucket, command: DeleteObjects) -> Result:
    """Apply each deletion with `delete_object`, so that all rules of a single delete hold for it."""
    if len(command.deletions) > DELETIONS_MAX:
        return refused("BadCommand", f"one command has at most {DELETIONS_MAX} deletions, not {len(command.deletions)}")
    if (failed := check_feed_not_full(counters, bucket)) is not None:
        return failed
    deleted = ObjectsDeleted({}, {}, bucket.versioning)
    left_out: set[str] = set()
    for number, one in enumerate(command.deletions):
        if one is None or one.key in left_out:
            continue
        if (
            one.checks_access
            and read_object_access(counters, ObjectName(bucket.name, one.key, one.which)) != one.access
        ):
            left_out.add(one.key)
            continue
        result = delete_object(
            counters, bucket, DeleteObject(bucket.name, one.key, one.condition, one.which, command.owner, one.bypass)
        )
        if type(result) is Failed:
            deleted.refused[number] = result
        else:
            deleted.done[number] = DeletionDone(
                result.revision, result.existed, result.null, result.delete_marker, result.stored_id
            )
    return deleted


def _add_delete_marker(
    counters: Counters,
    location: ObjectLocation,
    newest: VersionRow | None,
    command: DeleteObject,
    original: OriginalAttributes | None,
    *,
    send: bool,
) -> ObjectDone:
    marker = Version(
        revision=counters.next_revision(location.bucket.space),
        created_ms=counters.state.date_ms,
        size=0,
        etag="",
        content_type="",
        body=DeleteMarker(),
        owner=command.owner,
        null=creates_null_version(location.bucket),
        replicas=replication_state_for_origin(command.origin),
    )
    return add_version(counters, location, newest, marker, send=send, original=original)


def set_tags(counters: Counters, bucket: Bucket, command: SetTags) -> Result:
    """Replace the tags of an object version. The version keeps its metadata revision."""
    found = check_key_not_reserved_by_job(bucket, command.key) or find_readable_version(
        counters, bucket, command.key, command.which
    )
    if type(found) is Failed:
        return found
    failed = check_condition(command.condition, properties_for_preconditions(found), command.key)
    version = msgspec.structs.replace(found.version, tags=command.tags)
    return failed or _update_version_attributes(counters, bucket, found, version, command.sender_version)


def set_acl(counters: Counters, bucket: Bucket, command: SetAcl) -> Result:
    """Replace the ACL of an object version. The version keeps its metadata revision."""
    failed = invalid_acl(command.acl) or check_key_not_reserved_by_job(bucket, command.key)
    found = failed or find_readable_version(counters, bucket, command.key, command.which)
    if type(found) is Failed:
        return found
    return _update_version_attributes(counters, bucket, found, msgspec.structs.replace(found.version, acl=command.acl))


def set_retention(counters: Counters, bucket: Bucket, command: SetRetention) -> Result:
    """Replace the object lock retention of an object version. The version keeps its metadata revision."""
    failed = invalid_lock(bucket, Lock(command.retention))
    found = failed or find_readable_version(counters, bucket, command.key, command.which)
    if type(found) is Failed:
        return found
    old = found.version.lock or Lock()
    failed = check_retention_not_weakened(counters.state, old.retention, command.retention, bypass=command.bypass)
    if failed is not None:
        return failed
    retention = retention_to_store(counters.state, old.retention, command.retention)
    version = msgspec.structs.replace(found.version, lock=Lock(retention, old.hold))
    return _update_version_attributes(counters, bucket, found, version, command.sender_version)


def set_legal_hold(counters: Counters, bucket: Bucket, command: SetLegalHold) -> Result:
    """Set or remove the legal hold of an object version. The version keeps its metadata revision."""
    found = invalid_lock(bucket, Lock()) or find_readable_version(counters, bucket, command.key, command.which)
    if type(found) is Failed:
        return found
    lock = Lock((found.version.lock or Lock()).retention, command.hold)
    return _update_version_attributes(
        counters, bucket, found, msgspec.structs.replace(found.version, lock=lock), command.sender_version
    )


def read_object_access(counters: Counters, name: ObjectName) -> ObjectAccess:
    """Return the properties of a version or delete marker that authorization depends on."""
    bucket = counters.bucket(name.bucket)
    location = None if bucket is None else locate_object(bucket, name.key)
    if not isinstance(location, ObjectLocation):
        return None
    newest = newest_version(counters, location)
    found = newest if name.which is None else find_specified_version(counters, location, name.which, newest)
    return authorization_attributes(None if found is None else found.version)


def _update_version_attributes(
    counters: Counters, bucket: Bucket, found: VersionRow, version: Version, sender_version: str = ""
) -> Result:
    if (failed := check_feed_not_full(counters, bucket)) is not None:
        return failed
    preserve_tags_acl_and_lock(counters, bucket, found.row_key, found.version, counters.next_revision(bucket.space))
    version = replicate_version_change(
        counters, bucket, object_key_of(found.row_key), found.version, version, sender_version
    )
    record_version_changed(counters, bucket, version)
    counters.rows.put(found.row_key, encode_row(version))
    update_key_use_counts(counters, found.version, version)
    return make_object_result(version, bucket.versioning, existed=True)
