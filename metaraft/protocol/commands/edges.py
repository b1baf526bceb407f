"""Commands on the registry of edges, and on what caches may keep of a bucket. Members below level 3 lack them."""

import msgspec

from metaraft.protocol.command_and_query import Command, Done

EDGES_MAX = 200
"""Edges of a cluster. One query returns them all, and each commits a report every few seconds."""

EDGE_NAME_BYTES_MAX = 64

CACHE_CONTROL_BYTES_MAX = 256
"""A bucket's default Cache-Control, which each read of an object returns with the bucket's row."""


class EdgeReport(msgspec.Struct, frozen=True, array_like=True):
    """What an edge has done since its process started, `up_s` ago.

    `hits` are reads whose bytes were all in its cache, and `misses` the other reads that it could cache. `local` are
    those hits that it answered without the origin. The origin sets `address`.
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
    """A registered edge. `digest` is the hash of its secret. Its last report is from `seen_ms`."""

    name: str
    digest: bytes
    created_ms: int
    seen_ms: int = 0
    report: EdgeReport | None = None


class AddEdge(Command[Done], frozen=True, tag="add_edge"):
    """Refused: InvalidArgument, EdgeExists, TooManyEdges."""

    name: str
    digest: bytes

    level_min, heavy, grows = 3, False, True


class RemoveEdge(Command[Done], frozen=True, tag="remove_edge"):
    """Refused: NoSuchEdge."""

    name: str

    level_min, heavy, grows = 3, False, False


class ReportEdge(Command[Done], frozen=True, tag="report_edge"):
    """Replace the report of an edge. Refused: NoSuchEdge."""

    name: str
    report: EdgeReport

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return ()


class SetCaching(Command[Done], frozen=True, tag="set_caching"):
    """Set `cache_control` and `edge_responses` of a bucket; None leaves one as it is. Edges drop the responses that
    they keep of the bucket, even if nothing changes. Refused: NoSuchBucket, InvalidArgument."""

    bucket: str
    cache_control: str | None = None
    edge_responses: bool | None = None

    level_min, heavy, grows = 3, False, False


type EdgeCommand = AddEdge | RemoveEdge | ReportEdge | SetCaching
