"""Data types for bucket inventories. An inventory is a setting of a bucket, and a report is one list of the bucket's
objects. Does no I/O."""

import re

import msgspec

from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.jobs import JobStarter
from metaraft.protocol.locks import DAY_MS

INVENTORIES_MAX = 100
"""The maximum number of inventories of one bucket, which is the number that S3 lists on one page."""

REPORT_FILES_MAX = 10_000
"""The maximum number of files of one inventory report. A single query returns their rows, and a single command deletes
them."""

INVENTORY_NAME_PATTERN = re.compile(r"[A-Za-z0-9._-]{1,64}")
"""The syntax that S3 requires for the id of an inventory."""

DUE_AHEAD_MS_MAX = 8 * DAY_MS
"""How far in the future inventory work can plausibly be due. A later due time must have come from a clock that ran
ahead, so that work is treated as due immediately."""

type Position = tuple[str, int | None]
"""Where a listing continues: after a key, or after the version of that key with this revision."""


class InventoryDefinition(msgspec.Struct, frozen=True, array_like=True):
    """The definition of an inventory. `configuration` is encoded by the API, and reports are made with the permissions
    of `starter`. `every_days` is 1 or 7, or 0 if reports are only made on request."""

    configuration: bytes
    starter: JobStarter
    every_days: int


class ReportFile(msgspec.Struct, frozen=True, array_like=True):
    """One data file of an inventory report. `objects` is the number of objects that it lists, one per line."""

    md5: bytes
    size: int
    objects: int


class InventoryReportRow(msgspec.Struct, frozen=True, array_like=True):
    """An inventory report, which lists the bucket snapshot with this `revision`. `after` is where the listing
    continues, or None once all objects are listed. `manifest` is the location (`BUCKET/KEY`) of the manifest of a
    complete report."""

    revision: int
    created_ms: int
    changed_ms: int
    after: Position | None = ("", None)
    files: int = 0
    objects: int = 0
    manifest: str = ""


class Inventory(msgspec.Struct, frozen=True, array_like=True):
    """The stored state of one inventory (an INVENTORY row).

    `due_ms` is the time from which the steward has work to do; 0 means immediately. `last` is the newest complete
    report. `error` is the reason why the latest step failed, and `error_ms` is the time since which steps have been
    failing.
    """

    name: str
    definition: InventoryDefinition
    due_ms: int | None = None
    running: InventoryReportRow | None = None
    last: InventoryReportRow | None = None
    error: str = ""
    error_ms: int = 0

    def is_due(self, date_ms: int, ahead_ms: int | None = None) -> bool:
        """Return whether there is work at `date_ms`. None is scheduled more than `ahead_ms` ahead, which by default is
        one period."""
        ahead_ms = ahead_ms or max(1, self.definition.every_days) * DAY_MS + TOLERANCE_MS
        return self.due_ms is not None and not date_ms < self.due_ms <= date_ms + ahead_ms
