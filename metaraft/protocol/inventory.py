"""The values of inventories. An inventory is a setting of a bucket, and a report is one list of its objects. Pure."""

import re

import msgspec

from metaraft.protocol.jobs import Starter
from metaraft.protocol.locks import DAY_MS

INVENTORIES_MAX = 100
"""Inventories of one bucket. S3 lists as many on one page."""

FILES_MAX = 10_000
"""Files of one report. One query returns their rows, and one command deletes them."""

NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")
"""S3's rule for the id of an inventory."""

AHEAD_MS_MAX = 8 * DAY_MS
"""Work that is due even later was planned by a clock that was ahead, and is due at once."""

type Position = tuple[str, int | None]
"""Where a listing continues: after a key, or after the version of that key with this revision."""


class Definition(msgspec.Struct, frozen=True, array_like=True):
    """The `configuration` as the API encodes it, and the caller with whose permissions reports are made. `every_days`
    is 1 or 7, or 0 if reports are only made on request."""

    configuration: bytes
    starter: Starter
    every_days: int


class ReportFile(msgspec.Struct, frozen=True, array_like=True):
    """A stored file of a report, with one line for each of its `objects`."""

    md5: bytes
    size: int
    objects: int


class Report(msgspec.Struct, frozen=True, array_like=True):
    """A report of the snapshot with this `revision`. `after` is None when all objects are listed. A complete report
    has its `manifest`, as `BUCKET/KEY`."""

    revision: int
    created_ms: int
    changed_ms: int
    after: Position | None = ("", None)
    files: int = 0
    objects: int = 0
    manifest: str = ""


class Inventory(msgspec.Struct, frozen=True, array_like=True):
    """An INVENTORY row. From the date `due_ms` on the steward has work, and 0 means at once. `last` is the newest
    complete report. `error` says why the latest step has failed; steps have failed since `error_ms`."""

    name: str
    definition: Definition
    due_ms: int | None = None
    running: Report | None = None
    last: Report | None = None
    error: str = ""
    error_ms: int = 0

    def is_due(self, date_ms: int) -> bool:
        return self.due_ms is not None and not date_ms < self.due_ms <= date_ms + AHEAD_MS_MAX
