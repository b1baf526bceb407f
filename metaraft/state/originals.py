"""Validates writes that keep the version id, date and ETag of an **original** in another store. Does no I/O.

Imports and replication make such writes.

Rules:
* If the key already has that version, the write changes nothing. So an import can repeat any write.
* The id of an existing version is never reassigned to another version. The exception is the id `null`, unless object
  lock protects the null version.
* A replica is never refused because of its id, and replaces nothing while versioning is enabled. If its id is in use,
  it is stored as an ordinary new version with the original's ETag.
* The original's date has no effect on object lock: a default retention starts at the time of the write.
"""

from msgspec.structs import replace

from metaraft.protocol.model import Which
from metaraft.protocol.new_ids import own_revision
from metaraft.protocol.originals import NULL, Original
from metaraft.protocol.replication import VersionOrigin
from metaraft.protocol.results import Failed, ObjectDone, refused
from metaraft.state.counters import Counters
from metaraft.state.locks import protection
from metaraft.state.replication_backlog import superseded
from metaraft.state.versions import Found, Place, named_version, object_done, present

type Content = tuple[int, str] | None
"""The size and the computed ETag of a new version, or None for a delete marker."""


def admit_original(
    counters: Counters,
    place: Place,
    newest: Found | None,
    original: Original,
    origin: VersionOrigin | None,
    content: Content,
) -> Original | ObjectDone | Failed:
    """Decide whether a new version may keep the id, date and ETag of its original in another store.

    Returns the values that the version keeps, or the final result if the key already has this version. `origin` is set
    if the version is a replica.

    Returns an error if the original is invalid (InvalidArgument), the key has a newer version than the replica
    (ReplicaSuperseded), the bucket has no versioning (InvalidBucketState), another version has the id (VersionIdTaken),
    or the write would replace a locked null version (ObjectLocked).
    """
    bucket, wanted = place.bucket, original.version_id
    if (reason := original.invalid()) is not None:
        return refused("InvalidArgument", reason)
    if (failed := superseded(origin, newest and newest.version)) is not None:
        return failed
    if not wanted or (origin is not None and bucket.versioning != "enabled"):
        return replace(original, version_id="")
    if bucket.versioning == "off":
        message = f"the bucket {bucket.name!r} has no versioning, so its objects have the version id null"
        return original if wanted == NULL else refused("InvalidBucketState", message)
    holder = named_version(counters, place, Which.of(wanted), newest)
    if holder is None and own_revision(bucket, wanted) <= counters.revision(bucket.space):
        return original
    if holder is not None and newest is not None and _is_same(holder, original, content):
        # If a replica of an older version has arrived on top of the existing version, this version must be stored
        # again, so that the older replica does not stay current.
        is_hidden = holder.row_key != newest.row_key and newest.version.origin.source
        if origin is None or not (original.is_sent_anew or is_hidden):
            existed = present(newest) is not None
            return object_done(holder.version, bucket.versioning, existed=existed, lifecycle=bucket.lifecycle)
    if origin is not None:
        return Original("", counters.state.date_ms, original.etag)
    if holder is not None and wanted == NULL:
        return protection(counters.state, holder.version.lock, bypass=False) or original
    return refused("VersionIdTaken", f"the id {wanted} belongs to another version of {place.key!r}")


def _is_same(holder: Found, original: Original, content: Content) -> bool:
    version = holder.version
    if version.created_ms != original.created_ms or holder.is_marker != (content is None):
        return False
    if content is None:
        return True
    size, computed = content
    has_random_etag = not original.etag and version.encryption_mode in ("kms", "customer")
    return version.size == size and (has_random_etag or version.etag == (original.etag or computed))
