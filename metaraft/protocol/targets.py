"""Targets: the places outside the cluster that operators allow it to send to, with their commands and queries.

Members below level 3 lack them. A target's credentials are sealed by an API process, so members cannot read them.
"""

from typing import Literal

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Command, Done, Query

TARGETS_MAX = 100
"""Targets of a cluster. The steward keeps connections to each, and one query returns them all (chosen)."""

TARGET_BYTES_MAX = 32 * KIB
"""An encoded target. It has room for a dozen certificates (chosen)."""

TARGET_NAME_BYTES_MAX = 64

ALL_ACCOUNTS = "*"

type TargetKind = Literal["webhook", "kafka", "nats", "amqp", "s3"]


class Target(msgspec.Struct, frozen=True, array_like=True):
    """A receiver of notifications, or (`s3`) of the replicas of objects.

    `url` has no credentials. `user` is a login name or an access key. `sealed` has the secrets and the client's
    certificate. `ca` has the authorities to trust, as PEM text. The buckets of `accounts` may use the target without an
    operator's help. Apply sets `revision` at each change, and `created_ms`. `blocks` is that of the target's
    subscriptions, and never changes.

    Only for `s3`: `url` is the endpoint, which has the `bucket` in a `region`. `bytes_per_s` limits the bandwidth,
    unless it is 0.
    """

    name: str
    kind: TargetKind
    url: str
    user: str = ""
    sealed: bytes = b""
    ca: str = ""
    accounts: tuple[str, ...] = ()
    bucket: str = ""
    region: str = ""
    bytes_per_s: int = 0
    created_ms: int = 0
    revision: int = 0
    blocks: bool = False


class SetTarget(Command[Done], frozen=True, tag="set_target"):
    """Create a target if its `revision` is 0. Otherwise replace the target of that name and revision; the
    followers of its subscriptions then start again, with the new settings.

    Refused: InvalidArgument, TargetExists, TooManyTargets, NoSuchTarget, TargetChanged.
    """

    target: Target

    level_min, heavy = 3, True

    @property
    def grows(self) -> bool:
        return not self.target.revision


class RemoveTarget(Command[Done], frozen=True, tag="remove_target"):
    """Refused: NoSuchTarget; TargetInUse while it has a subscription."""

    name: str

    level_min, heavy, grows = 3, True, False


class TargetsFound(msgspec.Struct, frozen=True, tag="targets_found"):
    """Targets in the order of their names."""

    targets: tuple[Target, ...]


class GetTarget(Query[TargetsFound], frozen=True, tag="get_target"):
    """The one target of that name. Refused: NoSuchTarget."""

    name: str


class ListTargets(Query[TargetsFound], frozen=True, tag="list_targets"):
    """All targets."""


type TargetCommand = SetTarget | RemoveTarget

type TargetQuery = GetTarget | ListTargets
