"""Queries on targets, the external destinations of notifications and replication."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.targets import (
    Target,
)


class TargetsFound(msgspec.Struct, frozen=True, tag="targets_found"):
    """Notification and replication targets, sorted by name."""

    targets: tuple[Target, ...]


class GetTarget(Query[TargetsFound], frozen=True, tag="get_target"):
    """Read the target with this name. Refused: NoSuchTarget."""

    name: str


class ListTargets(Query[TargetsFound], frozen=True, tag="list_targets"):
    """List all notification and replication targets."""


type TargetQuery = GetTarget | ListTargets
