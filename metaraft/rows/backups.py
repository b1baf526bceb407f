"""The keys of the rows that record backups, and the functions on them that commands, queries and restores share. Does
no I/O."""

import msgspec
from msgspec.structs import replace

from metaraft.protocol.commands.backups import BACKUP_REPORT_TIMEOUT_MS, BackupRecord, BackupRun
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import Kind, Reader, Rows, State, space_key

_decode = msgspec.msgpack.Decoder(BackupRecord).decode


def backup_record_key(space: int, destination: str) -> bytes:
    return space_key(space, Kind.BACKUP) + destination.encode()


def all_backup_records(rows: Reader, space: int) -> list[BackupRecord]:
    """Return all backup records, sorted by destination."""
    return [_decode(value) for _, value in rows_with_prefix(rows, space_key(space, Kind.BACKUP))]


def put_backup_record(rows: Rows, space: int, record: BackupRecord) -> None:
    """Store a backup record, or delete its row if the record is empty."""
    key = backup_record_key(space, record.destination)
    if record != BackupRecord(record.destination):
        rows.put(key, encode_row(record))
    elif rows.get(key) is not None:
        rows.delete(key)


def with_finished_run(record: BackupRecord, run: BackupRun) -> BackupRecord:
    """Return the backup record updated with a run that has succeeded or failed."""
    if run.code:
        return replace(record, running=None, failed=run, failures=record.failures + 1)
    return replace(record, running=None, good=run, failed=None, failures=0)


def fail_abandoned_run(record: BackupRecord, state: State) -> BackupRecord:
    """Return the backup record with its running backup marked as failed, if that run has not reported progress in
    time."""
    run = record.running
    if run is None or (late_ms := state.state_time_ms - run.renewed_ms - BACKUP_REPORT_TIMEOUT_MS) < 0:
        return record
    message = f"the run on {run.host} has not reported for {BACKUP_REPORT_TIMEOUT_MS // 1000} s"
    return with_finished_run(
        record, replace(run, ended_ms=state.date_ms - late_ms, code="BackupAbandoned", message=message)
    )
