"""Commands that manage the registry of edge caches and the caching settings of buckets. They require feature level
3."""

import msgspec

from metaraft.protocol.command_and_query import Command, Done

EDGES_MAX = 200
"""The maximum number of edges in a cluster. A single query returns them all, and each edge commits a report every few
seconds."""

EDGE_NAME_BYTES_MAX = 64

CACHE_CONTROL_BYTES_MAX = 256
"""The maximum size of a bucket's default Cache-Control value. It is stored in the bucket's row, which every object read
returns."""

PLAIN_MARK = " (not encrypted)"
"""Marks the address of an edge. A field would need a feature level, and so be missing during an upgrade."""


class EdgeReport(msgspec.Struct, frozen=True, array_like=True):
    """The statistics of an edge cache since its process started, `up_s` seconds ago.

    `hits` counts the reads whose bytes were all in the cache, and `misses` counts the other cacheable reads. `local`
    counts the hits that the edge served without contacting the origin. The origin sets `address`, and appends
    `PLAIN_MARK` if the link is not encrypted.
    """

    up_s: int = 0
    hits: int = 0
    misses: int = 0
    local: int = 0
    served_bytes: int = 0
    fetched_bytes: int = 0
    cached_bytes: int = 0
    size_bytes: int = 0
    address: str = ""


class Edge(msgspec.Struct, frozen=True, array_like=True):
    """A registered edge cache. `digest` is the hash of its secret, and `seen_ms` is the time of its last report."""

    name: str
    digest: bytes
    created_ms: int
    seen_ms: int = 0
    report: EdgeReport | None = None


class AddEdge(Command[Done], frozen=True, tag="add_edge"):
    """Register an edge cache with the hash of its secret. Refused: InvalidArgument, EdgeExists, TooManyEdges."""

    name: str
    digest: bytes

    level_min, heavy, grows = 3, False, False


class RemoveEdge(Command[Done], frozen=True, tag="remove_edge"):
    """Remove an edge cache from the registry. Refused: NoSuchEdge."""

    name: str

    level_min, heavy, grows = 3, False, False


class ReportEdge(Command[Done], frozen=True, tag="report_edge"):
    """Store the latest statistics of an edge cache. Refused: NoSuchEdge."""

    name: str
    report: EdgeReport

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return ()


class SetCaching(Command[Done], frozen=True, tag="set_caching"):
    """Set the caching settings of a bucket. A field that is None stays unchanged. Edges evict their cached responses
    for the bucket, even if nothing changes. Refused: NoSuchBucket, InvalidArgument."""

    bucket: str
    cache_control: str | None = None
    edge_responses: bool | None = None

    level_min, heavy, grows = 3, False, False


type EdgeCommand = AddEdge | RemoveEdge | ReportEdge | SetCaching
