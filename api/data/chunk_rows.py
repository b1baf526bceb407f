"""Reads the rows of chunks by their ids."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import batched

from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import COPIES_MAX, Coded, Replicated, Scheme
from metaraft.protocol.queries.chunks import FindChunks, GetHolders, ListedChunk

QUERIED_MAX = 1000
"""Ids in one query."""

type Place = tuple[Scheme, bytes]
"""A chunk or a fragment under its scheme."""


async def read_rows(meta: Metadata, scheme: Scheme, chunk_ids: Sequence[bytes], deadline: float) -> list[ListedChunk]:
    """Read the rows of the chunks under a scheme, and return those that have references."""
    if isinstance(scheme, Coded):
        return [chunk for chunk in await _find(meta, chunk_ids, deadline) if chunk.scheme == scheme]
    found = await meta.read(GetHolders(scheme, tuple(chunk_ids)), deadline=deadline)
    return [
        ListedChunk(scheme, chunk_id, chunk.size, chunk.holders)
        for chunk_id, chunk in found.chunks.items()
        if chunk.count
    ]


async def read_named(meta: Metadata, ids: Sequence[bytes], deadline: float) -> list[ListedChunk]:
    """The referenced chunks under all schemes that have one of these ids, or a fragment with one."""
    try:
        return await _find(meta, ids, deadline)
    except Refused as error:
        if error.code != "BadQuery":
            raise
    # The leader runs an earlier release, which has only these schemes.
    schemes = map(Replicated, range(1, COPIES_MAX + 1))
    return [chunk for scheme in schemes for chunk in await read_rows(meta, scheme, ids, deadline)]


async def _find(meta: Metadata, ids: Sequence[bytes], deadline: float) -> list[ListedChunk]:
    found: dict[Place, ListedChunk] = {}
    while ids:
        page = await meta.read(FindChunks(tuple(ids)), deadline=deadline)
        found |= {chunk.place: chunk for chunk in page.chunks}
        ids = ids[page.answered :]
    return [*found.values()]


def batches(places: Iterable[Place], size: int = QUERIED_MAX) -> Iterator[tuple[Scheme, tuple[bytes, ...]]]:
    """Group chunks by scheme, in batches of at most `size`."""
    by_scheme: dict[Scheme, list[bytes]] = {}
    for scheme, chunk_id in places:
        by_scheme.setdefault(scheme, []).append(chunk_id)
    for scheme, chunk_ids in by_scheme.items():
        for batch in batched(chunk_ids, size, strict=False):
            yield scheme, batch
