"""The rows of the registry of node keys, of the files that all hosts share, and of each host's state."""

import msgspec

from cluster.node_keys.registry import Registry
from metaraft.protocol.node_keys import HostState, SharedFiles
from metaraft.rows.schema import Kind, Reader, Rows, kind_prefix, prefix_range_end

TRUST_PREFIX = kind_prefix(Kind.TRUST)
REGISTRY_KEY = TRUST_PREFIX + b"r"
SHARED_FILES_KEY = TRUST_PREFIX + b"s"
_HOST_STATE_PREFIX = TRUST_PREFIX + b"h"

_decode_registry = msgspec.msgpack.Decoder(Registry).decode
_decode_shared = msgspec.msgpack.Decoder(SharedFiles).decode
_decode_state = msgspec.msgpack.Decoder(HostState).decode


def host_state_key(recipient: bytes) -> bytes:
    return _HOST_STATE_PREFIX + recipient


def read_node_key_registry(rows: Reader) -> Registry:
    row = rows.get(REGISTRY_KEY)
    return Registry() if row is None else _decode_registry(row)


def read_shared_files(rows: Reader) -> SharedFiles:
    row = rows.get(SHARED_FILES_KEY)
    return SharedFiles() if row is None else _decode_shared(row)


def host_states(rows: Reader) -> tuple[HostState, ...]:
    return tuple(
        _decode_state(value) for _, value in rows.scan(_HOST_STATE_PREFIX, prefix_range_end(_HOST_STATE_PREFIX))
    )


def delete_host_trust_rows(rows: Rows) -> None:
    """Delete the key registry, the shared files and the host states. A restored cluster needs this, because it has
    other hosts with other keys."""
    for key, _ in list(rows.scan(TRUST_PREFIX, prefix_range_end(TRUST_PREFIX))):
        rows.delete(key)
