"""Checks that the rows of inventories agree with each other and with the buckets. Pure reads."""

from collections.abc import Iterator

from metaraft.rows.inventory import due_key, file_key, inventories_of, inventory_key
from metaraft.rows.lookups import decode_bucket, rows_below
from metaraft.rows.schema import Kind, Reader, space_key


def wrong_inventory_rows(rows: Reader, space: int) -> Iterator[str]:
    """A sentence for each row that is missing or left over."""
    expected = set()
    for bucket in [decode_bucket(value) for _, value in rows_below(rows, space_key(space, Kind.BUCKET))]:
        for one in inventories_of(rows, bucket):
            expected.add(inventory_key(bucket, one.name))
            if one.due_ms is not None:
                expected.add(due_key(bucket, one.name, one.due_ms))
            if one.running is not None:
                expected.update(file_key(bucket, one.running, number) for number in range(one.running.files))
    kinds = (Kind.INVENTORY, Kind.INVENTORY_DUE, Kind.REPORT_FILE)
    found = {key for kind in kinds for key, _ in rows_below(rows, space_key(space, kind))}
    for key in sorted(expected ^ found):
        yield f"the {Kind(key[0]).name} row {key[1:].hex()} is {'left over' if key in found else 'missing'}"
