"""Checks the record of backups, and that the holds of full runs were kept. Pure reads."""

from collections.abc import Iterator

from metaraft.rows.backups import all_backups, backup_key, without_abandoned
from metaraft.rows.lookups import decode_chunk, state_of
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES, Kind, Reader, space_key, successor, zero_key


def wrong_backups(rows: Reader, space: int) -> Iterator[str]:
    """A sentence for each record that is wrong."""
    for record in all_backups(rows, space):
        name, run = record.destination, without_abandoned(record, state_of(rows)).running
        if rows.get(backup_key(space, name)) is None or (record.failed is None) != (record.failures == 0):
            yield f"the record of backups to {name!r} has a wrong key or a wrong count of failures"
        if run is not None and run.full and _has_garbage_since(rows, space, run.revision):
            yield f"the backup to {name!r} holds a chunk that is marked as garbage"


def _has_garbage_since(rows: Reader, space: int, revision: int) -> bool:
    held = rows.scan(zero_key(space, revision, b"", b""), successor(space_key(space, Kind.ZERO)))
    chunks = (rows.get(space_key(space, Kind.CHUNK) + key[-SCHEME_BYTES - CHUNK_ID_BYTES :]) for key, _ in held)
    return any(row is not None and decode_chunk(row).garbage for row in chunks)
