"""Commands on the state of the whole cluster: the steward's lease and reports, the feature level and the clock."""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import RepairProgress
from metaraft.protocol.results import LeaseGranted, ShareGranted, TimeReserved
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import REST_LEVEL


class AcquireLease(Command[LeaseGranted], frozen=True, tag="take_stewardship"):
    """Acquire or renew the steward's lease.

    With `epoch` 0 the caller becomes the steward, if there is no steward or the lease has expired (`STEWARD_LEASE_MS`).
    With the epoch of its lease a steward renews that lease. Refused: BadCommand, StewardshipHeld (on a renewal this
    means that another steward has taken over).
    """

    holder: str
    epoch: int

    level_min, heavy, grows = 1, False, False


class RenewShare(Command[ShareGranted], frozen=True, tag="renew_share"):
    """Do what `AcquireLease` does with `lease_epoch`, and renew the share of `epoch`, or get a first one. The share
    stays as it is while its steward `is_working`. Refused: BadCommand.

    An idle steward sends `rest_ms`, and its lease and share then last that much longer. A renewal without `rest_ms`
    ends the rest of all stewards.
    """

    holder: str
    lease_epoch: int
    epoch: int
    is_working: bool
    rest_ms: int | None = None

    added: ClassVar = {"rest_ms": REST_LEVEL}
    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReserveTime(Command[TimeReserved], frozen=True, tag="reserve_time"):
    """Reserve the next free span of time in which a steward alone may use the limit named `rate`. Refused: BadCommand,
    StaleSteward."""

    rate: str
    span_ms: int
    epoch: int = 0

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReportRepair(Command[Done], frozen=True, tag="report_repair"):
    """Store the steward's progress, for the next steward and the operator. Refused: StaleSteward."""

    progress: RepairProgress
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()


class ReportSlices(Command[Done], frozen=True, tag="report_slices"):
    """Store the progress of a scan in slices of the share with this epoch. Refused: StaleSteward, BadCommand."""

    slices: tuple[SliceScan, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class CountUnderReplicated(Command[Done], frozen=True, tag="count_under_replicated"):
    """Store the number of referenced chunks with too few replicas. The count began at `revision`, and `lost` of the
    chunks have no replica. The number stays stored until a count finds no such chunk. Refused: StaleSteward;
    DisksChanged if a disk was replaced after `revision`."""

    revision: int
    chunks: int
    lost: int
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()


class RaiseLevel(Command[Done], frozen=True, tag="raise_level"):
    """Raise the replicated feature level by one. Refused: UnknownLevel. The leader also refuses a level that some
    member does not know, because that member would stop when it applies this command."""

    level: int

    level_min, heavy, grows = 1, False, False


class ConfirmClock(Command[Done], frozen=True, tag="confirm_clock"):
    """An operator states that the leader's wall clock is right, which showed `wall_ms`. The counted time is set to that
    clock (`metaraft.protocol.clock`). Refused: ClockChanged."""

    wall_ms: int

    level_min, heavy, grows = 3, False, False


class Resume(Command[Done], frozen=True, tag="resume"):
    """End the pause of a restored cluster. A restore keeps the level of its backup, so this works at any level. Below
    level 4 the leader refuses it (UnknownLevel) unless all members know level 4, and with it this command."""

    level_min, heavy, grows = 1, False, False


class Touch(Command[Done], frozen=True, tag="touch"):
    """Write a log entry that changes nothing. It advances state time and proves that a majority commits."""

    padding: bytes = b""

    level_min, heavy, grows = 1, False, False


type StewardCommand = (
    AcquireLease
    | RenewShare
    | ReserveTime
    | ReportRepair
    | ReportSlices
    | CountUnderReplicated
    | RaiseLevel
    | ConfirmClock
    | Resume
    | Touch
)
