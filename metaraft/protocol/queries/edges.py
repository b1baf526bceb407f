"""Queries on edges, and on the responses that they must evict. Members below level 3 lack them.

A **tag** stands for a bucket or for one of its keys. A response that an edge keeps has both tags. Tags are hashes, so
that an edge does not learn the names of private objects from evictions. Two equal hashes only evict more.
"""

import msgspec
from blake3 import blake3

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.edges import Edge

type Tag = int


def cache_tag(bucket: str, key: str = "") -> Tag:
    """The tag of a key, or without one that of the whole bucket."""
    return int.from_bytes(blake3(f"{bucket}\0{key}".encode()).digest(8))


class EdgesFound(msgspec.Struct, frozen=True, tag="edges_found"):
    """Edges in the order of their names, as of an access revision and of the date `now_ms`."""

    edges: tuple[Edge, ...]
    access_revision: int
    now_ms: int


class EvictionsFound(msgspec.Struct, frozen=True, tag="evictions_found"):
    """The tags of all that has changed up to `revision`; None if anything may have."""

    revision: int
    tags: tuple[Tag, ...] | None


class ListEdges(Query[EdgesFound], frozen=True, tag="list_edges"):
    """All edges; with a `name`, that edge or none."""

    name: str | None = None


class ReadEvictions(Query[EvictionsFound], frozen=True, tag="read_evictions"):
    """What has changed after a revision in the buckets whose responses edges may keep, or might keep until then."""

    after: int


type EdgeQuery = ListEdges | ReadEvictions

type EdgeResult = EdgesFound | EvictionsFound
