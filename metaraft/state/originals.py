"""Validates writes that keep the version id, date and ETag of an **original** in another store. Does no I/O.

Imports and replication make such writes.

Rules:
* A new id makes a new current version, even while versioning is suspended. A bucket that never had versioning accepts
  only the id `null`.
* If the key already has that version, with the same date, size and ETag, the write changes nothing. So an import can
  repeat any write.
* The id of an existing version is never reassigned to another version. The exception is the id `null`, unless object
  lock protects the null version.
* A replica is never refused because of its id, and replaces nothing while versioning is enabled. If its id is in use,
  it is stored as an ordinary new version with the original's ETag.
* The original's date has no effect on object lock: a default retention starts at the time of the write.
"""

from msgspec.structs import replace

from metaraft.protocol.model import VersionSelector
from metaraft.protocol.new_ids import revision_of_generated_id
from metaraft.protocol.originals import NULL_VERSION_ID, OriginalAttributes
from metaraft.protocol.replication import VersionOrigin
from metaraft.protocol.results import Failed, ObjectDone, refused
from metaraft.state.counters import Counters
from metaraft.state.locks import check_lock_allows_removal
from metaraft.state.replication_backlog import check_replica_not_superseded
from metaraft.state.versions import (
    ObjectLocation,
    VersionRow,
    find_specified_version,
    make_object_result,
    properties_for_preconditions,
)

type SizeAndEtag = tuple[int, str] | None
"""The size and the computed ETag of a new version, or None for a delete marker."""


def resolve_imported_version_identity(
    counters: Counters,
    location: ObjectLocation,
    newest: VersionRow | None,
    original: OriginalAttributes,
    origin: VersionOrigin | None,
    content: SizeAndEtag,
) -> OriginalAttributes | ObjectDone | Failed:
    """Decide whether a new version may keep the id, date and ETag of its original in another store.

    Returns the values that the version keeps, or the final result if the key already has this version. `origin` is set
    if the version is a replica.

    Returns an error if the original is invalid (InvalidArgument), the key has a newer version than the replica
    (ReplicaSuperseded), the bucket has no versioning (InvalidBucketState), another version has the id (VersionIdTaken),
    or the write would replace a locked null version (ObjectLocked).
    """
    bucket, wanted = location.bucket, original.version_id
    if (reason := original.invalid()) is not None:
        return refused("InvalidArgument", reason)
    if (failed := check_replica_not_superseded(origin, newest and newest.version)) is not None:
        return failed
    if not wanted or (origin is not None and bucket.versioning != "enabled"):
        return replace(original, version_id="")
    if bucket.versioning == "off":
        message = f"the bucket {bucket.name!r} has no versioning, so its objects have the version id null"
        return original if wanted == NULL_VERSION_ID else refused("InvalidBucketState", message)
    existing = find_specified_version(counters, location, VersionSelector.from_version_id(wanted), newest)
    if existing is None and revision_of_generated_id(bucket, wanted) <= counters.revision(bucket.space):
        return original
    if existing is not None and newest is not None and _matches_imported_original(existing, original, content):
        # If a replica of an older version has arrived after the existing version and hides it, the existing version
        # must be stored again, so that the older version does not stay current.
        is_hidden = existing.row_key != newest.row_key and newest.version.origin.source
        if origin is None or not (original.is_sent_again or is_hidden):
            existed = properties_for_preconditions(newest) is not None
            return make_object_result(existing.version, bucket.versioning, existed=existed, lifecycle=bucket.lifecycle)
    if origin is not None:
        return OriginalAttributes("", counters.state.date_ms, original.etag)
    if existing is not None and wanted == NULL_VERSION_ID:
        return check_lock_allows_removal(counters.state, existing.version.lock, bypass=False) or original
    return refused("VersionIdTaken", f"the id {wanted} belongs to another version of {location.key!r}")


def _matches_imported_original(existing: VersionRow, original: OriginalAttributes, content: SizeAndEtag) -> bool:
    version = existing.version
    if version.created_ms != original.created_ms or existing.is_marker != (content is None):
        return False
    if content is None:
        return True
    size, computed = content
    has_random_etag = not original.etag and version.encryption_mode in ("kms", "customer")
    return version.size == size and (has_random_etag or version.etag == (original.etag or computed))
