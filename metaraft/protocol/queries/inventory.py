"""Queries on inventories and the files of their running reports."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.inventory import Inventory, ReportFile
from metaraft.protocol.model import Bucket


class InventoriesFound(msgspec.Struct, frozen=True, tag="inventories_found"):
    """One page of inventories with their buckets, sorted by bucket id and name. `cursor` is None on the last page."""

    inventories: tuple[tuple[Bucket, Inventory], ...]
    cursor: bytes | None = None


class GetInventories(Query[InventoriesFound], frozen=True, tag="get_inventories"):
    """Read all inventories of a bucket. Refused: NoSuchBucket."""

    bucket: str


class ListInventories(Query[InventoriesFound], frozen=True, tag="list_inventories"):
    """List one page of the inventories of all buckets."""

    cursor: bytes = b""


class ReportFilesFound(msgspec.Struct, frozen=True, tag="report_files_found"):
    files: tuple[ReportFile, ...]


class GetReportFiles(Query[ReportFilesFound], frozen=True, tag="get_report_files"):
    """List the files of a running inventory report, in order. Refused: NoSuchBucket, NoSuchInventory, ReportChanged."""

    bucket: str
    name: str
    revision: int


type InventoryQuery = GetInventories | ListInventories | GetReportFiles
type InventoryResult = InventoriesFound | ReportFilesFound
