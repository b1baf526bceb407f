"""Stores the S3 Inventory configurations of buckets, and tracks the progress of their reports. Does no I/O.

A report reads a bucket snapshot. The command that starts the report takes that snapshot, and each command that ends the
report removes it. So a steward that crashes leaves no snapshot behind.
"""

from msgspec.structs import replace

from cluster.limits import KIB
from metaraft.protocol.bucket_snapshots import SCHEDULED_LABEL_PREFIX
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.bucket_snapshots import RemoveSnapshot
from metaraft.protocol.commands.inventory import (
    AdvanceInventoryReport,
    FailInventoryReport,
    FinishInventoryReport,
    SetInventory,
    StartInventoryReport,
)
from metaraft.protocol.inventory import (
    DUE_AHEAD_MS_MAX,
    INVENTORIES_MAX,
    INVENTORY_NAME_PATTERN,
    REPORT_FILES_MAX,
    Inventory,
    InventoryDefinition,
    InventoryReportRow,
)
from metaraft.protocol.locks import DAY_MS
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.inventory import (
    find_inventory,
    find_running_report,
    inventories_of,
    inventory_due_key,
    inventory_key,
    report_changed_error,
    report_file_key,
)
from metaraft.state.bucket_snapshots.snapshots import reload_bucket, remove_snapshot, take_snapshot
from metaraft.state.counters import Counters

RETRY_STEP_MS = 10_000
"""How long to wait before retrying a failed step of an inventory report."""

RETRY_REPORT_MS = 3_600_000
"""How long the steps of a report may keep failing before the report is aborted and its snapshot removed. This is also
the delay before the report is retried."""

_DEFINITION_BYTES_MAX = 32 * KIB  # small enough that all inventories of a bucket fit in one response
_TEXT_CHARACTERS_MAX = 2000
_VALID_OBJECT_COUNTS = range(1 << 32)
_FIRST_SUNDAY_MS = 3 * DAY_MS


def set_inventory(counters: Counters, bucket: Bucket, command: SetInventory) -> Result:
    """Store or remove an inventory configuration of a bucket."""
    found, new = find_inventory(counters.rows, bucket, command.name), command.definition
    old = None if isinstance(found, Failed) else found
    if new is None:
        return Done(counters.revision(bucket.space)) if old is None else _replace_inventory(counters, bucket, old, None)
    if (
        not INVENTORY_NAME_PATTERN.fullmatch(command.name)
        or new.every_days not in (0, 1, 7)
        or len(encode_row(new)) > _DEFINITION_BYTES_MAX
    ):
        return refused("InvalidArgument", "the inventory has an invalid id or period, or is too large")
    if old is None and len(inventories_of(counters.rows, bucket)) >= INVENTORIES_MAX:
        return refused("TooManyConfigurations", f"a bucket has at most {INVENTORIES_MAX} inventories")
    if old is not None and not old.error and replace(old.definition, starter=new.starter) == new:
        return _replace_inventory(counters, bucket, old, replace(old, definition=new))
    last = None if old is None else old.last
    return _replace_inventory(
        counters, bucket, old, Inventory(command.name, new, 0 if new.every_days else None, last=last)
    )


def start_inventory_report(counters: Counters, bucket: Bucket, command: StartInventoryReport) -> Result:
    """Start an inventory report, and take the bucket snapshot that it reads."""
    old, date_ms = find_inventory(counters.rows, bucket, command.name), counters.state.date_ms
    if isinstance(old, Failed):
        return old
    if old.running is not None:
        return refused("ReportRunning", f"a report of the inventory {old.name!r} is being made; wait for its end")
    if command.if_due and not old.is_due(date_ms, DUE_AHEAD_MS_MAX if counters.state.level < 7 else None):
        return report_changed_error()
    taken = take_snapshot(counters, bucket, _report_snapshot_label(counters.revision(bucket.space) + 1))
    if isinstance(taken, Failed):
        return taken
    report = InventoryReportRow(taken.snapshot.revision, date_ms, date_ms)
    _replace_inventory(counters, bucket, old, Inventory(old.name, old.definition, 0, report, old.last))
    return Done(report.revision)


def advance_inventory_report(counters: Counters, bucket: Bucket, command: AdvanceInventoryReport) -> Result:
    """Advance the cursor of an inventory report, and record the data file that the step has written, if any."""
    found = find_running_report(counters.rows, bucket, command.name, command.revision)
    if isinstance(found, Failed):
        return found
    old, report = found
    if report.after != command.after:
        return report_changed_error()
    if (file := command.file) is not None:
        if report.files == REPORT_FILES_MAX or file.objects not in _VALID_OBJECT_COUNTS:
            return refused(
                "ReportTooLarge", f"a report has at most {REPORT_FILES_MAX} files; use one inventory per prefix"
            )
        counters.rows.insert(report_file_key(bucket, report, report.files), encode_row(file))
        report = replace(report, files=report.files + 1, objects=report.objects + file.objects)
    report = replace(report, after=command.until, changed_ms=counters.state.date_ms)
    return _replace_inventory(counters, bucket, old, Inventory(old.name, old.definition, 0, report, old.last))


def finish_inventory_report(counters: Counters, bucket: Bucket, command: FinishInventoryReport) -> Result:
    """Mark an inventory report as finished after its manifest has been stored, and schedule the next report."""
    found = find_running_report(counters.rows, bucket, command.name, command.revision)
    if isinstance(found, Failed):
        return found
    old, report = found
    last = replace(report, manifest=command.manifest[:_TEXT_CHARACTERS_MAX], changed_ms=counters.state.date_ms)
    due_ms = _next_report_due_ms(old.definition, report.created_ms)
    return _replace_inventory(counters, bucket, old, Inventory(old.name, old.definition, due_ms, last=last))


def record_report_failure(counters: Counters, bucket: Bucket, command: FailInventoryReport) -> Result:
    """Record the error of an inventory report, and schedule the next attempt."""
    old, date_ms = find_inventory(counters.rows, bucket, command.name), counters.state.date_ms
    if isinstance(old, Failed):
        return old
    report = old.running
    if command.revision != (0 if report is None else report.revision) or old.due_ms is None:
        return report_changed_error()
    new = replace(old, error=command.error[:_TEXT_CHARACTERS_MAX], error_ms=old.error_ms or date_ms)
    if not command.is_final and date_ms < new.error_ms + RETRY_REPORT_MS:
        return _replace_inventory(counters, bucket, old, replace(new, due_ms=date_ms + RETRY_STEP_MS))
    due_ms = _next_report_due_ms(old.definition, date_ms)
    # Only an inventory report that has written no files is retried hourly, so that retries do not fill the destination
    # bucket with partial reports.
    if due_ms is not None and (report is None or not report.files):
        due_ms = min(due_ms, date_ms + RETRY_REPORT_MS)
    return _replace_inventory(counters, bucket, old, replace(new, due_ms=due_ms, running=None))


def abort_running_reports(counters: Counters, bucket: Bucket) -> Bucket:
    """Abort the running inventory reports of an empty bucket, because their snapshots would prevent its deletion.

    The reports stay due, in case the deletion fails. Returns the updated bucket.
    """
    for old in inventories_of(counters.rows, bucket):
        if old.running is not None:
            _replace_inventory(counters, bucket, old, replace(old, running=None))
    return reload_bucket(counters, bucket)


def drop_inventories(counters: Counters, bucket: Bucket) -> None:
    """Delete the inventories of a bucket that is being deleted."""
    for old in inventories_of(counters.rows, bucket):
        _replace_inventory(counters, bucket, old, None)


def _replace_inventory(counters: Counters, bucket: Bucket, old: Inventory | None, new: Inventory | None) -> Done:
    """Replace the rows of the inventory `old` with the rows of `new`. Either may be None.

    If that ends a running report, also delete the report's snapshot and the rows that list its files.
    """
    rows = counters.rows
    if old is not None:
        rows.delete(inventory_key(bucket, old.name))
        if old.due_ms is not None:
            rows.delete(inventory_due_key(bucket, old.name, old.due_ms))
        if old.running is not None and (new is None or new.running is None):
            for number in range(old.running.files):
                rows.delete(report_file_key(bucket, old.running, number))
            # Errors are ignored. Removing the snapshot fails if a user has already removed it, or has started a job
            # that reads it.
            remove_snapshot(
                counters,
                reload_bucket(counters, bucket),
                RemoveSnapshot(bucket.name, _report_snapshot_label(old.running.revision)),
            )
    if new is not None:
        rows.insert(inventory_key(bucket, new.name), encode_row(new))
        if new.due_ms is not None:
            rows.insert(inventory_due_key(bucket, new.name, new.due_ms), b"")
    return Done(counters.next_revision(bucket.space))


def _report_snapshot_label(revision: int) -> str:
    return f"{SCHEDULED_LABEL_PREFIX}inventory-{revision}"


def _next_report_due_ms(definition: InventoryDefinition, date_ms: int) -> int | None:
    """Return when the next report is due, or None if the inventory has no schedule.

    As in S3, daily reports are due at the next midnight UTC, and weekly reports at the start of the next Sunday.
    """
    period_ms = definition.every_days * DAY_MS
    return date_ms - (date_ms - _FIRST_SUNDAY_MS) % period_ms + period_ms if period_ms else None
