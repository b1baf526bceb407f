"""Queries on edge caches, and on the responses that they must evict.

A **tag** identifies a bucket or one of its keys. Each response in an edge's cache has both tags. Tags are hashes, so
that evictions do not reveal the names of private objects to an edge. A hash collision only evicts more responses.
"""

import msgspec
from blake3 import blake3

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.edges import Edge

type CacheTag = int


def cache_tag(bucket: str, key: str = "") -> CacheTag:
    """Return the hash by which edges evict the cached responses for a key, or for the entire bucket if `key` is
    empty."""
    return int.from_bytes(blake3(f"{bucket}\0{key}".encode()).digest(8))


class EdgesFound(msgspec.Struct, frozen=True, tag="edges_found"):
    """The registered edges, sorted by name, as of `access_revision` and the time `now_ms`."""

    edges: tuple[Edge, ...]
    access_revision: int
    now_ms: int


class EvictionsFound(msgspec.Struct, frozen=True, tag="evictions_found"):
    """The hashes (`cache_tag`) of all keys and buckets that have changed up to `revision`, whose cached responses edges
    must evict. `tags` is None if anything may have changed."""

    revision: int
    tags: tuple[CacheTag, ...] | None


class ListEdges(Query[EdgesFound], frozen=True, tag="list_edges"):
    """List all registered edges, or only the edge called `name` if that is given."""

    name: str | None = None


class ReadEvictions(Query[EvictionsFound], frozen=True, tag="read_evictions"):
    """Read the hashes (`cache_tag`) of the keys and buckets that have changed after the revision `after`. This covers
    the buckets whose responses edges may cache, or were allowed to cache at that revision."""

    after: int


type EdgeQuery = ListEdges | ReadEvictions

type EdgeResult = EdgesFound | EvictionsFound
