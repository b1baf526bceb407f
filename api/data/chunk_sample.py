"""Reads a sample of the chunks, at a cost that does not grow with their number.

Chunk ids are hashes, so any range of ids is a random sample. The ids of each scheme are cut into `STRETCHES`, and one
page is read of each. If that page covers its stretch, as in a small cluster, the sample has all chunks.
"""

from msgspec.structs import replace

from api.data.chunk_rows import Place
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES

STRETCHES = 17
"""A prime number, so that the stretches do not begin where the stewards begin their slices (chosen)."""

_ID_MAX = (1 << 8 * CHUNK_ID_BYTES) - 1


async def read_sample(meta: MetaCalls, query: ListChunks) -> list[tuple[ListedChunk, float]]:
    """Some of the chunks that a query lists, each with the number of chunks that it stands for."""
    sample: dict[Place, tuple[ListedChunk, float]] = {}
    cursor: bytes | None = b""
    while cursor is not None:
        page = await meta.read(replace(query, cursor=cursor))
        before, cursor, weight = cursor, page.cursor, 1.0
        if cursor is not None and cursor[:SCHEME_BYTES] == before[:SCHEME_BYTES]:
            start, reached = int.from_bytes(before[SCHEME_BYTES:]), int.from_bytes(cursor[SCHEME_BYTES:])
            stop = max(reached, min(start + _ID_MAX // STRETCHES, _ID_MAX))
            cursor, weight = cursor[:SCHEME_BYTES] + stop.to_bytes(CHUNK_ID_BYTES), (stop - start) / (reached - start)
        sample |= {chunk.place: (chunk, weight) for chunk in page.chunks}
    return [*sample.values()]
