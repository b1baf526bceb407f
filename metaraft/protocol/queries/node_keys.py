"""The query for the registry of node keys, and for the files that all hosts share."""

import msgspec

from cluster.node_keys.registry import Registry
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.node_keys import HostState, SharedFiles


class NodeKeysFound(msgspec.Struct, frozen=True, tag="trust_found"):
    """`level` is the cluster's feature level. `registry` is None if the client knows it. `version` changes
    with all the rest; if it is that of the query, the files and hosts are left out too."""

    level: int
    registry: Registry | None = msgspec.field(name="register")
    files: SharedFiles
    hosts: tuple[HostState, ...]
    version: int = 0


class GetNodeKeys(Query[NodeKeysFound], frozen=True, tag="get_trust"):
    """The registry, the shared files and the states of the hosts. `known` is the signature of the client's registry.
    `version` is that of an earlier response with this registry, or 0."""

    known: bytes = b""
    version: int = 0
