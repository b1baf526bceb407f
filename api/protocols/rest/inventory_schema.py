"""The JSON types for inventories."""

import msgspec

from api.core.operations.inventory.configuration import InventoryConfiguration


class ReportEntry(msgspec.Struct):
    """An inventory report of the bucket as it was at the time `created`. Later reports have higher ids. `manifest` is
    the `BUCKET/KEY` of the manifest, once the report is complete."""

    id: int
    created: str
    objects: int
    files: int
    manifest: str | None


class InventoryEntry(msgspec.Struct):
    """An inventory. Its reports are generated with the permissions of `user`. `last` is the newest complete report, and
    `next` is the time of the next attempt. `error` explains why the latest attempt failed, or why the running report is
    waiting."""

    configuration: InventoryConfiguration
    user: str
    running: ReportEntry | None
    last: ReportEntry | None
    next: str | None
    error: str | None


class InventoryList(msgspec.Struct):
    inventories: list[InventoryEntry]


class ReportStarted(msgspec.Struct):
    id: int
