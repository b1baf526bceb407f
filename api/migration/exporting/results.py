"""The plan and the report of an export."""

from dataclasses import dataclass, field

from api.migration.importing.report import Report, ReportedItems
from api.migration.importing.run import BucketSizes


@dataclass(slots=True)
class BucketPlan(BucketSizes):
    """What an export of one bucket would do. `name` is the bucket's name at the target.

    `objects` and `bytes` count what is still to be sent. `surplus` counts the versions that exist only at the target,
    and `kept` counts those of them that `--delete` does not remove. `retagged` counts the otherwise equal versions
    whose tags differ in the listings.
    """

    equal: int = 0
    retagged: int = 0
    surplus: int = 0
    kept: int = 0


@dataclass(slots=True)
class Plan:
    """What an export would do.

    * `surplus_versions` lists the versions that exist only at the target, and `surplus` everything else that exists
      only there. With `--delete`, both list only what is removed, and `kept` lists the rest.
    * `weakened` lists the target's protections that are weakened or removed.
    * `changed` lists the settings, users, groups, policies and keys to create or replace.
    * `left_out` lists what the target does not get.
    * `failed` lists what cannot be compared or sent.
    """

    buckets: list[BucketPlan] = field(default_factory=list)
    surplus_versions: ReportedItems = field(default_factory=ReportedItems)
    surplus: ReportedItems = field(default_factory=ReportedItems)
    changed: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    failed: ReportedItems = field(default_factory=ReportedItems)
    kept: ReportedItems = field(default_factory=ReportedItems)
    weakened: dict[str, str] = field(default_factory=dict)


class ExportReport(Report):
    """The counters of an export. `kept` lists the versions that `--delete` has not removed, and `weakened` lists the
    target's protections that the export has weakened. `expiring` lists the buckets in which the target keeps other
    lifecycle rules that delete objects. `omitted` counts the older versions and delete markers that a target without
    versioning does not get."""

    def __init__(self) -> None:
        super().__init__()
        self.kept = ReportedItems()
        self.weakened: dict[str, str] = {}
        self.expiring: list[str] = []
        self.omitted = 0

    @property
    def has_current_objects(self) -> bool:
        """Whether all objects were copied, except for the `omitted` versions."""
        has_failed = self.failed.count or self.conflicts.count
        return not has_failed and self.count.present + self.omitted == self.count.source

    def add_note(self, line: str) -> None:
        """Report a difference that does not make the export incomplete, unless it is already reported."""
        if line not in self.differences:
            self.differences.append(line)
