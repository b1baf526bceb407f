"""Commands that manage bucket inventories and their reports. Each may be refused with NoSuchBucket and NoSuchInventory.

A command that identifies a report by its `revision` is refused (ReportChanged) unless that report is running.
"""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.inventory import InventoryDefinition, Position, ReportFile


class SetInventory(Command[Done], frozen=True, tag="set_inventory"):
    """Store an inventory configuration, or remove it if `definition` is None.

    A changed configuration aborts the running report, and makes the next report due. Removing a missing inventory
    succeeds. Refused: InvalidArgument, TooManyConfigurations.
    """

    bucket: str
    name: str
    definition: InventoryDefinition | None

    level_min, heavy, grows = 4, True, False


class StartInventoryReport(Command[Done], frozen=True, tag="start_report"):
    """Start an inventory report by taking a snapshot of the bucket. The revision in the result identifies the report.

    Refused: ReportRunning, TooManySnapshots; ReportChanged if `if_due` is set and no report is due.
    """

    bucket: str
    name: str
    if_due: bool = False
    epoch: int = 0

    level_min, heavy, grows = 4, True, True


class AdvanceInventoryReport(Command[Done], frozen=True, tag="advance_report"):
    """Record that an inventory report has listed the objects from `after` to `until` in `file`. `file` is None if that
    range has no objects. Refused: ReportTooLarge."""

    bucket: str
    name: str
    revision: int
    after: Position
    until: Position | None
    file: ReportFile | None
    epoch: int = 0

    level_min, heavy, grows = 4, False, True

    @property
    def changed_keys(self) -> tuple[()]:
        return ()


class FinishInventoryReport(Command[Done], frozen=True, tag="finish_report"):
    """Finish an inventory report: record its manifest, and remove its snapshot."""

    bucket: str
    name: str
    revision: int
    manifest: str
    epoch: int = 0

    level_min, heavy, grows = 4, True, False


class FailInventoryReport(Command[Done], frozen=True, tag="fail_report"):
    """Record why a step of an inventory report has failed. The `revision` 0 means that no report could start.

    The report is aborted if `is_final` is set or the error has persisted for a long time. Otherwise the step is retried
    soon.
    """

    bucket: str
    name: str
    revision: int
    error: str
    is_final: bool
    epoch: int = 0

    level_min, heavy, grows = 4, True, False


type InventoryCommand = (
    SetInventory | StartInventoryReport | AdvanceInventoryReport | FinishInventoryReport | FailInventoryReport
)
