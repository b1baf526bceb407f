"""The row keys and lookups of S3 Inventory configurations and reports. Only reads rows."""

import msgspec

from metaraft.protocol.inventory import DUE_AHEAD_MS_MAX, INVENTORY_NAME_PATTERN, Inventory, InventoryReportRow
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import Failed, refused
from metaraft.rows.lookups import read_cluster_state, rows_with_prefix
from metaraft.rows.schema import Kind, Reader, bucket_key, prefix_range_end, space_key

_NUMBER_BYTES = 8

decode_inventory = msgspec.msgpack.Decoder(Inventory).decode


def inventory_key(bucket: Bucket, name: str = "") -> bytes:
    """Return the row key of an inventory. Without a name, return the key prefix of all inventories of the bucket."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.INVENTORY) + name.encode()


def inventory_due_key(bucket: Bucket, name: str, due_ms: int) -> bytes:
    """Return the key of the row that indexes an inventory by the time at which it is due."""
    numbers = due_ms.to_bytes(_NUMBER_BYTES) + bucket.bucket_id.to_bytes(_NUMBER_BYTES)
    return space_key(bucket.space, Kind.INVENTORY_DUE) + numbers + name.encode()


def report_file_key(bucket: Bucket, report: InventoryReportRow, number: int) -> bytes:
    """Return the key of the row that records one data file of a running inventory report."""
    numbers = report.revision.to_bytes(_NUMBER_BYTES) + number.to_bytes(_NUMBER_BYTES)
    return space_key(bucket.space, Kind.REPORT_FILE) + numbers


def inventories_of(rows: Reader, bucket: Bucket) -> list[Inventory]:
    """Return all inventories of a bucket, sorted by name."""
    return [decode_inventory(value) for _, value in rows_with_prefix(rows, inventory_key(bucket))]


def find_inventory(rows: Reader, bucket: Bucket, name: str) -> Inventory | Failed:
    """Return a bucket's inventory with this name, or the error NoSuchInventory if there is none."""
    row = rows.get(inventory_key(bucket, name)) if INVENTORY_NAME_PATTERN.fullmatch(name) else None
    if row is None:
        return refused("NoSuchInventory", f"the bucket {bucket.name!r} has no inventory {name[:100]!r}")
    return decode_inventory(row)


def find_running_report(
    rows: Reader, bucket: Bucket, name: str, revision: int
) -> tuple[Inventory, InventoryReportRow] | Failed:
    """Return an inventory and its running report, which must have this revision.

    Returns the error NoSuchInventory if the inventory does not exist, and ReportChanged if that report is not running.
    """
    found = find_inventory(rows, bucket, name)
    if isinstance(found, Failed):
        return found
    return (found, found.running) if found.running and found.running.revision == revision else report_changed_error()


def report_changed_error() -> Failed:
    return refused("ReportChanged", "the inventory or its report has changed since it was read")


def first_inventory_due_ms(rows: Reader, space: int) -> int | None:
    """Return the earliest time at which any inventory is due, or None if none is scheduled."""
    start = space_key(space, Kind.INVENTORY_DUE)
    if (first := rows.first(start, prefix_range_end(start))) is None:
        return None
    too_late = start + (read_cluster_state(rows).date_ms + DUE_AHEAD_MS_MAX + 1).to_bytes(_NUMBER_BYTES)
    return (
        0 if rows.first(too_late, prefix_range_end(start)) else int.from_bytes(first[0][len(start) :][:_NUMBER_BYTES])
    )
