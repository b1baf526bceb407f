"""Lists inventories, and the files of a running inventory report. Only reads rows."""

from itertools import islice

import msgspec

from metaraft.protocol.inventory import INVENTORIES_MAX, ReportFile
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.inventory import (
    GetInventories,
    GetReportFiles,
    InventoriesFound,
    ListInventories,
    ReportFilesFound,
)
from metaraft.protocol.results import Failed
from metaraft.query.key_ranges import scan_prefix_after_cursor
from metaraft.rows.inventory import decode_inventory, find_running_report, inventories_of, report_file_key
from metaraft.rows.lookups import decode_bucket
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, Reader, kind_prefix, space_key

_CURSOR_BYTES_MAX = 255  # longer than any valid cursor, but below the size limit of a row key

_decode_file = msgspec.msgpack.Decoder(ReportFile).decode


def get_inventories(rows: Reader, bucket: Bucket, _query: GetInventories, _rows_max: int) -> InventoriesFound:
    """Return all inventories of a bucket. `INVENTORIES_MAX` bounds the number of rows read."""
    return InventoriesFound(tuple((bucket, one) for one in inventories_of(rows, bucket)))


def list_inventories(rows: Reader, space: int, query: ListInventories, _rows_max: int) -> InventoriesFound:
    """Return one page of the inventories of all buckets."""
    start, found = space_key(space, Kind.INVENTORY), []
    page = [*islice(scan_prefix_after_cursor(rows, start, query.cursor[:_CURSOR_BYTES_MAX]), INVENTORIES_MAX)]
    for key, value in page:
        row = rows.get(kind_prefix(Kind.BUCKET) + key[1:VERSION_HEAD_BYTES])
        assert row is not None, "an inventory row must belong to an existing bucket"
        found.append((decode_bucket(row), decode_inventory(value)))
    return InventoriesFound(tuple(found), page[-1][0][len(start) :] if len(page) == INVENTORIES_MAX else None)


def get_report_files(rows: Reader, bucket: Bucket, query: GetReportFiles, _rows_max: int) -> ReportFilesFound | Failed:
    """Return the files of a running inventory report. `REPORT_FILES_MAX` bounds the number of rows read."""
    found = find_running_report(rows, bucket, query.name, query.revision)
    if isinstance(found, Failed):
        return found
    _, report = found
    files = rows.scan(report_file_key(bucket, report, 0), report_file_key(bucket, report, report.files))
    return ReportFilesFound(tuple(_decode_file(value) for _, value in files))
