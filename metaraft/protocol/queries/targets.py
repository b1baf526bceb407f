"""Queries on targets."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.targets import (
    Target,
)


class TargetsFound(msgspec.Struct, frozen=True, tag="targets_found"):
    """Targets in the order of their names."""

    targets: tuple[Target, ...]


class GetTarget(Query[TargetsFound], frozen=True, tag="get_target"):
    """The one target of that name. Refused: NoSuchTarget."""

    name: str


class ListTargets(Query[TargetsFound], frozen=True, tag="list_targets"):
    """All targets."""


type TargetQuery = GetTarget | ListTargets
