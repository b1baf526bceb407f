"""Reads the metadata rows of chunks by their ids."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import batched

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import ErasureCoded, Scheme
from metaraft.protocol.queries.chunks import FindChunks, GetHolders, ListedChunk

IDS_PER_QUERY_MAX = 1000
"""The maximum number of chunk ids in one metadata query."""

type ChunkKey = tuple[Scheme, bytes]
"""The key of a chunk's metadata row: the storage scheme, and the id of the chunk or fragment."""


async def read_chunk_rows(meta: MetaCalls, scheme: Scheme, chunk_ids: Sequence[bytes]) -> list[ListedChunk]:
    """Read the metadata rows of chunks stored with one scheme, and return the chunks that are still referenced."""
    if isinstance(scheme, ErasureCoded):
        return [chunk for chunk in await find_chunks_by_id(meta, chunk_ids) if chunk.scheme == scheme]
    found = await meta.read(GetHolders(scheme, tuple(chunk_ids)))
    return [
        ListedChunk(scheme, chunk_id, chunk.size, chunk.holders)
        for chunk_id, chunk in found.chunks.items()
        if chunk.count
    ]


async def find_chunks_by_id(meta: MetaCalls, ids: Sequence[bytes]) -> list[ListedChunk]:
    """Return the chunks that objects still reference, in any storage scheme, whose own id or one of whose fragment ids
    is in `ids`."""
    found: dict[ChunkKey, ListedChunk] = {}
    while ids:
        page = await meta.read(FindChunks(tuple(ids)))
        found |= {chunk.row_id: chunk for chunk in page.chunks}
        ids = ids[page.answered :]
    return [*found.values()]


def batches_by_scheme(
    chunk_keys: Iterable[ChunkKey], size: int = IDS_PER_QUERY_MAX
) -> Iterator[tuple[Scheme, tuple[bytes, ...]]]:
    """Group chunk ids by scheme, and yield them in batches of at most `size`."""
    by_scheme: dict[Scheme, list[bytes]] = {}
    for scheme, chunk_id in chunk_keys:
        by_scheme.setdefault(scheme, []).append(chunk_id)
    for scheme, chunk_ids in by_scheme.items():
        for batch in batched(chunk_ids, size, strict=False):
            yield scheme, batch
