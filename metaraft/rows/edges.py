"""The row keys of edge servers, and the lookups that queries and commands share. Only reads rows."""

import msgspec

from metaraft.protocol.commands.edges import EDGE_NAME_BYTES_MAX, Edge
from metaraft.rows.schema import Kind, Reader, kind_prefix, prefix_range_end

_EDGES = kind_prefix(Kind.EDGE)

_decode = msgspec.msgpack.Decoder(Edge).decode


def edge_key(name: str) -> bytes:
    return _EDGES + name.encode()


def find_edge(rows: Reader, name: str) -> Edge | None:
    """Return the edge server with this name, or None. `name` may have any length."""
    row = rows.get(edge_key(name)) if len(name) <= EDGE_NAME_BYTES_MAX else None
    return None if row is None else _decode(row)


def all_edges(rows: Reader) -> tuple[Edge, ...]:
    """Return all edge servers, sorted by name."""
    return tuple(_decode(value) for _, value in rows.scan(_EDGES, prefix_range_end(_EDGES)))
