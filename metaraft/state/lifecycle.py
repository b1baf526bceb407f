"""Applies the lifecycle commands, which store a bucket's rules, expire or transition objects, and restore archived
objects. Does no I/O (see `metaraft.state.machine`).

Rules:
* An action may happen late, but never early. The steward evaluates the rules (`api.lifecycle`). They are opaque here,
  so that no feature level freezes their meaning. Each expiry lists the conditions that it depends on, and the state
  machine checks them again.
* A bucket has a LIFECYCLE_RULES row and a LIFECYCLE_SCAN row if and only if its `lifecycle` is not 0.
* Versions are expired through `delete_object`, so anything that prevents a client's delete also prevents the expiry.
* A transition has the same checks as an expiry, but object lock does not prevent it. It changes the storage class, and
  the data is moved later. A transition to a class that no longer exists is skipped.
* A version that awaits replication is neither expired nor transitioned. As in S3, lifecycle actions are not replicated.
* A restore moves no data, because archive classes are stored on disks too. So it is complete when it is committed.
"""

from itertools import islice

from msgspec.structs import replace

from metaraft.protocol.classes import storage_class_name
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.lifecycle import (
    EXPIRIES_MAX,
    RESTORE_DAYS_MAX,
    RULES_BYTES_MAX,
    SCAN_RANGES_MAX,
    ApplyExpiries,
    Expiry,
    RestoreObject,
    ScanStep,
    SetLifecycle,
    is_colder_storage_class,
    slice_of_scan_range,
)
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.level_limits import limits_at_level
from metaraft.protocol.model import Bucket, VersionSelector
from metaraft.protocol.queries.lifecycle import LifecycleScan, LifecycleTotals
from metaraft.protocol.results import ExpiriesApplied, Failed, ObjectRestored, Result, refused
from metaraft.protocol.slices import Share
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import lifecycle_scan, lifecycle_totals
from metaraft.rows.schema import REVISION_MAX, Kind, bucket_key, space_key, version_key, versions_range_end
from metaraft.rows.slices import slices_of_epoch
from metaraft.state.classes import change_storage_class, resolve_storage_class
from metaraft.state.counters import Counters
from metaraft.state.edges import purge_edge_caches
from metaraft.state.feed.changes import append_feed_change, check_feed_not_full
from metaraft.state.objects import delete_object
from metaraft.state.parts import find_upload
from metaraft.state.replication_backlog import awaits_replication
from metaraft.state.uploads import delete_upload
from metaraft.state.versions import (
    ObjectLocation,
    VersionRow,
    find_readable_version,
    find_version_by_revision,
    locate_object,
)

_DAY_MS_MAX = 2**40

_RULES_CHANGED = refused("RulesChanged", "the lifecycle rules of the bucket have been changed meanwhile")


def set_lifecycle(counters: Counters, bucket: Bucket, command: SetLifecycle) -> Result:
    """Replace or remove the lifecycle rules of a bucket.

    If the rules are unchanged, a scan in progress continues. Otherwise a tool that sets the same rules repeatedly could
    keep the scan from ever finishing.
    """
    rows, rules = counters.rows, command.rules
    if rules is not None and len(rules) > RULES_BYTES_MAX:
        return refused("BadSetting", f"lifecycle rules have at most {RULES_BYTES_MAX} bytes, not {len(rules)}")
    if command.replaces not in (None, bucket.lifecycle):
        return _RULES_CHANGED
    for name in command.classes:
        if isinstance(failed := resolve_storage_class(counters, name), Failed):
            return failed
    rules_key = bucket_key(bucket.space, bucket.bucket_id, Kind.LIFECYCLE_RULES)
    if rows.get(rules_key) == rules and (rules is None or lifecycle_scan(rows, bucket).cursor is not None):
        return Done(counters.revision(bucket.space))
    purge_edge_caches(counters, bucket)
    revision = counters.next_revision(bucket.space)
    if rules is None:
        drop_lifecycle(counters, bucket)
    else:
        rows.put(rules_key, rules)
        _put_lifecycle_scan(counters, bucket, LifecycleScan(counters.state.expiry_ms, b"", first=True))
    counters.put_bucket(replace(bucket, lifecycle=0 if rules is None else revision))
    return Done(revision)


def drop_lifecycle(counters: Counters, bucket: Bucket) -> None:
    """Delete the rows of a bucket's lifecycle rules and scan, if the bucket has rules."""
    if bucket.lifecycle:
        for kind in (Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN):
            counters.rows.delete(bucket_key(bucket.space, bucket.bucket_id, kind))


def apply_lifecycle_actions(counters: Counters, bucket: Bucket, command: ApplyExpiries) -> Result:
    """Apply the expirations and transitions whose conditions still hold, and add them to the scan's counts."""
    if len(command.expiries) > EXPIRIES_MAX:
        return refused("BadCommand", f"one command has at most {EXPIRIES_MAX} expiries, not {len(command.expiries)}")
    if not _has_same_lifecycle_rules(bucket, command.lifecycle):
        return _RULES_CHANGED
    if command.step is not None and len(command.step.ranges) > SCAN_RANGES_MAX:
        return refused("BadCommand", f"a scan has at most {SCAN_RANGES_MAX} ranges, not {len(command.step.ranges)}")
    if command.range_number is not None and not _steward_owns_scan_range(
        counters, bucket, command.range_number, command
    ):
        return refused("RulesChanged", "this range of the scan has ended, or belongs to another steward")
    applied = [
        one for one in command.expiries if _is_due(counters, one) and _apply_lifecycle_action(counters, bucket, one)
    ]
    moved = sum(bool(one.storage_class) for one in applied)
    done = ExpiriesApplied(len(applied) - moved, len(command.expiries) - len(applied), moved)
    _record_scan_progress(counters, bucket, done, command.step, command.range_number)
    return done


def restore_object(counters: Counters, bucket: Bucket, command: RestoreObject) -> Result:
    """Make an archived version readable until a given time. The version keeps its revision."""
    if not (0 < command.days <= RESTORE_DAYS_MAX and 0 < command.day_ms <= _DAY_MS_MAX):
        return refused("BadCommand", f"a restore lasts 1 to {RESTORE_DAYS_MAX} days of 1 to {_DAY_MS_MAX} ms")
    found = find_readable_version(counters, bucket, command.key, command.which)
    if isinstance(found, Failed):
        return found
    if not found.version.is_archived:
        message = (
            f"{command.key!r} needs no restore: its storage class {storage_class_name(found.version)} is no archive"
        )
        return refused("InvalidObjectState", message)
    if (failed := check_feed_not_full(counters, bucket)) is not None:
        return failed
    until_ms = (counters.state.date_ms // command.day_ms + command.days + 1) * command.day_ms
    version = replace(found.version, restored_until_ms=until_ms)
    counters.rows.put(found.row_key, encode_row(version))
    was_readable = found.version.restored_until_ms > counters.state.restores_end_ms
    counters.next_revision(bucket.space)
    append_feed_change(counters, bucket, command.key, version, "restore")
    if not was_readable:
        counters.next_revision(bucket.space)
        append_feed_change(counters, bucket, command.key, version, "restored")
    return ObjectRestored(until_ms, was_readable)


def _apply_lifecycle_action(counters: Counters, bucket: Bucket, expiry: Expiry) -> bool:
    """Apply one lifecycle action if its conditions still hold. Returns whether the action was applied."""
    if expiry.action == "upload":
        upload = find_upload(counters, bucket, expiry.key, expiry.upload_id)
        if not isinstance(upload, Failed):
            delete_upload(counters, upload)
        return not isinstance(upload, Failed)
    location = locate_object(bucket, expiry.key)
    if isinstance(location, Failed) or not 0 < expiry.revision <= REVISION_MAX:
        return False
    found = find_version_by_revision(counters, location, expiry.revision)
    if (
        found is None
        or not _has_required_tags(found, expiry)
        or awaits_replication(counters, bucket, location.key, expiry.revision)
    ):
        return False
    which: VersionSelector | None = VersionSelector(None if found.version.null else expiry.revision)
    if expiry.action == "current":
        holds, which = _is_current_version(counters, location, found) and not found.is_marker, None
    elif expiry.action == "noncurrent":
        holds = _has_successor_version(counters, location, expiry) and _has_enough_newer_versions(
            counters, location, found, expiry.newer
        )
    else:
        holds = found.is_marker and _has_only_one_version(counters, location)
    if expiry.storage_class:
        return holds and _transition_version(counters, location, found, expiry.storage_class)
    command = DeleteObject(bucket.name, expiry.key, which=which, owner=bucket.owner)
    return holds and not isinstance(delete_object(counters, bucket, command, send=False), Failed)


def _transition_version(counters: Counters, location: ObjectLocation, found: VersionRow, name: str) -> bool:
    """Transition a version to the storage class `name`, if that class is colder. Returns whether the class was
    changed."""
    bucket, storage_class = location.bucket, resolve_storage_class(counters, name)
    if isinstance(storage_class, Failed) or found.is_marker or check_feed_not_full(counters, bucket) is not None:
        return False
    if not is_colder_storage_class(name, storage_class_name(found.version)):
        return False
    counters.next_revision(bucket.space)
    moved = change_storage_class(counters, bucket, found.row_key, found.version, storage_class)
    append_feed_change(counters, bucket, location.key, moved, "transition")
    return True


# ---- conditions of lifecycle actions


def _has_same_lifecycle_rules(bucket: Bucket, lifecycle: int) -> bool:
    return bucket.lifecycle == lifecycle != 0


def _steward_owns_scan_range(counters: Counters, bucket: Bucket, number: int, command: ApplyExpiries) -> bool:
    scan = lifecycle_scan(counters.rows, bucket)
    if not 0 <= number < len(scan.ranges) or scan.ranges[number] is None:
        return False
    share = Share(command.epoch, slices_of_epoch(counters.rows, command.epoch))
    is_same_scan = command.step is None or command.step.began_ms == scan.began_ms
    return is_same_scan and share.has_slice(slice_of_scan_range(bucket.bucket_id, number, len(scan.ranges)))


def _is_due(counters: Counters, expiry: Expiry) -> bool:
    return expiry.due_ms <= counters.state.expiry_ms


def _has_required_tags(found: VersionRow, expiry: Expiry) -> bool:
    return expiry.tags.items() <= found.version.tags.items()


def _is_current_version(counters: Counters, location: ObjectLocation, found: VersionRow) -> bool:
    return counters.rows.first(location.versions, found.row_key) is None


def _has_successor_version(counters: Counters, location: ObjectLocation, expiry: Expiry) -> bool:
    """Return whether the newer version `expiry.successor` still exists.

    A version is never inserted between two others, so the expiring version has been noncurrent since that successor was
    created.
    """
    is_newer = expiry.revision < expiry.successor <= REVISION_MAX
    return is_newer and counters.rows.get(version_key(location.versions, expiry.successor)) is not None


def _has_enough_newer_versions(counters: Counters, location: ObjectLocation, found: VersionRow, newer: int) -> bool:
    """Return whether at least `newer` noncurrent versions, plus the current version, are newer than the version
    `found`."""
    if not 0 < newer <= limits_at_level(counters.state.level).newer_versions:
        return newer == 0
    return _count_rows(counters, location.versions, found.row_key, newer + 1) > newer


def _has_only_one_version(counters: Counters, location: ObjectLocation) -> bool:
    return _count_rows(counters, location.versions, versions_range_end(location.versions), 2) == 1


def _count_rows(counters: Counters, start: bytes, stop: bytes, limit: int) -> int:
    return sum(1 for _ in islice(counters.rows.scan(start, stop), limit))


# ---- progress


def _record_scan_progress(
    counters: Counters, bucket: Bucket, done: ExpiriesApplied, step: ScanStep | None, number: int | None
) -> None:
    scan, totals = lifecycle_scan(counters.rows, bucket), lifecycle_totals(counters.rows, bucket.space)
    if scan.cursor is None:  # the previous scan has finished, so this command starts a new scan
        scan = LifecycleScan(counters.state.expiry_ms, b"")
    skipped = done.skipped
    if step is not None:
        skipped += step.locked
        scan = _advance_scan_cursor(replace(scan, began_ms=step.began_ms, rows=scan.rows + step.rows), step, number)
    scan = replace(scan, expired=scan.expired + done.expired, moved=scan.moved + done.moved)
    _put_lifecycle_scan(counters, bucket, replace(scan, skipped=scan.skipped + skipped))
    totals = LifecycleTotals(
        changed_ms=counters.state.expiry_ms,
        rows=totals.rows + (0 if step is None else step.rows),
        expired=totals.expired + done.expired,
        skipped=totals.skipped + skipped,
        moved=totals.moved + done.moved,
    )
    counters.rows.put(space_key(bucket.space, Kind.LIFECYCLE_TOTALS), encode_row(totals))


def _advance_scan_cursor(scan: LifecycleScan, step: ScanStep, number: int | None) -> LifecycleScan:
    """Return the scan with its cursor, or the cursor of its range `number`, moved to the position in `step`.

    A scan that is divided into ranges keeps its overall cursor, so that a steward of an earlier release can continue
    the scan alone.
    """
    if number is None:
        return replace(scan, cursor=step.cursor, ranges=() if step.cursor is None else step.ranges)
    ranges = (*scan.ranges[:number], step.cursor, *scan.ranges[number + 1 :])
    return replace(scan, cursor=None, ranges=()) if ranges.count(None) == len(ranges) else replace(scan, ranges=ranges)


def _put_lifecycle_scan(counters: Counters, bucket: Bucket, scan: LifecycleScan) -> None:
    counters.rows.put(bucket_key(bucket.space, bucket.bucket_id, Kind.LIFECYCLE_SCAN), encode_row(scan))
