"""Compares the GIVEN_ID rows with the versions that they lead to. Pure reads."""

from collections.abc import Iterator

from metaraft.rows.lookups import decode_version, rows_below
from metaraft.rows.schema import Kind, Reader, space_key
from metaraft.rows.version_ids import given_id_key


def wrong_id_rows(rows: Reader, space: int) -> Iterator[str]:
    """Describes the rows that are missing or left over."""
    needed = found = 0
    for kind in (Kind.VERSION, Kind.PAST):
        for row_key, value in rows_below(rows, space_key(space, kind)):
            if (key := given_id_key(row_key, decode_version(value))) is not None:
                needed += 1
                found += rows.get(key) is not None
    if found < needed:
        yield f"versions that cannot be found by their ids: {needed - found}"
    if extra := sum(1 for _ in rows_below(rows, space_key(space, Kind.GIVEN_ID))) - found:
        yield f"ids without a version: {extra}"
