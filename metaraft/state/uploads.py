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
from metaraft.protocol.conditions import unmet
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Assembled, Bucket, Upload, Version
from metaraft.protocol.originals import Original
from metaraft.protocol.results import Failed, ObjectDone, Result, UploadDone, refused
from metaraft.protocol.rewrites import goal_of
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Assembly, PartRows, Trash, assembly_key, parts_key, successor, upload_key
from metaraft.state.classes import count_member, named_class
from metaraft.state.counters import Counters
from metaraft.state.key_uses import recount, unusable_key
from metaraft.state.locks import new_lock
from metaraft.state.originals import admit_original
from metaraft.state.parts import OpenUpload, find_upload, part_heads
from metaraft.state.replication_backlog import as_replica, superseded
from metaraft.state.trash import add_trash, find_assembly
from metaraft.state.versions import (
    Place,
    add_version,
    against_default,
    destination,
    makes_null,
    newest_version,
    no_room,
    object_done,
    place_of,
    present,
    version_at,
)

NONCE_BYTES = 8

_REVISION = struct.Struct(">Q")


def create_upload(counters: Counters, space: int, command: CreateUpload) -> Result:
    """Create a multipart upload."""
    place = destination(counters, space, command)
    if isinstance(place, Failed):
        return place
    storage_class = named_class(counters, command.storage_class)
    if isinstance(storage_class, Failed):
        return storage_class
    if len(command.nonce) != NONCE_BYTES:
        return refused("BadCommand", f"a nonce has {NONCE_BYTES} bytes, not {len(command.nonce)}")
    newest = None if command.origin is None else newest_version(counters, place)
    failed = superseded(command.origin, newest and newest.version) or against_default(place.bucket, command.encryption)
    if failed is not None:
        return failed
    upload = Upload(
        upload_id=_REVISION.pack(counters.revise(space)) + command.nonce,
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
    row_key = upload_key(space, place.bucket.bucket_id, command.key.encode(), upload.upload_id)
    counters.rows.insert(row_key, encode_row(upload))
    recount(counters, None, upload)
    count_member(counters, upload, 1)
    return UploadDone(upload)


def complete_upload(counters: Counters, bucket: Bucket, command: CompleteUpload) -> Result:
    """Assemble the listed parts of an upload into an object."""
    found = find_upload(counters, bucket, command.key, command.upload_id)
    if isinstance(found, Failed):
        return _completed_before(counters, bucket, command) or found
    upload = found.upload
    if not command.parts or any(one >= other for one, other in zip(command.parts, command.parts[1:], strict=False)):
        return refused("BadCommand", "an object is made of one part at least, and their numbers ascend")
    if command.generation != upload.generation:
        message = f"the upload's parts are of generation {upload.generation} by now, not of {command.generation}"
        return Failed("unavailable", "UploadChanged", message)
    if bool(command.list_tag) != (upload.encryption is not None):
        return refused("BadCommand", "an encrypted upload is completed with a tag, and a plain upload without one")
    heads = part_heads(counters, bucket.space, upload.upload_id)
    for number in command.parts:
        if number not in heads:
            return refused("InvalidPart", f"the upload has no part {number}")
    place = place_of(bucket, command.key)
    assert isinstance(place, Place), "create_upload checked the key"
    newest = newest_version(counters, place)
    size = sum(heads[number].size for number in command.parts)
    if (original := command.original) is not None:
        admitted = admit_original(counters, place, newest, original, upload.origin, (size, command.etag))
        if isinstance(admitted, ObjectDone):
            end_upload(counters, found)
        if not isinstance(admitted, Original):
            return admitted
        original = admitted
    failed = unmet(command.condition, present(newest), command.key) or no_room(counters, place, newest, 0, original)
    failed = failed or unusable_key(counters, upload.encryption)
    failed = superseded(upload.origin, newest and newest.version) or failed
    if failed is not None:
        return failed
    version = Version(
        revision=counters.revise(bucket.space),
        created_ms=counters.state.date_ms,
        size=size,
        etag=command.etag,
        content_type=upload.content_type,
        body=Assembled.of(upload.upload_id, [heads[number] for number in command.parts]),
        headers=upload.headers,
        user_metadata=upload.user_metadata,
        checksums=command.checksums,
        owner=upload.owner,
        null=makes_null(bucket),
        tags=upload.tags,
        acl=upload.acl,
        lock=new_lock(counters.state, bucket, upload.lock),
        replicas=as_replica(upload.origin),
        encryption=_encryption_of(upload, command),
        storage_class=upload.storage_class,
    )
    assembly = Assembly(1, version.revision, present(newest) is not None, bucket.versioning)
    counters.rows.delete(found.row_key)
    recount(counters, upload, None)
    count_member(counters, upload, -1)
    _release_parts(counters, found)
    counters.rows.insert(assembly_key(bucket.space, upload.upload_id), encode_row(assembly))
    unlisted = tuple(sorted(heads.keys() - command.parts))
    rows = (PartRows(upload.upload_id, unlisted),) if unlisted else ()
    converted = all(map(goal_of(bucket, version).has, (heads[number] for number in command.parts)))
    return add_version(counters, place, newest, version, rows, converted=converted, original=original)


def _encryption_of(upload: Upload, command: CompleteUpload) -> Encryption | None:
    if upload.encryption is None:
        return None
    return msgspec.structs.replace(
        upload.encryption, list_tag=command.list_tag, checksums=command.sealed_checksums, list_key=None
    )


def _completed_before(counters: Counters, bucket: Bucket, command: CompleteUpload) -> ObjectDone | None:
    """Return the original result of an upload that is already completed, or None if its version does not exist any
    more."""
    place = place_of(bucket, command.key)
    if isinstance(place, Failed):
        return None
    assembly = find_assembly(counters, bucket.space, _rewritten_id(counters, place, command.upload_id))
    if assembly is None:
        return None
    # Revisions are unique, so this finds nothing if the upload belongs to another key.
    found = version_at(counters, place, assembly.revision)
    if found is None or found.version.etag != ((command.original and command.original.etag) or command.etag):
        return None
    return object_done(found.version, assembly.versioning, existed=assembly.existed, lifecycle=bucket.lifecycle)


def _rewritten_id(counters: Counters, place: Place, upload_id: bytes) -> bytes:
    """Return the upload id under which the parts of a completed upload are stored.

    If the version was rewritten, its parts are stored under a later id with the same nonce.
    """
    if counters.state.level < 3 or find_assembly(counters, place.bucket.space, upload_id) is not None:
        return upload_id
    newest = newest_version(counters, place)
    stored = newest.version.body.upload_id if newest and isinstance(newest.version.body, Assembled) else upload_id
    return stored if stored > upload_id and stored[_REVISION.size :] == upload_id[_REVISION.size :] else upload_id


def abort_upload(counters: Counters, bucket: Bucket, command: AbortUpload) -> Result:
    """Delete an upload and its parts."""
    found = find_upload(counters, bucket, command.key, command.upload_id)
    if isinstance(found, Failed):
        return found
    created_ms = found.upload.created_ms
    if command.made_before_ms is not None and created_ms >= command.made_before_ms:
        return refused("NotStale", f"the upload was begun at {created_ms}, not before {command.made_before_ms}")
    if command.made_before_ms is not None and command.lifecycle != bucket.lifecycle:
        return refused("NotStale", "the lifecycle rules of the bucket have been changed meanwhile")
    return Done(end_upload(counters, found))


def end_upload(counters: Counters, found: OpenUpload) -> int:
    """Delete an upload and move its parts to the trash. Returns the revision of this mutation."""
    bucket, upload = found.bucket, found.upload
    revision = counters.revise(bucket.space)
    counters.rows.delete(found.row_key)
    recount(counters, upload, None)
    count_member(counters, upload, -1)
    _release_parts(counters, found)
    heads = parts_key(bucket.space, upload.upload_id)
    if counters.rows.first(heads, successor(heads)) is not None:
        trash = Trash(bucket.bucket_id, upload.key, 0, (), (PartRows(upload.upload_id),))
        add_trash(counters, bucket.space, revision, trash)
    return revision


def _release_parts(counters: Counters, found: OpenUpload) -> None:
    """Subtract the parts of an upload that is being completed or aborted from the quota usage of its bucket."""
    if found.bucket.limited:
        heads = part_heads(counters, found.bucket.space, found.upload.upload_id)
        counters.charge(found.bucket, -sum(head.size for head in heads.values()))
