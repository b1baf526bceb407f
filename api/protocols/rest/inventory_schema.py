"""The JSON of inventories."""

import msgspec

from api.core.operations.inventory.configuration import InventoryConfiguration


class ReportEntry(msgspec.Struct):
    """A report of the bucket as it was at the time `created`. A later report has a higher `id`. A complete report has
    a `manifest`, as `BUCKET/KEY`."""

    id: int
    created: str
    objects: int
    files: int
    manifest: str | None


class InventoryEntry(msgspec.Struct):
    """An inventory, whose reports are made with the permissions of `user`. `last` is its newest complete report, and
    `next` the time of the next attempt. `error` says why the latest attempt has failed, or why the running report
    waits."""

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
