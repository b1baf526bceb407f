"""Reads the S3 Inventory configurations of a bucket, and waits for an inventory report."""

import time
from collections.abc import Callable
from urllib.parse import quote

from api.protocols.rest.inventory_schema import InventoryEntry, InventoryList, ReportEntry, ReportStarted
from cluster.errors import Refused, suppress_refused
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path

POLL_S = 0.25


def inventory_path(bucket: str, name: str) -> str:
    return f"{bucket_path(bucket)}/inventories/{quote(name, safe='')}"


def list_inventories(client: HttpClient, bucket: str) -> list[InventoryEntry]:
    """Return all inventory configurations of a bucket."""
    return decode(client.call("GET", f"{bucket_path(bucket)}/inventories"), InventoryList).inventories


def find_inventory(client: HttpClient, bucket: str, name: str) -> InventoryEntry:
    """Return a bucket's inventory with this name. Raises Refused (NoSuchInventory) if there is none."""
    return decode(client.call("GET", inventory_path(bucket, name)), InventoryEntry)


def run_inventory_report(
    client: HttpClient, bucket: str, name: str, on_progress: Callable[[InventoryEntry], None]
) -> ReportEntry:
    """Start an inventory report, wait for it, and return it. `on_progress` is called with each progress update.

    A report that is already running reflects an older state, so this first waits for that report to finish. Raises
    Refused (ReportFailed) if the report fails.
    """
    started: ReportStarted | None = None
    while True:
        entry = find_inventory(client, bucket, name)
        if started is not None and entry.last is not None and entry.last.id >= started.id:
            return entry.last
        if entry.running is not None:
            on_progress(entry)
            time.sleep(POLL_S)
        elif started is not None:
            raise Refused("ReportFailed", entry.error or "the inventory was changed before the report was complete")
        else:
            with suppress_refused("ReportRunning"):
                started = decode(client.call("POST", f"{inventory_path(bucket, name)}/reports"), ReportStarted)
