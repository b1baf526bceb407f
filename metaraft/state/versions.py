"""Finds, adds and removes the versions of an object key. Does no I/O.

Rules (S3 User Guide: 'Retaining multiple versions of objects with S3 Versioning', 'How S3 Versioning works'):
* Each version of a key is one row, and the row of the newest version sorts first. A version is a null version if it was
  created while the bucket's versioning was off or suspended, or if its original is a null version. A key has at most
  one null version.
* **A key has a NULL row if and only if it has a null version that is not its newest version.** The NULL row points to
  that version. So two reads find the null version, however many versions the key has, and each operation here touches
  O(1) rows.
* A new null version replaces the key's null version, even if that is not the newest version. Any other new version is
  added to the existing versions. Versioning cannot be turned off again, so in a bucket with versioning off a key has
  only a null version.
* A new version that is not stored according to its storage settings gets a CONVERSION row
  (`metaraft.state.conversion`).
* A version is never removed while object lock protects it (`metaraft.state.locks`).
* Each version that is added or removed is recorded in the bucket's change feed, if the feed is on
  (`metaraft.state.feed`).
* A version that a snapshot or the history needs is preserved when it is removed (`metaraft.state.bucket_snapshots`).
* Each version adds its bytes and one object to the usage of its bucket and owner; a delete marker adds nothing.
"""

from typing import final

import msgspec

from metaraft.protocol.commands.objects import CopyObject, PutObject
from metaraft.protocol.commands.uploads import CreateUpload
from metaraft.protocol.conditions import ConditionTarget
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.iam.model import GRANTS_MAX, Acl
from metaraft.protocol.model import AssembledBody, Bucket, DeleteMarker, Parts, Version, Versioning, VersionSelector
from metaraft.protocol.new_ids import new_version_id
from metaraft.protocol.originals import NULL_VERSION_ID, ORIGINALS_LEVEL, OriginalAttributes
from metaraft.protocol.results import Failed, ObjectDone, refused
from metaraft.protocol.rewrites import is_certainly_in_target_format, target_storage_format
from metaraft.rows.bucket_snapshots.versions import HeadRevisions, must_preserve_version, preserved_version_key
from metaraft.rows.bucket_snapshots.view import bucket_view_of_alias
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import quota_refusal, removal_frees_quota
from metaraft.rows.schema import (
    PartRows,
    TrashRow,
    invalid_object_key_reason,
    null_version_key,
    version_key,
    versions_prefix,
    versions_range_end,
)
from metaraft.rows.version_ids import candidate_revisions_of_version, version_id_index_key
from metaraft.state.bucket_snapshots.history import record_change_time
from metaraft.state.bucket_snapshots.preserving import (
    preserve_current_and_null_revisions,
    preserve_version_for_snapshots,
)
from metaraft.state.classes import update_storage_class_counts
from metaraft.state.conversion import start_version_conversion
from metaraft.state.counters import OWNER_BYTES_MAX, Counters
from metaraft.state.feed.changes import check_feed_not_full, record_version_added, record_version_removed
from metaraft.state.key_uses import check_named_key_usable, update_key_use_counts
from metaraft.state.locks import check_lock_allows_removal, invalid_lock
from metaraft.state.replication_backlog import remove_version_from_backlogs, replicate_new_version
from metaraft.state.replication_resending import replicate_newly_current_version
from metaraft.state.rewrite_queue import remove_from_rewrite_queue
from metaraft.state.trash import ReleasedParts, release_deleted_version_body, write_trash_row
from metaraft.state.twins import release_restored_shared_content

_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode
_NOTHING_RELEASED = ReleasedParts()


class ObjectLocation(msgspec.Struct, frozen=True, gc=False):
    """An object key in a bucket. `versions` is the common prefix of the row keys of the object's versions."""

    bucket: Bucket
    key: str
    versions: bytes

    @property
    def null_row_key(self) -> bytes:
        """The key of the NULL row, which points to the object's null version if that is not the newest version."""
        return null_version_key(self.bucket.space, self.bucket.bucket_id, self.key.encode())


@final
class VersionRow(msgspec.Struct, frozen=True, gc=False):
    """A version and the key of its row."""

    row_key: bytes
    version: Version

    @property
    def is_marker(self) -> bool:
        """Whether the version is a delete marker."""
        return type(self.version.body) is DeleteMarker


# ---- lookups


def locate_object(bucket: Bucket, key: str) -> ObjectLocation | Failed:
    """Return the location of an object key in a bucket, or the error InvalidKey if the key is not valid."""
    if (reason := invalid_object_key_reason(key, encoded := key.encode())) is not None:
        return refused("InvalidKey", reason)
    return ObjectLocation(bucket, key, versions_prefix(bucket.space, bucket.bucket_id, encoded))


def invalid_owner(owner: str) -> Failed | None:
    """Return the error InvalidOwner if an owner's name is too long for a row key, or None."""
    if len(owner.encode()) > OWNER_BYTES_MAX:
        return refused("InvalidOwner", f"an owner has at most {OWNER_BYTES_MAX} bytes")
    return None


def invalid_acl(acl: Acl | None) -> Failed | None:
    """Return the error BadAcl if an ACL has too many grants or a grantee that is too long, or None."""
    if acl is None or (len(acl) <= GRANTS_MAX and all(len(one.grantee.encode()) <= OWNER_BYTES_MAX for one in acl)):
        return None
    return refused("BadAcl", f"an ACL has at most {GRANTS_MAX} grants, and a grantee at most {OWNER_BYTES_MAX} bytes")


def resolve_write_location(
    counters: Counters, space: int, command: PutObject | CopyObject | CreateUpload, bucket_id: int | None = None
) -> ObjectLocation | Failed:
    """Validate the common fields of a command that writes an object, and return the bucket and key that it writes to.

    Returns an error if the bucket does not exist (NoSuchBucket), if the key, owner, ACL or lock is invalid (InvalidKey,
    InvalidOwner, BadAcl, or the lock's error), or if the named encryption key cannot be used.
    """
    bucket = counters.bucket_in_space(space, command.bucket, bucket_id)
    location = bucket if type(bucket) is Failed else locate_object(bucket, command.key)
    if type(location) is Failed:
        return location
    return (
        invalid_owner(command.owner)
        or (command.acl and invalid_acl(command.acl))
        or (command.lock and invalid_lock(location.bucket, command.lock))
        or (command.encryption and check_named_key_usable(counters, command.encryption))
        or location
    )


def check_encryption_allowed(bucket: Bucket, encryption: Encryption | None) -> Failed | None:
    """Return the error EncryptionChanged if the bucket's encryption settings forbid a write's `encryption`, or None.

    This happens if the settings changed after the write was prepared.
    """
    if (default := bucket.encryption) is None:
        return None
    is_blocked = encryption is not None and encryption.mode == "customer" and default.blocks_customer_keys
    if is_blocked or (encryption is None and default.mode is not None):
        return Failed("unavailable", "EncryptionChanged", "the bucket's encryption has just been changed; try again")
    return None


def newest_version(counters: Counters, location: ObjectLocation) -> VersionRow | None:
    """Return the newest version of a key, which may be a delete marker, or None. Costs one seek."""
    row = counters.rows.first(location.versions, versions_range_end(location.versions))
    return None if row is None else VersionRow(row[0], _decode_version(row[1]))


def find_version_by_revision(counters: Counters, location: ObjectLocation, revision: int) -> VersionRow | None:
    """Return the version of a key that has this revision, or None."""
    row_key = version_key(location.versions, revision)
    row = counters.rows.get(row_key)
    return None if row is None else VersionRow(row_key, _decode_version(row))


def find_specified_version(
    counters: Counters, location: ObjectLocation, which: VersionSelector, newest: VersionRow | None
) -> VersionRow | None:
    """Return the version of a key that `which` specifies, or None. A null version cannot be specified by its
    revision."""
    if which.revision is None:
        return _find_null_version(counters, location, newest)
    for revision in candidate_revisions_of_version(counters.rows, location.versions, which):
        found = find_version_by_revision(counters, location, revision)
        if found is not None and which.matches(revision, found.version.null, found.version.stored_id):
            return found
    return None


def _find_null_version(counters: Counters, location: ObjectLocation, newest: VersionRow | None) -> VersionRow | None:
    if newest is None:
        return None
    if location.bucket.versioning == "off":
        assert newest.version.null, "all versions are null while versioning is off"
        return newest
    row = counters.rows.get(location.null_row_key)
    if newest.version.null:
        assert row is None, "a NULL row does not name the newest version"
        return newest
    if row is None:
        return None
    found = find_version_by_revision(counters, location, _decode_revision(row))
    assert found is not None, "a NULL row names a version that exists"
    assert found.version.null, "a NULL row names a null version"
    return found


def find_readable_version(
    counters: Counters, bucket: Bucket, key: str, which: VersionSelector | None
) -> VersionRow | Failed:
    """Return the version `which` of an object, or its current version if `which` is None. Never returns a delete
    marker.

    Returns the error NoSuchKey if the object has no current version. With `which`, returns NoSuchVersion if that
    version does not exist, and VersionIsDeleteMarker if it is a delete marker.
    """
    location = locate_object(bucket, key)
    found = None
    if isinstance(location, ObjectLocation):
        newest = newest_version(counters, location)
        found = newest if which is None else find_specified_version(counters, location, which, newest)
    return _require_readable_version(found, bucket.name, key, which)


def find_copy_source(
    counters: Counters, space: int, name: str, key: str, which: VersionSelector | None
) -> tuple[Bucket, VersionRow] | Failed:
    """Return the bucket and the version that a copy reads from. `name` is a bucket name or the alias of a snapshot.

    Returns the error NoSuchBucket if there is no such bucket or alias, and otherwise the same errors as
    `find_readable_version`.
    """
    bucket = counters.bucket_in_space(space, name)
    if isinstance(bucket, Bucket):
        found = find_readable_version(counters, bucket, key, which)
    # Earlier releases do not support snapshot aliases as bucket names, and their error message differs.
    elif counters.state.level < 3:
        return bucket
    else:
        view = bucket_view_of_alias(counters.rows, space, name, (counters.state, counters.revision(space)))
        if type(view) is Failed:
            return view
        bucket, row = view.bucket, None
        if invalid_object_key_reason(key, encoded := key.encode()) is None:
            row = view.current_version_row(encoded) if which is None else view.specified_version_row(encoded, which)
        found = _require_readable_version(
            None if row is None else VersionRow(row[0], view.decode_version(row)), name, key, which
        )
    return found if type(found) is Failed else (bucket, found)


def _require_readable_version(
    found: VersionRow | None, bucket: str, key: str, which: VersionSelector | None
) -> VersionRow | Failed:
    if found is None or (which is None and found.is_marker):
        message = f"there is no {key!r} in the bucket {bucket!r}"
        return (
            refused("NoSuchKey", message) if which is None else refused("NoSuchVersion", f"{message} of that version")
        )
    if found.is_marker:
        return refused("VersionIsDeleteMarker", f"that version of {key!r} is a delete marker")
    return found


def properties_for_preconditions(found: VersionRow | None) -> ConditionTarget | None:
    """Return the ETag, date and size that conditional requests compare, or None if there is no version or it is a
    delete marker."""
    if found is None or found.is_marker:
        return None
    return ConditionTarget(found.version.etag, found.version.created_ms, found.version.size)


# ---- adding and removing


def creates_null_version(bucket: Bucket, original: OriginalAttributes | None = None) -> bool:
    """Return whether a new version in this bucket gets the version id `null`."""
    if original is not None and original.version_id:
        return original.version_id == NULL_VERSION_ID
    return bucket.versioning != "enabled"


def check_key_not_reserved_by_job(bucket: Bucket, key: str) -> Failed | None:
    """Return the error PrefixBusy if a running rename or clone job has reserved this key, or None."""
    if not key.startswith(bucket.busy):
        return None
    return Failed(
        "unavailable", "PrefixBusy", "a rename or a clone is working on this key; try again when it has ended"
    )


def check_can_add_version(
    counters: Counters,
    location: ObjectLocation,
    newest: VersionRow | None,
    size: int,
    original: OriginalAttributes | None = None,
) -> Failed | None:
    """Return an error if a new version cannot be added now, or None. `size` is the number of bytes that the version
    adds.

    The error is PrefixBusy if a job has reserved the key, FeedFull if the change feed is full, and QuotaExceeded if the
    version does not fit into a quota.
    """
    if location.bucket.busy and (failed := check_key_not_reserved_by_job(location.bucket, location.key)) is not None:
        return failed
    if location.bucket.feed and (failed := check_feed_not_full(counters, location.bucket)) is not None:
        return failed
    if not location.bucket.limited:
        return None
    null = _find_null_version(counters, location, newest) if creates_null_version(location.bucket, original) else None
    replaced = (
        properties_for_preconditions(null)
        if null and removal_frees_quota(counters.rows, location.bucket, null.version.revision)
        else None
    )
    change = (size, 1) if replaced is None else (size - replaced.size, 0)
    return quota_refusal(counters.rows, location.bucket, *change)


def add_version(  # noqa: PLR0912 - each feature has its own branch, which avoids a call when the feature is unused
    counters: Counters,
    location: ObjectLocation,
    newest: VersionRow | None,
    version: Version,
    unlisted: tuple[PartRows, ...] = (),
    *,
    converted: bool = True,
    send: bool = True,
    original: OriginalAttributes | None = None,
) -> ObjectDone:
    """Add `version` as the newest version of its key, on top of `newest`, and assign its version id.

    A version that it replaces and the `unlisted` parts go to the trash. `converted` says whether the part rows of
    `version` already have the right schemes. If `send` is false, the version is not replicated. If `original` is given,
    the version keeps the original's id, date and ETag.

    The caller must add the chunk references of `version` first. Then a chunk that `version` shares with the replaced
    version keeps a count above 0.
    """
    rows, bucket = counters.rows, location.bucket
    assert version.null == creates_null_version(bucket), "the bucket's versioning decides which versions are null"
    assert not version.ended, "a copy of an ended version has not ended"
    row_key = version_key(location.versions, version.revision)
    if original is not None:
        version = _with_original_id_date_and_etag(bucket, version, original)
        if (id_row := version_id_index_key(row_key, version)) is not None:
            rows.insert(id_row, b"")
    if not (version.null or version.stored_id) and counters.state.level >= ORIGINALS_LEVEL:
        version = msgspec.structs.replace(version, stored_id=new_version_id(bucket, version.revision))
    if bucket.history_ms:
        record_change_time(counters, bucket, version.revision)
    replaced = _find_null_version(counters, location, newest) if newest and version.null else None
    if bucket.snapshot or bucket.history_ms:
        _preserve_current_and_null_if_needed(counters, location, newest, replaced, version.revision)
    released = _NOTHING_RELEASED
    if replaced is not None:
        assert replaced.version.lock is None or original, "with object lock, only an original makes a null version"
        released = _delete_version_row(counters, location, replaced, version.revision)
        if replaced is not newest:
            rows.delete(location.null_row_key)
    elif not version.null and newest is not None and newest.version.null:
        rows.insert(location.null_row_key, encode_row(newest.version.revision))
    if bucket.replication or (newest and newest.version.replicas):
        version = replicate_new_version(counters, bucket, location.key, version, newest and newest.version, send=send)
    rows.insert(row_key, encode_row(version))
    if not is_certainly_in_target_format(bucket, version):
        goal = target_storage_format(bucket, version)
        if type(version.body) is not AssembledBody:
            converted = type(version.body) is not Parts or all(map(goal.has_target_scheme, version.body.parts))
        if (goal.needs_new_chunks or not converted) and counters.state.level >= 2:
            start_version_conversion(counters, bucket, row_key, version.revision)
    _add_version_usage(counters, bucket, version, 1)
    if version.encryption:
        update_key_use_counts(counters, None, version)
    if version.storage_class:
        update_storage_class_counts(counters, version, 1)
    if released.parts or released.rows or unlisted:
        revision = 0 if replaced is None else replaced.version.revision
        trash = TrashRow(bucket.bucket_id, location.key, revision, released.parts, released.rows + unlisted)
        write_trash_row(counters, bucket.space, version.revision, trash)
    if bucket.feed:
        record_version_added(counters, bucket, location.key, version)
    existed = newest is not None and type(newest.version.body) is not DeleteMarker
    return make_object_result(version, bucket.versioning, existed=existed, lifecycle=bucket.lifecycle)


def _with_original_id_date_and_etag(bucket: Bucket, version: Version, original: OriginalAttributes) -> Version:
    null = creates_null_version(bucket, original)
    etag = "" if type(version.body) is DeleteMarker else original.etag or version.etag
    return msgspec.structs.replace(
        version,
        null=null,
        stored_id="" if null else original.version_id,
        created_ms=original.created_ms,
        arrived_ms=version.created_ms,
        etag=etag,
        has_given_etag=etag != version.etag,
    )


def remove_version(
    counters: Counters, location: ObjectLocation, newest: VersionRow, found: VersionRow, *, bypass: bool
) -> int | Failed:
    """Delete the version `found` permanently, and return the revision of this mutation.

    `newest` is the newest version of the key. Returns the error ObjectLocked if object lock protects the version.
    """
    if found.version.lock and (failed := check_lock_allows_removal(counters.state, found.version.lock, bypass=bypass)):
        return failed
    rows, revision = counters.rows, counters.next_revision(location.bucket.space)
    if location.bucket.history_ms:
        record_change_time(counters, location.bucket, revision)
    if location.bucket.snapshot or location.bucket.history_ms:
        _preserve_current_and_null_if_needed(counters, location, newest, found, revision)
    released = _delete_version_row(counters, location, found, revision)
    if found.row_key != newest.row_key:
        if found.version.null:
            rows.delete(location.null_row_key)
    elif location.bucket.versioning != "off":
        next_newest = newest_version(counters, location)
        if next_newest is not None and next_newest.version.null:
            rows.delete(location.null_row_key)
    if released.parts or released.rows:
        trash = TrashRow(location.bucket.bucket_id, location.key, found.version.revision, released.parts, released.rows)
        write_trash_row(counters, location.bucket.space, revision, trash)
    if location.bucket.feed:
        record_version_removed(counters, location.bucket, location.key, found.version)
    if location.bucket.replication and found.row_key == newest.row_key:
        replicate_newly_current_version(counters, location.bucket, location.key, found.version)
    return revision


def _preserve_current_and_null_if_needed(
    counters: Counters, location: ObjectLocation, newest: VersionRow | None, ending: VersionRow | None, revision: int
) -> None:
    """Before a change, preserve which versions of a key are current and null (its `HeadRevisions`), if a snapshot read
    would otherwise have to scan many rows to find them.

    That is the case for the current version if a preserved version is newer. It is the case for a null version that is
    being removed, if any other version is newer.
    """
    bucket, rows = location.bucket, counters.rows
    if bucket.versioning == "off":
        return
    ends_older_null = ending is not None and ending.version.null and ending != newest
    stop = versions_range_end(location.versions) if newest is None else newest.row_key
    if ends_older_null or rows.first(preserved_version_key(location.versions), preserved_version_key(stop)) is not None:
        null = _find_null_version(counters, location, newest)
        heads = HeadRevisions(*(0 if one is None else one.version.revision for one in (newest, null)))
        preserve_current_and_null_revisions(counters, bucket, location.versions, heads, revision)


def _delete_version_row(
    counters: Counters, location: ObjectLocation, found: VersionRow, revision: int
) -> ReleasedParts:
    """Delete a version's row in the mutation `revision`, and subtract its usage. Preserve the version if a snapshot or
    the history needs it.

    Returns the parts that must go to the trash.
    """
    counters.rows.delete(found.row_key)
    if location.bucket.replication:
        remove_version_from_backlogs(counters, location.bucket, location.key, found.version)
    _add_version_usage(counters, location.bucket, found.version, -1)
    if not must_preserve_version(location.bucket, found.version.revision):
        return release_deleted_version(counters, location.bucket, found)
    preserve_version_for_snapshots(counters, location.bucket, found.row_key, found.version, revision)
    return _NOTHING_RELEASED


def release_deleted_version(counters: Counters, bucket: Bucket, found: VersionRow) -> ReleasedParts:
    """Update the counts and indexes that refer to a version whose row has been deleted permanently.

    Returns the parts that must go to the trash. Their chunk references are removed later.
    """
    version = found.version
    if version.encryption:
        update_key_use_counts(counters, version, None)
    release_restored_shared_content(counters, bucket, version)
    if version.stored_id and (id_row := version_id_index_key(found.row_key, version)) is not None:
        counters.rows.delete(id_row)
    if version.storage_class:
        update_storage_class_counts(counters, version, -1)
    released = release_deleted_version_body(counters, bucket.space, version.body)
    drafts = remove_from_rewrite_queue(counters, bucket, found.row_key)
    return ReleasedParts(released.parts, released.rows + drafts) if drafts else released


def _add_version_usage(counters: Counters, bucket: Bucket, version: Version, sign: int) -> None:
    if type(body := version.body) is not DeleteMarker:
        counters.add_usage(bucket, version.owner, sign * version.size, sign)
        if isinstance(body, (Parts, AssembledBody)) and body.saved_bytes:
            counters.add_compression_saving(bucket, version, sign)


def make_object_result(version: Version, versioning: Versioning, *, existed: bool, lifecycle: int = 0) -> ObjectDone:
    """Return the result of a command that wrote or read `version`. `existed` says whether the key had a current version
    before.

    For a new version, `lifecycle` is the value of the bucket's `lifecycle`. If that is not 0, the result includes the
    tags, which the API needs to compute the version's expiry date.
    """
    return ObjectDone(  # positional arguments for speed: each keyword would need a search of the field names
        version.revision,
        version.created_ms,
        version.etag,
        existed,
        version.null,
        type(version.body) is DeleteMarker,
        version.size,
        version.checksums,
        versioning,
        lifecycle,
        version.tags if lifecycle else {},
        version.stored_id,
    )
