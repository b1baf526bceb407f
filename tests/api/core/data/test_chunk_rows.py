"""Chunks are found by their own ids, and by those of their fragments."""

import trio

from api.core.data.chunk_rows import find_chunks_by_id
from metaraft.protocol.calls import MetaCalls
from metaraft.query import chunks
from tests.api.steward.local_stripes import coded
from tests.polling import TIMEOUT_S


async def test_ids_name_their_chunks_over_several_pages(tmp_path, monkeypatch):
    async with coded(tmp_path) as c:
        first, second = await c.put("a"), await c.put("b")
        await c.o.put("small", bytes(10_000))
        [small] = (await c.o.find("small")).holders
        ids = [first.fragments[5].chunk_id, bytes(32), b"x", first.chunk_id, second.chunk_id, small]

        async def found():
            return [
                chunk.chunk_id
                for chunk in await find_chunks_by_id(MetaCalls(c.o.meta, until=trio.current_time() + TIMEOUT_S), ids)
            ]

        monkeypatch.setattr(chunks, "CHUNKS_PER_PAGE_MAX", 2)
        assert await found() == [first.chunk_id, second.chunk_id, small]
