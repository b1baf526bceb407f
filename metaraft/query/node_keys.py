"""Answers the query for the registry of node keys and the shared files. Only reads rows."""

from metaraft.protocol.node_keys import SharedFiles
from metaraft.protocol.queries.node_keys import GetNodeKeys, NodeKeysFound
from metaraft.rows.lookups import read_cluster_state
from metaraft.rows.node_keys import host_states, read_node_key_registry, read_shared_files
from metaraft.rows.schema import Reader


def get_node_keys(rows: Reader, _space: int, query: GetNodeKeys, _rows_max: int) -> NodeKeysFound:
    state = read_cluster_state(rows)
    version = state.host_changes + 1
    if query.version == version:
        return NodeKeysFound(state.level, None, SharedFiles(), (), version)
    registry = read_node_key_registry(rows)
    is_known = query.known and registry.signature == query.known
    return NodeKeysFound(
        state.level, None if is_known else registry, read_shared_files(rows), host_states(rows), version
    )
