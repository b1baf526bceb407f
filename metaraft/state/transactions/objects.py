"""The commands that check a condition on an object, and that rename an object. A refused command writes nothing."""

from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import CheckObject, RenameObject
from metaraft.protocol.conditions import unmet
from metaraft.protocol.model import Assembled, Bucket, Parts, Version
from metaraft.protocol.results import Failed, ObjectDone, Result
from metaraft.protocol.rewriting.goals import goal_of
from metaraft.rows.lookups import is_converting
from metaraft.rows.past.versions import is_covered
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import feed_full
from metaraft.state.key_uses import unusable_key
from metaraft.state.locks import new_lock
from metaraft.state.objects import delete_object, source_changed
from metaraft.state.references import check_copy, write_references
from metaraft.state.trash import share_parts
from metaraft.state.versions import (
    Found,
    Place,
    add_version,
    invalid_owner,
    makes_null,
    newest_version,
    no_room,
    object_done,
    place_of,
    prefix_busy,
    present,
    readable_version,
    source_version,
)

_MISSING = ("NoSuchKey", "NoSuchVersion", "VersionIsDeleteMarker")
_CHANGED = Failed("unavailable", "SourceChanged", "the source has been changed since it was read")


def check_object(counters: Counters, space: int, command: CheckObject) -> Result:
    """Evaluate a condition."""
    source = source_version(counters, space, command.bucket, command.key, command.which)
    if isinstance(source, Failed):
        if source.code not in _MISSING:
            return source
        if (command.revision, command.tags) != (None, None):
            return _CHANGED
        versioning = "off" if (named := counters.bucket(command.bucket)) is None else named.versioning
        missing = ObjectDone(0, counters.state.date_ms, "", existed=False, versioning=versioning)
        return unmet(command.condition, None, command.key) or missing
    bucket, found = source
    if command.revision not in (None, found.version.revision) or command.tags not in (None, found.version.tags):
        return _CHANGED
    failed = unmet(command.condition, present(found), command.key)
    return failed or object_done(found.version, bucket.versioning, existed=True)


def rename_object(counters: Counters, bucket: Bucket, command: RenameObject) -> ObjectDone | Failed:
    """Add a version that shares the content of the source, and delete the source."""
    failed = invalid_owner(command.owner) or prefix_busy(bucket, command.source_key) or prefix_busy(bucket, command.key)
    place = failed or place_of(bucket, command.key)
    if isinstance(place, Failed):
        return place
    found = readable_version(counters, bucket, command.source_key, None)
    if isinstance(found, Failed):
        return found
    source, newest = found.version, newest_version(counters, place)
    failed = unmet(command.source_condition, present(found), command.source_key)
    if failed is None and command.source_revision is not None:
        failed = source_changed(source, command.source_revision)
    failed = failed or unmet(command.condition, present(newest), command.key)
    if failed is not None or command.source_key == command.key:
        return failed or object_done(source, bucket.versioning, existed=True)
    # A rename needs room under a quota only if the source's version stays, in the bucket or in a snapshot.
    source_stays = not (makes_null(bucket) and source.null) or is_covered(bucket, source.revision)
    failed = no_room(counters, place, newest, source.size) if source_stays else feed_full(counters, bucket)
    if failed := failed or unusable_key(counters, source.encryption):
        return failed
    done = add_shared(counters, bucket, source, place, newest)
    deleted = delete_object(counters, bucket, DeleteObject(bucket.name, command.source_key, owner=command.owner))
    assert isinstance(deleted, ObjectDone), "a bucket with object lock only adds a delete marker"
    return done


def add_shared(counters: Counters, origin: Bucket, source: Version, place: Place, newest: Found | None) -> ObjectDone:
    """Add a version that is the same object as `source` of the bucket `origin`, except for its date and its lock."""
    bucket = place.bucket
    # Every field is named, so that the version never inherits a field that is added to `Version` later.
    version = Version(
        revision=counters.revise(bucket.space),
        created_ms=counters.state.date_ms,
        size=source.size,
        etag=source.etag,
        content_type=source.content_type,
        body=source.body,
        headers=source.headers,
        user_metadata=source.user_metadata,
        checksums=source.checksums,
        owner=source.owner,
        null=makes_null(bucket),
        tags=source.tags,
        acl=source.acl,
        lock=new_lock(counters.state, bucket, None),
        encryption=source.encryption,
        storage_class=source.storage_class,
        restored_until_ms=source.restored_until_ms,
    )
    if isinstance(source.body, Parts):
        write_references(counters, bucket.space, check_copy(counters, bucket.space, source.body.parts))
    elif isinstance(source.body, Assembled):
        share_parts(counters, bucket.space, source.body.upload_id, origin, bucket)
    is_alike = goal_of(origin, source).scheme == goal_of(bucket, version).scheme
    converted = is_alike and not source.ended and not is_converting(counters.rows, origin)
    return add_version(counters, place, newest, version, converted=converted)
