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
from metaraft.protocol.conditions import Present
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.iam.model import GRANTS_MAX, Acl
from metaraft.protocol.model import Assembled, Bucket, DeleteMarker, Parts, Version, Versioning, Which
from metaraft.protocol.new_ids import new_id
from metaraft.protocol.originals import NULL, ORIGINALS_LEVEL, Original
from metaraft.protocol.results import Failed, ObjectDone, refused
from metaraft.protocol.rewrites import goal_of, surely_meets_goal
from metaraft.rows.bucket_snapshots.versions import Heads, is_covered, preserved_key
from metaraft.rows.bucket_snapshots.view import view_of_alias
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import frees_room, over_quota
from metaraft.rows.schema import (
    PartRows,
    Trash,
    invalid_key,
    null_key,
    version_key,
    versions_key,
    versions_stop,
)
from metaraft.rows.version_ids import candidates, given_id_key
from metaraft.state.bucket_snapshots.history import note_time
from metaraft.state.bucket_snapshots.preserving import keep_heads, keep_version
from metaraft.state.classes import count_member
from metaraft.state.conversion import convert_version
from metaraft.state.counters import OWNER_BYTES_MAX, Counters
from metaraft.state.feed.changes import feed_full, record_added, record_removed
from metaraft.state.key_uses import recount, unusable_key
from metaraft.state.locks import invalid_lock, protection
from metaraft.state.replication_backlog import note_added, note_removed
from metaraft.state.replication_resending import note_uncovered
from metaraft.state.rewrite_queue import unqueue
from metaraft.state.trash import Released, add_trash, release_body
from metaraft.state.twins import release_twin

_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode
_NOTHING = Released()


class Place(msgspec.Struct, frozen=True, gc=False):
    """An object key in a bucket. `versions` is the common prefix of the row keys of the object's versions."""

    bucket: Bucket
    key: str
    versions: bytes

    @property
    def null_row(self) -> bytes:
        """The key of the NULL row, which points to the object's null version if that is not the newest version."""
        return null_key(self.bucket.space, self.bucket.bucket_id, self.key.encode())


@final
class Found(msgspec.Struct, frozen=True, gc=False):
    """A version and the key of its row."""

    row_key: bytes
    version: Version

    @property
    def is_marker(self) -> bool:
        """Whether the version is a delete marker."""
        return type(self.version.body) is DeleteMarker


# ---- finding


def place_of(bucket: Bucket, key: str) -> Place | Failed:
    """Return the location of an object key in a bucket, or the error InvalidKey if the key is not valid."""
    if (reason := invalid_key(key, encoded := key.encode())) is not None:
        return refused("InvalidKey", reason)
    return Place(bucket, key, versions_key(bucket.space, bucket.bucket_id, encoded))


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


def destination(
    counters: Counters, space: int, command: PutObject | CopyObject | CreateUpload, bucket_id: int | None = None
) -> Place | Failed:
    """Validate the common fields of a command that writes an object, and return the bucket and key that it writes to.

    Returns an error if the bucket does not exist (NoSuchBucket), if the key, owner, ACL or lock is invalid (InvalidKey,
    InvalidOwner, BadAcl, or the lock's error), or if the named encryption key cannot be used.
    """
    bucket = counters.bucket_of(space, command.bucket, bucket_id)
    place = bucket if type(bucket) is Failed else place_of(bucket, command.key)
    if type(place) is Failed:
        return place
    return (
        invalid_owner(command.owner)
        or (command.acl and invalid_acl(command.acl))
        or (command.lock and invalid_lock(place.bucket, command.lock))
        or (command.encryption and unusable_key(counters, command.encryption))
        or place
    )


def against_default(bucket: Bucket, encryption: Encryption | None) -> Failed | None:
    """Return the error EncryptionChanged if the bucket's encryption settings forbid a write's `encryption`, or None.

    This happens if the settings changed after the write was prepared.
    """
    if (default := bucket.encryption) is None:
        return None
    is_blocked = encryption is not None and encryption.mode == "customer" and default.blocks_customer_keys
    if is_blocked or (encryption is None and default.mode is not None):
        return Failed("unavailable", "EncryptionChanged", "the bucket's encryption has just been changed; try again")
    return None


def newest_version(counters: Counters, place: Place) -> Found | None:
    """Return the newest version of a key, which may be a delete marker, or None. Costs one seek."""
    row = counters.rows.first(place.versions, versions_stop(place.versions))
    return None if row is None else Found(row[0], _decode_version(row[1]))


def version_at(counters: Counters, place: Place, revision: int) -> Found | None:
    """Return the version of a key that has this revision, or None."""
    row_key = version_key(place.versions, revision)
    row = counters.rows.get(row_key)
    return None if row is None else Found(row_key, _decode_version(row))


def named_version(counters: Counters, place: Place, which: Which, newest: Found | None) -> Found | None:
    """Return the version of a key that `which` specifies, or None. A null version cannot be specified by its
    revision."""
    if which.revision is None:
        return _null_version(counters, place, newest)
    for revision in candidates(counters.rows, place.versions, which):
        found = version_at(counters, place, revision)
        if found is not None and which.names(revision, found.version.null, found.version.stored_id):
            return found
    return None


def _null_version(counters: Counters, place: Place, newest: Found | None) -> Found | None:
    if newest is None:
        return None
    if place.bucket.versioning == "off":
        assert newest.version.null, "all versions are null while versioning is off"
        return newest
    row = counters.rows.get(place.null_row)
    if newest.version.null:
        assert row is None, "a NULL row does not name the newest version"
        return newest
    if row is None:
        return None
    found = version_at(counters, place, _decode_revision(row))
    assert found is not None, "a NULL row names a version that exists"
    assert found.version.null, "a NULL row names a null version"
    return found


def readable_version(counters: Counters, bucket: Bucket, key: str, which: Which | None) -> Found | Failed:
    """Return the version `which` of an object, or its current version if `which` is None. Never returns a delete
    marker.

    Returns the error NoSuchKey if the object has no current version. With `which`, returns NoSuchVersion if that
    version does not exist, and VersionIsDeleteMarker if it is a delete marker.
    """
    place = place_of(bucket, key)
    found = None
    if isinstance(place, Place):
        newest = newest_version(counters, place)
        found = newest if which is None else named_version(counters, place, which, newest)
    return _readable(found, bucket.name, key, which)


def source_version(
    counters: Counters, space: int, name: str, key: str, which: Which | None
) -> tuple[Bucket, Found] | Failed:
    """Return the bucket and the version that a copy reads from. `name` is a bucket name or the alias of a snapshot.

    Returns the error NoSuchBucket if there is no such bucket or alias, and otherwise the same errors as
    `readable_version`.
    """
    bucket = counters.bucket_of(space, name)
    if isinstance(bucket, Bucket):
        found = readable_version(counters, bucket, key, which)
    elif counters.state.level < 3:  # earlier releases do not support aliases, and their error message differs
        return bucket
    else:
        view = view_of_alias(counters.rows, space, name, (counters.state, counters.revision(space)))
        if type(view) is Failed:
            return view
        bucket, row = view.bucket, None
        if invalid_key(key, encoded := key.encode()) is None:
            row = view.current(encoded) if which is None else view.named(encoded, which)
        found = _readable(None if row is None else Found(row[0], view.version(row)), name, key, which)
    return found if type(found) is Failed else (bucket, found)


def _readable(found: Found | None, bucket: str, key: str, which: Which | None) -> Found | Failed:
    if found is None or (which is None and found.is_marker):
        message = f"there is no {key!r} in the bucket {bucket!r}"
        return (
            refused("NoSuchKey", message) if which is None else refused("NoSuchVersion", f"{message} of that version")
        )
    if found.is_marker:
        return refused("VersionIsDeleteMarker", f"that version of {key!r} is a delete marker")
    return found


def present(found: Found | None) -> Present | None:
    """Return the ETag, date and size that conditional requests compare, or None if there is no version or it is a
    delete marker."""
    if found is None or found.is_marker:
        return None
    return Present(found.version.etag, found.version.created_ms, found.version.size)


# ---- adding and removing


def makes_null(bucket: Bucket, original: Original | None = None) -> bool:
    """Return whether a new version in this bucket gets the version id `null`."""
    if original is not None and original.version_id:
        return original.version_id == NULL
    return bucket.versioning != "enabled"


def prefix_busy(bucket: Bucket, key: str) -> Failed | None:
    """Return the error PrefixBusy if a running rename or clone job has reserved this key, or None."""
    if not key.startswith(bucket.busy):
        return None
    return Failed(
        "unavailable", "PrefixBusy", "a rename or a clone is working on this key; try again when it has ended"
    )


def no_room(
    counters: Counters, place: Place, newest: Found | None, size: int, original: Original | None = None
) -> Failed | None:
    """Return an error if a new version cannot be added now, or None. `size` is the number of bytes that the version
    adds.

    The error is PrefixBusy if a job has reserved the key, FeedFull if the change feed is full, and QuotaExceeded if the
    version does not fit into a quota.
    """
    if place.bucket.busy and (failed := prefix_busy(place.bucket, place.key)) is not None:
        return failed
    if place.bucket.feed and (failed := feed_full(counters, place.bucket)) is not None:
        return failed
    if not place.bucket.limited:
        return None
    null = _null_version(counters, place, newest) if makes_null(place.bucket, original) else None
    replaced = present(null) if null and frees_room(counters.rows, place.bucket, null.version.revision) else None
    change = (size, 1) if replaced is None else (size - replaced.size, 0)
    return over_quota(counters.rows, place.bucket, *change)


def add_version(  # noqa: PLR0912 - each feature has its own branch, which avoids a call when the feature is unused
    counters: Counters,
    place: Place,
    newest: Found | None,
    version: Version,
    unlisted: tuple[PartRows, ...] = (),
    *,
    converted: bool = True,
    send: bool = True,
    original: Original | None = None,
) -> ObjectDone:
    """Add `version` as the newest version of its key, on top of `newest`, and assign its version id.

    A version that it replaces and the `unlisted` parts go to the trash. `converted` says whether the part rows of
    `version` already have the right schemes. If `send` is false, the version is not replicated. If `original` is given,
    the version keeps the original's id, date and ETag.

    The caller must add the chunk references of `version` first. Then a chunk that `version` shares with the replaced
    version keeps a count above 0.
    """
    rows, bucket = counters.rows, place.bucket
    assert version.null == makes_null(bucket), "the bucket's versioning decides which versions are null"
    assert not version.ended, "a copy of an ended version has not ended"
    row_key = version_key(place.versions, version.revision)
    if original is not None:
        version = _as_original(bucket, version, original)
        if (id_row := given_id_key(row_key, version)) is not None:
            rows.insert(id_row, b"")
    if not (version.null or version.stored_id) and counters.state.level >= ORIGINALS_LEVEL:
        version = msgspec.structs.replace(version, stored_id=new_id(bucket, version.revision))
    if bucket.history_ms:
        note_time(counters, bucket, version.revision)
    replaced = _null_version(counters, place, newest) if newest and version.null else None
    if bucket.snapshot or bucket.history_ms:
        _keep_heads(counters, place, newest, replaced, version.revision)
    released = _NOTHING
    if replaced is not None:
        assert replaced.version.lock is None or original, "with object lock, only an original makes a null version"
        released = _remove(counters, place, replaced, version.revision)
        if replaced is not newest:
            rows.delete(place.null_row)
    elif not version.null and newest is not None and newest.version.null:
        rows.insert(place.null_row, encode_row(newest.version.revision))
    if bucket.replication or (newest and newest.version.replicas):
        version = note_added(counters, bucket, place.key, version, newest and newest.version, send=send)
    rows.insert(row_key, encode_row(version))
    if not surely_meets_goal(bucket, version):
        goal = goal_of(bucket, version)
        if type(version.body) is not Assembled:
            converted = type(version.body) is not Parts or all(map(goal.has, version.body.parts))
        if (goal.needs_new_chunks or not converted) and counters.state.level >= 2:
            convert_version(counters, bucket, row_key, version.revision)
    _add_usage(counters, bucket, version, 1)
    if version.encryption:
        recount(counters, None, version)
    if version.storage_class:
        count_member(counters, version, 1)
    if released.parts or released.rows or unlisted:
        revision = 0 if replaced is None else replaced.version.revision
        trash = Trash(bucket.bucket_id, place.key, revision, released.parts, released.rows + unlisted)
        add_trash(counters, bucket.space, version.revision, trash)
    if bucket.feed:
        record_added(counters, bucket, place.key, version)
    existed = newest is not None and type(newest.version.body) is not DeleteMarker
    return object_done(version, bucket.versioning, existed=existed, lifecycle=bucket.lifecycle)


def _as_original(bucket: Bucket, version: Version, original: Original) -> Version:
    null = makes_null(bucket, original)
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


def remove_version(counters: Counters, place: Place, newest: Found, found: Found, *, bypass: bool) -> int | Failed:
    """Delete the version `found` permanently, and return the revision of this mutation.

    `newest` is the newest version of the key. Returns the error ObjectLocked if object lock protects the version.
    """
    if found.version.lock and (failed := protection(counters.state, found.version.lock, bypass=bypass)):
        return failed
    rows, revision = counters.rows, counters.revise(place.bucket.space)
    if place.bucket.history_ms:
        note_time(counters, place.bucket, revision)
    if place.bucket.snapshot or place.bucket.history_ms:
        _keep_heads(counters, place, newest, found, revision)
    released = _remove(counters, place, found, revision)
    if found.row_key != newest.row_key:
        if found.version.null:
            rows.delete(place.null_row)
    elif place.bucket.versioning != "off":
        next_newest = newest_version(counters, place)
        if next_newest is not None and next_newest.version.null:
            rows.delete(place.null_row)
    if released.parts or released.rows:
        trash = Trash(place.bucket.bucket_id, place.key, found.version.revision, released.parts, released.rows)
        add_trash(counters, place.bucket.space, revision, trash)
    if place.bucket.feed:
        record_removed(counters, place.bucket, place.key, found.version)
    if place.bucket.replication and found.row_key == newest.row_key:
        note_uncovered(counters, place.bucket, place.key, found.version)
    return revision


def _keep_heads(counters: Counters, place: Place, newest: Found | None, ending: Found | None, revision: int) -> None:
    """Before a change, preserve which versions of a key are current and null (its `Heads`), if a snapshot read would
    otherwise have to scan many rows to find them.

    That is the case for the current version if a preserved version is newer. It is the case for a null version that is
    being removed, if any other version is newer.
    """
    bucket, rows = place.bucket, counters.rows
    if bucket.versioning == "off":
        return
    ends_older_null = ending is not None and ending.version.null and ending != newest
    stop = versions_stop(place.versions) if newest is None else newest.row_key
    if ends_older_null or rows.first(preserved_key(place.versions), preserved_key(stop)) is not None:
        null = _null_version(counters, place, newest)
        heads = Heads(*(0 if one is None else one.version.revision for one in (newest, null)))
        keep_heads(counters, bucket, place.versions, heads, revision)


def _remove(counters: Counters, place: Place, found: Found, revision: int) -> Released:
    """Delete a version's row in the mutation `revision`, and subtract its usage. Preserve the version if a snapshot or
    the history needs it.

    Returns the parts that must go to the trash.
    """
    counters.rows.delete(found.row_key)
    if place.bucket.replication:
        note_removed(counters, place.bucket, place.key, found.version)
    _add_usage(counters, place.bucket, found.version, -1)
    if not is_covered(place.bucket, found.version.revision):
        return release_version(counters, place.bucket, found)
    keep_version(counters, place.bucket, found.row_key, found.version, revision)
    return _NOTHING


def release_version(counters: Counters, bucket: Bucket, found: Found) -> Released:
    """Update the counts and indexes that refer to a version whose row has been deleted permanently.

    Returns the parts that must go to the trash. Their chunk references are removed later.
    """
    version = found.version
    if version.encryption:
        recount(counters, version, None)
    release_twin(counters, bucket, version)
    if version.stored_id and (id_row := given_id_key(found.row_key, version)) is not None:
        counters.rows.delete(id_row)
    if version.storage_class:
        count_member(counters, version, -1)
    released = release_body(counters, bucket.space, version.body)
    drafts = unqueue(counters, bucket, found.row_key)
    return Released(released.parts, released.rows + drafts) if drafts else released


def _add_usage(counters: Counters, bucket: Bucket, version: Version, sign: int) -> None:
    if type(body := version.body) is not DeleteMarker:
        counters.add_usage(bucket, version.owner, sign * version.size, sign)
        if isinstance(body, (Parts, Assembled)) and body.saved_bytes:
            counters.add_saving(bucket, version, sign)


def object_done(version: Version, versioning: Versioning, *, existed: bool, lifecycle: int = 0) -> ObjectDone:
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
