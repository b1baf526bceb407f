"""Applies the commands that create, complete and abort multipart uploads. Does no I/O.

The commands on parts are in `metaraft.state.parts`.

Rules:
* A command checks everything before it writes the first row.
* An upload id consists of the revision that created the upload and a nonce. So ids are unique, and sort by creation.
* Completing an upload leaves the parts in their rows and adds a version that lists them. It takes O(parts), and does
  not read their references. Aborting takes O(1), or O(parts) under a quota. Unused parts go to a trash row.
* Completing is idempotent while the version exists, because a client that lost the response repeats the request. The
  ASSEMBLY row has the values that are needed to return the first result again.
"""

import struct

import msgspec

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload
from metaraft.protocol.conditions import check_condition
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import AssembledBody, Bucket, Upload, Version
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.results import Failed, ObjectDone, Result, UploadDone, refused
from metaraft.protocol.rewrites import target_storage_format
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import (
    PartRows,
    TrashRow,
    UploadAssembly,
    prefix_range_end,
    upload_assembly_key,
    upload_key,
    upload_parts_prefix,
)
from metaraft.state.classes import resolve_storage_class, update_storage_class_counts
from metaraft.state.counters import Counters
from metaraft.state.key_uses import check_named_key_usable, update_key_use_counts
from metaraft.state.locks import lock_for_new_version
from metaraft.state.originals import resolve_imported_version_identity
from metaraft.state.parts import OpenUpload, find_upload, read_parts_metadata
from metaraft.state.replication_backlog import check_replica_not_superseded, replication_state_for_origin
from metaraft.state.trash import find_upload_assembly, write_trash_row
from metaraft.state.versions import (
    ObjectLocation,
    add_version,
    check_can_add_version,
    check_encryption_allowed,
    creates_null_version,
    find_version_by_revision,
    locate_object,
    make_object_result,
    newest_version,
    properties_for_preconditions,
    resolve_write_location,
)

NONCE_BYTES = 8

_REVISION = struct.Struct(">Q")


def create_upload(counters: Counters, space: int, command: CreateUpload) -> Result:
    """Create a multipart upload."""
    location = resolve_write_location(counters, space, command)
    if isinstance(location, Failed):
        return location
    storage_class = resolve_storage_class(counters, command.storage_class)
    if isinstance(storage_class, Failed):
        return storage_class
    if len(command.nonce) != NONCE_BYTES:
        return refused("BadCommand", f"a nonce has {NONCE_BYTES} bytes, not {len(command.nonce)}")
    newest = None if command.origin is None else newest_version(counters, location)
    failed = check_replica_not_superseded(command.origin, newest and newest.version) or check_encryption_allowed(
        location.bucket, command.encryption
    )
    if failed is not None:
        return failed
    upload = Upload(
        upload_id=_REVISION.pack(counters.next_revision(space)) + command.nonce,
        key=command.key,
        created_ms=counters.state.date_ms,
        generation=0,
        owner=command.owner,
        content_type=command.content_type,
        headers=command.headers,
        user_metadata=command.user_metadata,
        tags=command.tags,
        checksum=command.checksum,
        acl=command.acl,
        initiator=command.initiator,
        lock=command.lock,
        origin=command.origin,
        encryption=command.encryption,
        storage_class=storage_class,
    )
    row_key = upload_key(space, location.bucket.bucket_id, command.key.encode(), upload.upload_id)
    counters.rows.insert(row_key, encode_row(upload))
    update_key_use_counts(counters, None, upload)
    update_storage_class_counts(counters, upload, 1)
    return UploadDone(upload)


def complete_upload(counters: Counters, bucket: Bucket, command: CompleteUpload) -> Result:
    """Assemble the listed parts of an upload into an object."""
    found = find_upload(counters, bucket, command.key, command.upload_id)
    if isinstance(found, Failed):
        return _find_completed_upload_result(counters, bucket, command) or found
    upload = found.upload
    if not command.parts or any(one >= other for one, other in zip(command.parts, command.parts[1:], strict=False)):
        return refused("BadCommand", "an object is made of one part at least, and their numbers ascend")
    if command.generation != upload.generation:
        message = f"the upload's parts are of generation {upload.generation} by now, not of {command.generation}"
        return Failed("unavailable", "UploadChanged", message)
    if bool(command.list_tag) != (upload.encryption is not None):
        return refused("BadCommand", "an encrypted upload is completed with a tag, and a plain upload without one")
    heads = read_parts_metadata(counters, bucket.space, upload.upload_id)
    for number in command.parts:
        if number not in heads:
            return refused("InvalidPart", f"the upload has no part {number}")
    location = locate_object(bucket, command.key)
    assert isinstance(location, ObjectLocation), "create_upload checked the key"
    newest = newest_version(counters, location)
    size = sum(heads[number].size for number in command.parts)
    if (original := command.original) is not None:
        admitted = resolve_imported_version_identity(
            counters, location, newest, original, upload.origin, (size, command.etag)
        )
        if isinstance(admitted, ObjectDone):
            delete_upload(counters, found)
        if not isinstance(admitted, OriginalAttributes):
            return admitted
        original = admitted
    failed = check_condition(
        command.condition, properties_for_preconditions(newest), command.key
    ) or check_can_add_version(counters, location, newest, 0, original)
    failed = failed or check_named_key_usable(counters, upload.encryption)
    failed = check_replica_not_superseded(upload.origin, newest and newest.version) or failed
    if failed is not None:
        return failed
    version = Version(
        revision=counters.next_revision(bucket.space),
        created_ms=counters.state.date_ms,
        size=size,
        etag=command.etag,
        content_type=upload.content_type,
        body=AssembledBody.from_parts_metadata(upload.upload_id, [heads[number] for number in command.parts]),
        headers=upload.headers,
        user_metadata=upload.user_metadata,
        checksums=command.checksums,
        owner=upload.owner,
        null=creates_null_version(bucket),
        tags=upload.tags,
        acl=upload.acl,
        lock=lock_for_new_version(counters.state, bucket, upload.lock),
        replicas=replication_state_for_origin(upload.origin),
        encryption=_encryption_of_completed_upload(upload, command),
        storage_class=upload.storage_class,
    )
    assembly = UploadAssembly(1, version.revision, properties_for_preconditions(newest) is not None, bucket.versioning)
    counters.rows.delete(found.row_key)
    update_key_use_counts(counters, upload, None)
    update_storage_class_counts(counters, upload, -1)
    _refund_parts_quota(counters, found)
    counters.rows.insert(upload_assembly_key(bucket.space, upload.upload_id), encode_row(assembly))
    unlisted = tuple(sorted(heads.keys() - command.parts))
    rows = (PartRows(upload.upload_id, unlisted),) if unlisted else ()
    converted = all(
        map(target_storage_format(bucket, version).has_target_scheme, (heads[number] for number in command.parts))
    )
    return add_version(counters, location, newest, version, rows, converted=converted, original=original)


def _encryption_of_completed_upload(upload: Upload, command: CompleteUpload) -> Encryption | None:
    if upload.encryption is None:
        return None
    return msgspec.structs.replace(
        upload.encryption, list_tag=command.list_tag, checksums=command.sealed_checksums, list_key=None
    )


def _find_completed_upload_result(counters: Counters, bucket: Bucket, command: CompleteUpload) -> ObjectDone | None:
    """Return the original result of an upload that is already completed, or None if its version does not exist any
    more."""
    location = locate_object(bucket, command.key)
    if isinstance(location, Failed):
        return None
    assembly = find_upload_assembly(counters, bucket.space, _stored_upload_id(counters, location, command.upload_id))
    if assembly is None:
        return None
    # Metadata revisions are unique, so this lookup finds no version if the upload belongs to another object key.
    found = find_version_by_revision(counters, location, assembly.revision)
    if found is None or found.version.etag != ((command.original and command.original.etag) or command.etag):
        return None
    return make_object_result(found.version, assembly.versioning, existed=assembly.existed, lifecycle=bucket.lifecycle)


def _stored_upload_id(counters: Counters, location: ObjectLocation, upload_id: bytes) -> bytes:
    """Return the upload id under which the parts of a completed upload are stored.

    If the version was rewritten, its parts are stored under a later id with the same nonce.
    """
    if counters.state.level < 3 or find_upload_assembly(counters, location.bucket.space, upload_id) is not None:
        return upload_id
    newest = newest_version(counters, location)
    stored = newest.version.body.upload_id if newest and isinstance(newest.version.body, AssembledBody) else upload_id
    return stored if stored > upload_id and stored[_REVISION.size :] == upload_id[_REVISION.size :] else upload_id


def abort_upload(counters: Counters, bucket: Bucket, command: AbortUpload) -> Result:
    """Delete an upload and its parts."""
    found = find_upload(counters, bucket, command.key, command.upload_id)
    if isinstance(found, Failed):
        return found
    created_ms = counters.state.expiry_time_of(found.upload.created_ms)
    if command.made_before_ms is not None and created_ms >= command.made_before_ms:
        return refused("NotStale", f"the upload was begun at {created_ms}, not before {command.made_before_ms}")
    if command.made_before_ms is not None and command.lifecycle != bucket.lifecycle:
        return refused("NotStale", "the lifecycle rules of the bucket have been changed meanwhile")
    return Done(delete_upload(counters, found))


def delete_upload(counters: Counters, found: OpenUpload) -> int:
    """Delete an upload and move its parts to the trash. Returns the revision of this mutation."""
    bucket, upload = found.bucket, found.upload
    revision = counters.next_revision(bucket.space)
    counters.rows.delete(found.row_key)
    update_key_use_counts(counters, upload, None)
    update_storage_class_counts(counters, upload, -1)
    _refund_parts_quota(counters, found)
    heads = upload_parts_prefix(bucket.space, upload.upload_id)
    if counters.rows.first(heads, prefix_range_end(heads)) is not None:
        trash = TrashRow(bucket.bucket_id, upload.key, 0, (), (PartRows(upload.upload_id),))
        write_trash_row(counters, bucket.space, revision, trash)
    return revision


def _refund_parts_quota(counters: Counters, found: OpenUpload) -> None:
    """Subtract the parts of an upload that is being completed or aborted from the quota usage of its bucket."""
    if found.bucket.limited:
        heads = read_parts_metadata(counters, found.bucket.space, found.upload.upload_id)
        counters.charge_quotas(found.bucket, -sum(head.size for head in heads.values()))
