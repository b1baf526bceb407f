"""Applies the commands that record backup runs and schedules. Does no I/O.

While a full backup runs, its record also keeps garbage collection from deleting the chunks that the backup needs.
Backup records exist from feature level 4 on.
"""

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.backups import (
    BACKUP_INTERVAL_S_MAX,
    DESTINATION_BYTES_MAX,
    DESTINATIONS_MAX,
    TEXT_CHARACTERS_MAX,
    BackupRecord,
    BackupRun,
    ForgetBackup,
    RecordBackupCleanupError,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.backups import (
    all_backup_records,
    backup_record_key,
    fail_abandoned_run,
    put_backup_record,
    with_finished_run,
)
from metaraft.rows.pause import is_paused
from metaraft.rows.schema import REVISION_MAX
from metaraft.state.counters import Counters


def start_backup(counters: Counters, space: int, command: StartBackup) -> Result:
    """Record the start of a backup run. If several hosts try to start the same scheduled run, only the first
    succeeds."""
    record, state = _load_backup_record(counters, space, command.destination), counters.state
    is_ahead = state.level >= 7 and record.is_schedule_ahead(state.date_ms)
    is_due = record.running is None and record.due_ms is not None and (record.due_ms <= state.date_ms or is_ahead)
    if command.scheduled and (not is_due or is_paused(counters.rows)):
        return refused("BackupNotDue", "no scheduled run to this destination is due")
    if failed := _ensure_backup_record_fits(counters, space, command.destination):
        return failed
    revision = counters.next_revision(space)
    run = BackupRun(revision, command.host[:TEXT_CHARACTERS_MAX], command.full, state.date_ms, state.state_time_ms)
    put_backup_record(counters.rows, space, replace(record, running=run))
    return Done(revision)


def record_backup_progress(counters: Counters, space: int, command: ReportBackup) -> Result:
    """Record the progress or the end of a backup run.

    Metadata-only backups often have a date in their file name, so each has a new destination. Only the record of the
    latest such backup is kept.
    """
    record, state = _load_backup_record(counters, space, command.destination), counters.state
    if record.running is None or record.running.revision != command.revision:
        if record.failed is not None and record.failed.revision == command.revision:
            return refused("BackupEnded", f"the cluster has ended this backup: {record.failed.message}")
        return refused("BackupEnded", "a later backup to the same destination has replaced this one")
    run = replace(record.running, renewed_ms=state.state_time_ms, progress=command.progress)
    if command.ended:
        code, message = command.code[:TEXT_CHARACTERS_MAX], command.message[:TEXT_CHARACTERS_MAX]
        record = with_finished_run(record, replace(run, ended_ms=state.date_ms, code=code, message=message))
        for other in () if code or run.full else _load_backup_records(counters, space):
            if not (other.schedule or other.running or any(one.full for one in (other.good, other.failed) if one)):
                counters.rows.delete(backup_record_key(space, other.destination))
    else:
        record = replace(record, running=run)
    put_backup_record(counters.rows, space, record)
    return Done(counters.revision(space))


def set_backup_schedule(counters: Counters, space: int, command: SetBackupSchedule) -> Result:
    """Set or remove the backup schedule of a destination."""
    record, schedule = _load_backup_record(counters, space, command.destination), command.schedule
    if schedule is None:
        if record.schedule is None:
            return refused("NoSuchSchedule", f"no backups to {command.destination[:200]!r} are scheduled")
        record = replace(record, schedule=None, scheduled_ms=0, failed=None, failures=0)
    elif not 0 < schedule.every_s <= BACKUP_INTERVAL_S_MAX or schedule.keep < 0:
        return refused("InvalidArgument", "a schedule has an interval of 1 second to 366 days, and no negative number")
    elif failed := _ensure_backup_record_fits(counters, space, command.destination):
        return failed
    else:
        record = replace(record, schedule=schedule, scheduled_ms=counters.state.date_ms)
    put_backup_record(counters.rows, space, record)
    return Done(counters.next_revision(space))


def record_backup_cleanup_error(counters: Counters, space: int, command: RecordBackupCleanupError) -> Result:
    """Store the reason why old backups were not removed, as the message of the destination's last successful run."""
    record = _load_backup_record(counters, space, command.destination)
    if record.good is not None:
        good = replace(record.good, message=command.message[:TEXT_CHARACTERS_MAX])
        put_backup_record(counters.rows, space, replace(record, good=good))
    return Done(counters.next_revision(space))


def forget_last_good_backup(counters: Counters, space: int, command: ForgetBackup) -> Result:
    """Remove the last successful run from the backup record of a destination. From level 8 on, a record without a
    schedule also loses its failed run."""
    record = _load_backup_record(counters, space, command.destination)
    if counters.state.level >= 8 and record.schedule is None:
        put_backup_record(counters.rows, space, replace(record, good=None, failed=None, failures=0))
    elif record.good is not None:
        put_backup_record(counters.rows, space, replace(record, good=None))
    return Done(counters.next_revision(space))


def oldest_full_backup_revision(counters: Counters, space: int) -> int:
    """Return the start revision of the oldest running full backup, or `REVISION_MAX` if none is running.

    A chunk that lost its last reference at this revision or later must not be marked as garbage.
    """
    runs = (record.running for record in _load_backup_records(counters, space))
    return min((run.revision for run in runs if run is not None and run.full), default=REVISION_MAX)


def mark_backups_outdated(counters: Counters, space: int, revision: int) -> None:
    """Mark the metadata-only backups that contain the object version with this metadata revision as outdated.

    The version was rewritten to other chunks, so these backups reference chunks that will be deleted.
    """

    def mark_outdated(run: BackupRun | None) -> BackupRun | None:
        if run is None or run.full or run.outdated_ms or run.revision < revision:
            return run
        return replace(run, outdated_ms=counters.state.date_ms)

    for record in all_backup_records(counters.rows, space):
        if (
            changed := replace(record, running=mark_outdated(record.running), good=mark_outdated(record.good))
        ) != record:
            put_backup_record(counters.rows, space, changed)


def _load_backup_records(counters: Counters, space: int) -> list[BackupRecord]:
    """Return all backup records, with abandoned runs marked as failed.

    The cluster clock (state time) never goes back, so a run that one command finds abandoned is also abandoned for all
    later commands.
    """
    return [fail_abandoned_run(record, counters.state) for record in all_backup_records(counters.rows, space)]


def _load_backup_record(counters: Counters, space: int, destination: str) -> BackupRecord:
    return next(
        (one for one in _load_backup_records(counters, space) if one.destination == destination),
        BackupRecord(destination),
    )


def _ensure_backup_record_fits(counters: Counters, space: int, destination: str) -> Failed | None:
    """Make sure that a backup record for `destination` can be stored, deleting the least useful record if necessary.

    Returns an error if the destination is invalid, or if the limit is reached and all other records are in use.
    """
    if not 0 < (size := len(destination.encode())) <= DESTINATION_BYTES_MAX:
        return refused("InvalidArgument", f"a destination has 1 to {DESTINATION_BYTES_MAX} bytes, not {size}")
    others = [record for record in _load_backup_records(counters, space) if record.destination != destination]
    if len(others) < DESTINATIONS_MAX:
        return None
    idle = [record for record in others if record.schedule is None and record.running is None]
    if not idle:
        return refused("TooManyDestinations", f"at most {DESTINATIONS_MAX} destinations have a schedule or a run")
    least = min(idle, key=lambda one: (False, 0) if one.good is None else (one.good.full, one.good.revision))
    counters.rows.delete(backup_record_key(space, least.destination))
    return None
