"""Commands on inventories and their reports. Each may be refused with NoSuchBucket and NoSuchInventory.

A command that names a report by its `revision` is refused (ReportChanged) unless that report is running.
"""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.inventory import Definition, Position, ReportFile


class SetInventory(Command[Done], frozen=True, tag="set_inventory"):
    """Store an inventory, or remove it. Another configuration ends the running report, and makes the next one due.
    Removing a missing inventory succeeds. Refused: InvalidArgument, TooManyConfigurations."""

    bucket: str
    name: str
    definition: Definition | None

    level_min, heavy = 4, True

    @property
    def grows(self) -> bool:
        return self.definition is not None


class StartReport(Command[Done], frozen=True, tag="start_report"):
    """Take the snapshot of a new report; the result has its revision. Refused: ReportRunning, TooManySnapshots;
    ReportChanged if it must be due and is not."""

    bucket: str
    name: str
    if_due: bool = False
    epoch: int = 0

    level_min, heavy, grows = 4, True, True


class AdvanceReport(Command[Done], frozen=True, tag="advance_report"):
    """Note that the objects from `after` to `until` are listed in a file, or that there are none. Refused:
    ReportTooLarge."""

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


class FinishReport(Command[Done], frozen=True, tag="finish_report"):
    """Note the manifest of a report, and remove its snapshot."""

    bucket: str
    name: str
    revision: int
    manifest: str
    epoch: int = 0

    level_min, heavy, grows = 4, True, False


class FailReport(Command[Done], frozen=True, tag="fail_report"):
    """Note why a step has failed. The `revision` 0 means that no report could start. The report ends if the error
    `is_final` or has lasted long, and else the step is due again soon."""

    bucket: str
    name: str
    revision: int
    error: str
    is_final: bool
    epoch: int = 0

    level_min, heavy, grows = 4, True, False


type InventoryCommand = SetInventory | StartReport | AdvanceReport | FinishReport | FailReport
