"""Records changes of objects in the change feed of their bucket. An overwrite is a single change."""

from msgspec.structs import replace

from metaraft.protocol.commands.jobs import AdvanceJob, RenamePrefix
from metaraft.protocol.commands.lifecycle import ApplyExpiries
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import CopyObject, PutObject, SetAcl, SetTags
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.feed import Change, ChangeKind, ChangeOrigin, Feed
from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.protocol.results import Failed
from metaraft.rows.encoding import encode_row
from metaraft.rows.feeds import change_key, decode_change, feed_changes_after_cursor
from metaraft.state.feed.counters import Counters

_NO_ORIGIN = ChangeOrigin()

_ADDED_KIND_BY_COMMAND: dict[type, ChangeKind] = {
    PutObject: "put",
    CopyObject: "copy",
    RenameObject: "copy",
    RenamePrefix: "copy",
    AdvanceJob: "copy",
    CompleteUpload: "complete",
}
_CHANGED_KIND_BY_COMMAND: dict[type, ChangeKind] = {
    SetAcl: "acl",
    SetRetention: "retention",
    SetLegalHold: "legal_hold",
}


def append_feed_change(counters: Counters, bucket: Bucket, key: str, version: Version, kind: ChangeKind) -> None:
    """Append a change of an object to the bucket's change feed, keyed by the newest metadata revision. Does nothing if
    the feed is off."""
    if not bucket.feed:
        return
    feed, revision = get_enabled_feed(counters, bucket), counters.revision(bucket.space)
    change = Change(
        revision=revision,
        time_ms=counters.state.date_ms,
        kind=kind,
        key=key,
        version=version.revision,
        null=version.null,
        stored_id=version.stored_id,
        is_marker=isinstance(version.body, DeleteMarker),
        versioned=bucket.versioning != "off",
        size=version.size,
        etag=version.etag,
        origin=counters.envelope.origin or _NO_ORIGIN,
        number=feed.changes,
        offset=feed.bytes,
        storage_class="" if version.storage_class is None else version.storage_class.name,
        restored_until_ms=version.restored_until_ms,
    )
    row_key, row = change_key(bucket.space, bucket.bucket_id, revision), encode_row(change)
    counters.rows.insert(row_key, row)
    feed.changes += 1
    feed.bytes += len(row_key) + len(row)
    counters.feeds.mark_feed_changed(bucket.space, bucket.bucket_id, revision)


def record_version_added(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Record in the change feed that the current command has added a version or a delete marker."""
    command, origin = counters.envelope.command, counters.envelope.origin
    kind: ChangeKind
    if isinstance(version.body, DeleteMarker):
        kind = "expire_marker" if isinstance(command, ApplyExpiries) else "marker"
    elif origin is not None and (origin.post or origin.copy):
        kind = "post" if origin.post else "copy"
    else:
        kind = _ADDED_KIND_BY_COMMAND[type(command)]
    append_feed_change(counters, bucket, key, version, kind)


def record_version_removed(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Record in the change feed that the current command has removed a version or a delete marker."""
    append_feed_change(
        counters, bucket, key, version, "expire" if isinstance(counters.envelope.command, ApplyExpiries) else "delete"
    )


def record_version_changed(counters: Counters, bucket: Bucket, version: Version) -> None:
    """Record in the change feed that the current command has changed the tags, the ACL or the lock of a version."""
    command = counters.envelope.command
    if isinstance(command, SetTags):
        append_feed_change(counters, bucket, command.key, version, "tags_put" if command.tags else "tags_deleted")
    elif isinstance(command, SetAcl | SetRetention | SetLegalHold):
        append_feed_change(counters, bucket, command.key, version, _CHANGED_KIND_BY_COMMAND[type(command)])


def mark_changes_as_transaction(counters: Counters, bucket: Bucket, before: int) -> None:
    """Mark all changes in a bucket's feed after the revision `before` as belonging to one transaction."""
    feed, recorded = (
        get_enabled_feed(counters, bucket),
        [*feed_changes_after_cursor(counters.rows, bucket.space, bucket.bucket_id, before)],
    )
    grown = 0
    for position, (row_key, row) in enumerate(recorded, 1):
        change = decode_change(row)
        change = replace(change, offset=change.offset + grown, transaction=before + 1, more=position < len(recorded))
        marked = encode_row(change)
        counters.rows.put(row_key, marked)
        grown += len(marked) - len(row)
    feed.bytes += grown


def get_enabled_feed(counters: Counters, bucket: Bucket) -> Feed:
    """Return the change feed of a bucket. The feed must be enabled."""
    feed = counters.feeds.get(bucket.space, bucket.bucket_id)
    assert feed is not None, "a bucket with its feed on has a FEED row"
    return feed


def check_feed_not_full(counters: Counters, bucket: Bucket) -> Failed | None:
    """Return the error FeedFull if the bucket's change feed is full and therefore blocks writes, or None."""
    if not bucket.feed or not get_enabled_feed(counters, bucket).full:
        return None
    message = "the bucket's change feed is full, and one of its targets must not miss a change; try again later"
    return Failed("unavailable", "FeedFull", message)
