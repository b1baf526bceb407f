"""The JSON bodies about edges on the operator port, shared by the server and the `trilith` command."""

from typing import Literal

import msgspec


class NewEdge(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body that adds an edge. `origins` are the URLs at which the edge reaches the object port, by default those
    that the cluster knows of itself."""

    name: str
    origins: tuple[str, ...] = ()


class EdgeAdded(msgspec.Struct, frozen=True):
    """A new edge. Only this response has its `token`."""

    name: str
    token: str
    origins: tuple[str, ...]


class EdgeFacts(msgspec.Struct, frozen=True):
    """An edge as of its last report, from `last_seen`. It is `new` before its first report, and `silent` if its reports
    have ended.

    The counts are since its process started, `up_s` before the report. `hits` are reads whose bytes were all in its
    cache, and `local` those of them that it answered without the origin. `hit_rate` is the share of hits in all reads
    that it could cache, or None without any. `size_bytes` is the size of its cache.
    """

    name: str
    state: Literal["new", "up", "silent"]
    created: str
    last_seen: str | None
    silent_s: int | None
    hit_rate: float | None
    up_s: int
    hits: int
    misses: int
    local: int
    served_bytes: int
    fetched_bytes: int
    cached_bytes: int
    size_bytes: int
    address: str


class EdgeList(msgspec.Struct, frozen=True):
    """All edges, by name."""

    edges: list[EdgeFacts]
