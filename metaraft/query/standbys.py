"""Answers the query for standbys. Only reads rows."""

import msgspec

from metaraft.protocol.queries.standbys import ListStandbys, StandbysFound
from metaraft.protocol.standbys import Predecessor
from metaraft.query.feeds import newest_revision
from metaraft.rows.lookups import read_cluster_state
from metaraft.rows.schema import Reader
from metaraft.rows.standbys import PREDECESSOR_KEY, all_standbys


def list_standbys(rows: Reader, space: int, _query: ListStandbys, _rows_max: int) -> StandbysFound:
    predecessor = msgspec.msgpack.decode(row, type=Predecessor) if (row := rows.get(PREDECESSOR_KEY)) else None
    return StandbysFound(
        all_standbys(rows), predecessor, newest_revision(rows, space), read_cluster_state(rows).state_time_ms
    )
