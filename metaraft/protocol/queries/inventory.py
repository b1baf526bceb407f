"""Queries on inventories and the files of their running reports."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.inventory import Inventory, ReportFile
from metaraft.protocol.model import Bucket


class InventoriesFound(msgspec.Struct, frozen=True, tag="inventories_found"):
    """Inventories with their buckets, by bucket id and name. `cursor` is None at the end."""

    inventories: tuple[tuple[Bucket, Inventory], ...]
    cursor: bytes | None = None


class GetInventories(Query[InventoriesFound], frozen=True, tag="get_inventories"):
    """All inventories of a bucket. Refused: NoSuchBucket."""

    bucket: str


class ListInventories(Query[InventoriesFound], frozen=True, tag="list_inventories"):
    """One page of the inventories of all buckets."""

    cursor: bytes = b""


class ReportFilesFound(msgspec.Struct, frozen=True, tag="report_files_found"):
    files: tuple[ReportFile, ...]


class GetReportFiles(Query[ReportFilesFound], frozen=True, tag="get_report_files"):
    """The files of a running report, in order. Refused: NoSuchBucket, NoSuchInventory, ReportChanged."""

    bucket: str
    name: str
    revision: int


type InventoryQuery = GetInventories | ListInventories | GetReportFiles
type InventoryResult = InventoriesFound | ReportFilesFound
