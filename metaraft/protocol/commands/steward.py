"""Commands on the state of the whole cluster: the steward's lease and reports, the feature level and the clock."""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import RepairProgress
from metaraft.protocol.results import LeaseGranted, ShareGranted, TimeReserved
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import STEWARD_REST_LEVEL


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
    """Acquire or renew the steward's lease and its share of the background work in one command.

    `lease_epoch` works like the epoch of `AcquireLease`. `epoch` identifies the share to renew; a steward that has none
    is assigned one. The share does not change while `is_working` is set. Refused: BadCommand.

    An idle steward sends `rest_ms`, which makes its lease and its share valid for that much longer. A renewal without
    `rest_ms` cancels this extension for all stewards.
    """

    holder: str
    lease_epoch: int
    epoch: int
    is_working: bool
    rest_ms: int | None = None

    added: ClassVar = {"rest_ms": STEWARD_REST_LEVEL}
    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReserveRateLimitTime(Command[TimeReserved], frozen=True, tag="reserve_time"):
    """Reserve the next free time span of `span_ms` in which only this steward may use the cluster-wide rate limit named
    `rate`. Refused: BadCommand, StaleSteward."""

    rate: str
    span_ms: int
    epoch: int = 0

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class ReportRepair(Command[Done], frozen=True, tag="report_repair"):
    """Store the steward's repair progress, so that the next steward can resume and the operator can see it. Refused:
    StaleSteward."""

    progress: RepairProgress
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()


class ReportSlices(Command[Done], frozen=True, tag="report_slices"):
    """Store the progress of a replica scan for some slices (ranges of chunk ids) that are assigned to the steward.
    `epoch` identifies that assignment. Refused: StaleSteward, BadCommand."""

    slices: tuple[SliceScan, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, False, False
    changed_keys = ()


class RecordUnderReplicated(Command[Done], frozen=True, tag="count_under_replicated"):
    """Store the number of under-replicated chunks that a replica scan has found.

    The scan started at `revision`, and `lost` of the chunks have no replica at all. The number stays stored until a
    scan finds no such chunk. Refused: StaleSteward; DisksChanged if a disk was replaced after `revision`.
    """

    revision: int
    chunks: int
    lost: int
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()


class RaiseLevel(Command[Done], frozen=True, tag="raise_level"):
    """Raise the cluster's feature level by one. Refused: UnknownLevel.

    The leader also refuses a level that some member does not support, because that member would stop when it applies
    this command.
    """

    level: int

    level_min, heavy, grows = 1, False, False


class ConfirmClock(Command[Done], frozen=True, tag="confirm_clock"):
    """Record an operator's confirmation that the leader's wall clock, which showed `wall_ms`, is correct. The time that
    the cluster has counted with monotonic clocks is set to the wall clock (`metaraft.protocol.clock`). Refused:
    ClockChanged."""

    wall_ms: int

    level_min, heavy, grows = 3, False, False


class ResumeCluster(Command[Done], frozen=True, tag="resume"):
    """Resume a cluster that has been paused since it was restored from a backup."""

    level_min, heavy, grows = 1, False, False


class Touch(Command[Done], frozen=True, tag="touch"):
    """Write a log entry that changes no data. It advances the metadata's clock (state time), and proves that a majority
    of the members can commit."""

    padding: bytes = b""

    level_min, heavy, grows = 1, False, False


type StewardCommand = (
    AcquireLease
    | RenewShare
    | ReserveRateLimitTime
    | ReportRepair
    | ReportSlices
    | RecordUnderReplicated
    | RaiseLevel
    | ConfirmClock
    | ResumeCluster
    | Touch
)
