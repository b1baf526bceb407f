"""Reads the rows of chunks by their ids."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import batched

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import COPIES_MAX, Coded, Replicated, Scheme
from metaraft.protocol.queries.chunks import FindChunks, GetHolders, ListedChunk

QUERIED_MAX = 1000
"""Ids in one query."""

type Place = tuple[Scheme, bytes]
"""A chunk or a fragment under its scheme."""


async def read_rows(meta: MetaCalls, scheme: Scheme, chunk_ids: Sequence[bytes]) -> list[ListedChunk]:
    """Read the rows of the chunks under a scheme, and return those that have references."""
    if isinstance(scheme, Coded):
        return [chunk for chunk in await read_named(meta, chunk_ids) if chunk.scheme == scheme]
    found = await meta.read(GetHolders(scheme, tuple(chunk_ids)))
    return [
        ListedChunk(scheme, chunk_id, chunk.size, chunk.holders)
        for chunk_id, chunk in found.chunks.items()
        if chunk.count
    ]


async def read_named(meta: MetaCalls, ids: Sequence[bytes]) -> list[ListedChunk]:
    """The referenced chunks under all schemes that have one of these ids, or a fragment with one."""
    found: dict[Place, ListedChunk] = {}
    while ids:
        if (page := await meta.read_or(FindChunks(tuple(ids)), None)) is None:
            schemes = map(Replicated, range(1, COPIES_MAX + 1))  # an earlier release has no others
            return [*found.values()] + [chunk for scheme in schemes for chunk in await read_rows(meta, scheme, ids)]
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
