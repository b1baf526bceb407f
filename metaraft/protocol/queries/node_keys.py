"""The query for the registry of node keys, and for the files that all hosts share."""

import msgspec

from cluster.node_keys.registry import Registry
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.node_keys import HostState, SharedFiles


class NodeKeysFound(msgspec.Struct, frozen=True, tag="trust_found"):
    """The result of `GetNodeKeys`.

    `level` is the cluster's feature level, which only release 0.5.0 reads.

    `registry` is None if the client already has it. `version` changes whenever
    any other field changes; if it equals the query's `version`, `files` and `hosts` are omitted too.
    """

    level: int
    registry: Registry | None = msgspec.field(name="register")
    files: SharedFiles
    hosts: tuple[HostState, ...]
    version: int = 0


class GetNodeKeys(Query[NodeKeysFound], frozen=True, tag="get_trust"):
    """Read the registry of node keys, the shared files and the states of the hosts.

    `known` is the signature of the registry that the client already has. `version` comes from an earlier response with
    that registry, or is 0.
    """

    known: bytes = b""
    version: int = 0
