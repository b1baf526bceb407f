"""Answers the queries on notification and replication targets. Only reads rows."""

from metaraft.protocol.queries.targets import GetTarget, ListTargets, TargetsFound
from metaraft.protocol.results import Failed
from metaraft.rows.schema import Reader
from metaraft.rows.targets import all_targets, find_target


def get_target(rows: Reader, _space: int, query: GetTarget, _rows_max: int) -> TargetsFound | Failed:
    target = find_target(rows, query.name)
    return target if isinstance(target, Failed) else TargetsFound((target,))


def list_targets(rows: Reader, _space: int, _query: ListTargets, _rows_max: int) -> TargetsFound:
    return TargetsFound(all_targets(rows))
