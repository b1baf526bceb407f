"""The rules of object lock (S3 User Guide, 'Object Lock considerations'). Does no I/O.

* **No command removes a protected version.** A version is protected while it has a legal hold, or until its retention
  period has verifiably ended (`metaraft.protocol.clock`). `metaraft.state.versions` calls `check_lock_allows_removal`
  before each removal.
* The API decides who may bypass the mode GOVERNANCE. A bypass overrides neither COMPLIANCE nor a legal hold.
* Only a bucket with object lock has locked versions. Such a bucket keeps its object lock, and its versioning stays
  enabled. So only a write that specifies the version id `null` can replace one of its versions, and that write calls
  `check_lock_allows_removal` too.
* A delete marker is never locked.
* A refused delete has the code `ObjectLocked`, also in the metrics and the audit log.
"""

from msgspec.structs import replace

from metaraft.protocol.clock import LOWEST_CLOCK_LEVEL
from metaraft.protocol.locks import RETAIN_UNTIL_MS_MAX, BucketLock, Lock, Retention
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.rewrites import locked_unencrypted_message
from metaraft.rows.named_keys import find_named_key
from metaraft.rows.schema import Reader, State


def check_lock_allows_removal(state: State, lock: Lock | None, *, bypass: bool) -> Failed | None:
    """Return the error ObjectLocked if a version with this lock must not be removed, or None."""
    if lock is None:
        return None
    reasons = ["a legal hold"] if lock.hold else []
    if _is_retention_in_force(state, lock.retention, bypass=bypass):
        reasons.append(str(lock.retention))
    return refused("ObjectLocked", f"the version is under {' and '.join(reasons)}") if reasons else None


def check_lock_allows_encryption_key(rows: Reader, state: State, lock: Lock | None, key_name: str) -> Failed | None:
    """Return the error ObjectLocked if a version with this lock must not be encrypted with the named key `key_name`, or
    None.

    A version that object lock protects must not be encrypted with a key that is stored in Vault.
    """
    key = None if check_lock_allows_removal(state, lock, bypass=False) is None else find_named_key(rows, key_name)
    return None if key is None or key.vault is None else refused("ObjectLocked", locked_unencrypted_message(key_name))


def check_retention_not_weakened(
    state: State, old: Retention | None, new: Retention | None, *, bypass: bool
) -> Failed | None:
    """Return the error ObjectLocked if the retention `new` must not replace `old`, or None."""
    if old is None or not _is_retention_in_force(state, old, bypass=bypass) or _extends_retention(old, new):
        return None
    unless = ", unless it is bypassed" if old.mode == "GOVERNANCE" else ""
    return refused("ObjectLocked", f"the version is under {old}, which can only be extended in that mode{unless}")


def _is_retention_in_force(state: State, retention: Retention | None, *, bypass: bool) -> bool:
    if retention is None:
        return False
    if state.clock.has_retention_ended(retention) if state.clock else retention.until_ms <= state.passed_ms:
        return False
    return retention.mode == "COMPLIANCE" or not bypass


def _extends_retention(old: Retention, new: Retention | None) -> bool:
    return new is not None and new.mode == old.mode and new.until_ms >= old.until_ms


def lock_for_new_version(state: State, bucket: Bucket, requested: Lock | None) -> Lock | None:
    """Return the object lock for a new version: `requested`, plus the bucket's default retention if `requested` has no
    retention."""
    if requested is not None and requested.retention is not None:
        return Lock(retention_to_store(state, None, requested.retention), requested.hold)
    if bucket.lock is None or bucket.lock.default is None:
        return requested
    retention = bucket.lock.default.retention_starting_at_time(state.date_ms)
    if state.clock is not None:
        retention = state.clock.begin_retention(retention, state.date_ms)
    return Lock(retention, None if requested is None else requested.hold)


def retention_to_store(state: State, old: Retention | None, new: Retention | None) -> Retention | None:
    """Return what to store for a requested retention `new` that replaces `old`.

    An extension never ends before `old` would have, whatever the clock shows when it is made.
    """
    clock = state.clock
    if new is None or clock is None:
        return new
    is_start_unknown = state.level >= LOWEST_CLOCK_LEVEL and clock.is_downtime_disputed
    new = Retention(new.mode, new.until_ms) if is_start_unknown else clock.begin_retention(new)
    if old is None or not _extends_retention(old, new) or clock.has_retention_ended(old):
        return new
    if new.until_ms == old.until_ms:
        return old
    if new.running_until_ms is not None:
        old_end_ms = old.until_ms - clock.set_ms if old.running_until_ms is None else old.running_until_ms
        new = replace(new, running_until_ms=max(new.running_until_ms, old_end_ms))
    if (
        old.dated_ms
        and clock.ranges
        and (not clock.ranges[-1].is_checked or new.until_ms < old.until_ms - clock.lead_of_date_ms(old.dated_ms))
    ):
        return replace(new, dated_ms=old.dated_ms)
    return new


def invalid_lock(bucket: Bucket, lock: Lock | None) -> Failed | None:
    """Return an error if a version in this bucket cannot have this lock, or None.

    The error is NoObjectLock if the bucket has no object lock, and InvalidRetentionPeriod if the date is out of range.
    """
    if lock is None:
        return None
    if bucket.lock is None:
        return refused("NoObjectLock", f"the bucket {bucket.name!r} does not have object lock enabled")
    if lock.retention is not None and not 0 <= lock.retention.until_ms <= RETAIN_UNTIL_MS_MAX:
        return refused("InvalidRetentionPeriod", "a retention ends in the years 1970 to 9999")
    return None


def check_lock_allows_versioning_change(bucket: Bucket) -> Failed | None:
    """Return the error InvalidBucketState if the bucket has object lock, so that its versioning must not change.
    Otherwise return None."""
    if bucket.lock is None:
        return None
    return refused("InvalidBucketState", f"the bucket {bucket.name!r} has object lock, so its versioning stays on")


def invalid_default_retention(lock: BucketLock | None) -> Failed | None:
    """Return the error InvalidRetentionPeriod if a bucket's default retention is invalid, or None."""
    reason = None if lock is None or lock.default is None else lock.default.invalid()
    return None if reason is None else refused("InvalidRetentionPeriod", reason)
