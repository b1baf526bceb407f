"""Reads a sample of the chunks, at a cost that does not grow with the number of chunks.

Chunk ids are hashes, so any range of ids is a random sample. The ids of each scheme are divided into `SAMPLE_RANGES`
ranges, and one page is read from each range. If each page covers its range, as in a small cluster, the sample contains
all chunks.
"""

from msgspec.structs import replace

from api.core.data.chunk_rows import ChunkKey
from chunkd.protocol.chunk_format import HASH_BYTES
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk

SAMPLE_RANGES = 17
"""The number of chunk id ranges that are sampled. It is prime, so that these ranges do not start at the same ids as the
ranges into which the stewards divide their work."""

_ID_MAX = (1 << 8 * HASH_BYTES) - 1


async def read_chunk_sample(meta: MetaCalls, query: ListChunks) -> list[tuple[ListedChunk, float]]:
    """Return a sample of the chunks that a query lists. Each chunk comes with its weight, the number of chunks that it
    represents."""
    sample: dict[ChunkKey, tuple[ListedChunk, float]] = {}
    cursor: bytes | None = b""
    while cursor is not None:
        page = await meta.read(replace(query, cursor=cursor))
        before, cursor, weight = cursor, page.cursor, 1.0
        if cursor is not None and cursor[:-HASH_BYTES] == before[:-HASH_BYTES]:
            start, reached = int.from_bytes(before[-HASH_BYTES:]), int.from_bytes(cursor[-HASH_BYTES:])
            stop = max(reached, min(start + _ID_MAX // SAMPLE_RANGES, _ID_MAX))
            cursor, weight = cursor[:-HASH_BYTES] + stop.to_bytes(HASH_BYTES), (stop - start) / (reached - start)
        sample |= {chunk.row_id: (chunk, weight) for chunk in page.chunks}
    return [*sample.values()]
