"""Answers the query for the backup records. Only reads rows."""

from metaraft.protocol.queries.backups import BackupsFound, ListBackups
from metaraft.rows.backups import all_backup_records, fail_abandoned_run
from metaraft.rows.lookups import decode_space, read_cluster_state
from metaraft.rows.schema import Reader, space_key, unreferenced_chunk_key


def list_backups(rows: Reader, space: int, _query: ListBackups, _rows_max: int) -> BackupsFound:
    state, row = read_cluster_state(rows), rows.get(space_key(space))
    records = tuple(fail_abandoned_run(record, state) for record in all_backup_records(rows, space))
    horizon = 0 if row is None else decode_space(row).horizon
    withholding = tuple(
        record.destination
        for record in records
        if (run := record.running) is not None
        and run.full
        and run.revision < horizon
        and rows.first(
            unreferenced_chunk_key(space, run.revision, b"", b""), unreferenced_chunk_key(space, horizon, b"", b"")
        )
        is not None
    )
    return BackupsFound(records, state.date_ms, withholding)
