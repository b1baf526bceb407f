"""Commands that manage the standbys of a cluster. They require at least feature level 7."""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.standbys import StandbyReport


class AddStandby(Command[Done], frozen=True, tag="add_standby"):
    """Register a standby with the hash of its token's secret. Refused: InvalidArgument, StandbyExists,
    TooManyStandbys."""

    name: str
    digest: bytes
    bytes_per_s: int = 0

    level_min, heavy, grows = 7, False, True


class EnrollStandby(Command[Done], frozen=True, tag="enroll_standby"):
    """Replace the hash of a standby's token by that of its own secret. Refused: InvalidStandbyToken."""

    name: str
    token_digest: bytes
    digest: bytes
    recipient: bytes

    level_min, heavy, grows = 7, False, False


class LimitStandby(Command[Done], frozen=True, tag="limit_standby"):
    """Set the bandwidth limit of a standby. Refused: NoSuchStandby."""

    name: str
    bytes_per_s: int

    level_min, heavy, grows = 7, False, False


class RemoveStandby(Command[Done], frozen=True, tag="remove_standby"):
    """Remove a standby. If it has fenced the cluster, `unfences` is required, and the cluster serves clients again.

    Refused: NoSuchStandby, StandbyPromoted.
    """

    name: str
    unfences: bool = False

    level_min, heavy, grows = 7, False, False


class ReportStandby(Command[Done], frozen=True, tag="report_standby"):
    """Store a standby's report, which renews its hold on garbage and on the log. Refused: NoSuchStandby."""

    name: str
    report: StandbyReport

    level_min, heavy, grows = 7, False, False
    changed_keys = ()


class FenceCluster(Command[Done], frozen=True, tag="fence_cluster"):
    """Refuse all later commands of clients, because the standby `name` replaces the cluster.

    With the number of a `handover`, the standby may still lift the fence. Without one, the fence is final.

    Refused: StandbyPromoted if another standby has fenced the cluster, NoSuchStandby, HandoverEnded.
    """

    name: str
    handover: int = 0

    level_min, heavy, grows = 7, False, False
    added: ClassVar = {"handover": 8}


class LiftFence(Command[Done], frozen=True, tag="lift_fence"):
    """Record that a standby has given up its handovers up to this number, and lift their fence if there is one.

    Refused: NoSuchStandby, StandbyPromoted if the standby's fence is final.
    """

    name: str
    handover: int

    level_min, heavy, grows = 8, False, False


type StandbyCommand = (
    AddStandby | EnrollStandby | LimitStandby | RemoveStandby | ReportStandby | FenceCluster | LiftFence
)
