"""The JSON bodies of the operator API for edges, shared by the server and the `trilith` command."""

from typing import Literal

import msgspec


class NewEdge(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that adds an edge.

    `origins` are the URLs at which the edge reaches the object port. By default, the cluster uses its own known
    addresses.
    """

    name: str
    origins: tuple[str, ...] = ()


class EdgeAdded(msgspec.Struct, frozen=True):
    """A newly added edge. The `token` is returned only in this response."""

    name: str
    token: str
    origins: tuple[str, ...]


class EdgeFacts(msgspec.Struct, frozen=True):
    """The state of an edge as of its last report, at the time `last_seen`.

    `state` is `new` before the first report, and `silent` if the edge has stopped reporting.

    The counters begin at the start of the edge's process, which was `up_s` seconds before the report. `hits` counts the
    reads that were served entirely from the cache, and `local` counts the hits that needed no request to the origin.
    `hit_rate` is the share of hits among all cacheable reads, or null if there were none. `size_bytes` is the capacity
    of the cache. `is_plain` means that the link crosses the network without encryption.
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
    is_plain: bool = False


class EdgeList(msgspec.Struct, frozen=True):
    """All edges, sorted by name."""

    edges: list[EdgeFacts]
