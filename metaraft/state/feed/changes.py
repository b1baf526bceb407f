"""Records changes of objects in the change feed of their bucket."""

from msgspec.structs import replace

from metaraft.protocol.commands.jobs import AdvanceJob, RenamePrefix
from metaraft.protocol.commands.lifecycle import Expire
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import CopyObject, PutObject, SetAcl, SetTags
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.feed import Change, ChangeKind, Feed, Origin
from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.protocol.results import Failed
from metaraft.rows.encoding import encode_row
from metaraft.rows.feeds import change_key, changes_after, decode_change
from metaraft.state.feed.counters import Counters

_NO_ORIGIN = Origin()

_ADDED: dict[type, ChangeKind] = {
    PutObject: "put",
    CopyObject: "copy",
    RenameObject: "copy",
    RenamePrefix: "copy",
    AdvanceJob: "copy",
    CompleteUpload: "complete",
}
_CHANGED: dict[type, ChangeKind] = {SetAcl: "acl", SetRetention: "retention", SetLegalHold: "legal_hold"}


def record(counters: Counters, bucket: Bucket, key: str, version: Version, kind: ChangeKind) -> None:
    """Append a change to the bucket's feed, under the newest revision. Does nothing if the feed is off."""
    if not bucket.feed:
        return
    feed, revision = feed_on(counters, bucket), counters.revision(bucket.space)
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
    counters.feeds.announce(bucket.space, bucket.bucket_id, revision)


def record_added(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Record in the change feed that the current command has added a version or a delete marker."""
    command, origin = counters.envelope.command, counters.envelope.origin
    kind: ChangeKind
    if isinstance(version.body, DeleteMarker):
        kind = "expire_marker" if isinstance(command, Expire) else "marker"
    elif origin is not None and (origin.post or origin.copy):
        kind = "post" if origin.post else "copy"
    else:
        kind = _ADDED[type(command)]
    record(counters, bucket, key, version, kind)


def record_removed(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Record in the change feed that the current command has removed a version or a delete marker."""
    record(counters, bucket, key, version, "expire" if isinstance(counters.envelope.command, Expire) else "delete")


def record_changed(counters: Counters, bucket: Bucket, version: Version) -> None:
    """Record in the change feed that the current command has changed the tags, the ACL or the lock of a version."""
    command = counters.envelope.command
    if isinstance(command, SetTags):
        record(counters, bucket, command.key, version, "tags_put" if command.tags else "tags_deleted")
    elif isinstance(command, SetAcl | SetRetention | SetLegalHold):
        record(counters, bucket, command.key, version, _CHANGED[type(command)])


def record_transaction(counters: Counters, bucket: Bucket, before: int) -> None:
    """Mark all changes in a bucket's feed after the revision `before` as belonging to one transaction."""
    feed, recorded = feed_on(counters, bucket), [*changes_after(counters.rows, bucket.space, bucket.bucket_id, before)]
    grown = 0
    for place, (row_key, row) in enumerate(recorded, 1):
        change = decode_change(row)
        change = replace(change, offset=change.offset + grown, transaction=before + 1, more=place < len(recorded))
        marked = encode_row(change)
        counters.rows.put(row_key, marked)
        grown += len(marked) - len(row)
    feed.bytes += grown


def feed_on(counters: Counters, bucket: Bucket) -> Feed:
    """Return the change feed of a bucket. The feed must be enabled."""
    feed = counters.feeds.get(bucket.space, bucket.bucket_id)
    assert feed is not None, "a bucket with its feed on has a FEED row"
    return feed


def feed_full(counters: Counters, bucket: Bucket) -> Failed | None:
    """Return the error FeedFull if the bucket's change feed is full and therefore blocks writes, or None."""
    if not bucket.feed or not feed_on(counters, bucket).full:
        return None
    message = "the bucket's change feed is full, and one of its targets must not miss a change; try again later"
    return Failed("unavailable", "FeedFull", message)
