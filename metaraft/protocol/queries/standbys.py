"""The query for the standbys of a cluster."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.standbys import Predecessor, Standby


class StandbysFound(msgspec.Struct, frozen=True, tag="standbys_found"):
    """The registered standbys, sorted by name. `state_time_ms` is the time of the last log entry."""

    standbys: tuple[Standby, ...]
    predecessor: Predecessor | None
    revision: int
    state_time_ms: int


class ListStandbys(Query[StandbysFound], frozen=True, tag="list_standbys"):
    """List the standbys of the cluster."""
