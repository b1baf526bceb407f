"""Reads of objects in many parts, whose chunks are queried page by page: right bytes, few queries, and an end when the
object is gone."""

from pathlib import Path
from random import Random

import pytest

from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.ranges import Span
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, MIB
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart
from metaraft.protocol.queries.chunks import GetHolders
from metaraft.protocol.queries.objects import GetParts
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.refusals import raises_code, refusal
from tests.seeded import random_bytes

PARTS = 600


async def many_parts(o: LocalOperations, key: str, source: str, cuts: list[tuple[int, int]]) -> None:
    """Complete an object of parts 1, 4, 7, ... that reference these spans of another object."""
    revision = (await o.find(source)).version.revision
    upload = await o.begin(key)
    numbers = tuple(range(1, 3 * len(cuts), 3))
    for number, (start, stop) in zip(numbers, cuts, strict=True):
        part = CopyPart("bucket", key, upload.upload_id, number, "", b"", {}, "bucket", source, revision, start, stop)
        await o.meta.commit(part, deadline=0)
    complete = CompleteUpload("bucket", key, upload.upload_id, len(cuts), numbers, f"e-{len(cuts)}")
    await o.meta.commit(complete, deadline=0)
    o.meta.queries.clear()


async def scattered(o: LocalOperations, parts: int = PARTS) -> bytes:
    """An object `many` of small parts, some of them empty, cut anywhere from one of two chunks; its bytes."""
    random = Random(4)
    source = random_bytes(CHUNK_BYTES + MIB)
    await o.put("source", source)
    cuts = []
    for _ in range(parts):
        start = random.randrange(len(source) - 2000)
        cuts.append((start, start + random.choice((0, 1, 700, 2000))))
    cuts[500] = (CHUNK_BYTES - 1000, CHUNK_BYTES + 1000)
    await many_parts(o, "many", "source", cuts)
    return b"".join(source[start:stop] for start, stop in cuts)


@pytest.mark.exhaustive
async def test_any_range_of_an_object_in_many_parts_is_the_bytes_of_that_range(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        data = await scattered(o)
        random = Random(5)
        for length in 3 * (1, 5000, 100_000):
            start = random.randrange(len(data))
            stop = min(len(data), start + length)
            for offset in (0, start, start - len(data)):
                found = await o.find("many", offset=offset)
                assert await o.content(found, start, stop) == data[start:stop], (start, stop, offset)


@pytest.mark.exhaustive
async def test_queries_are_bounded_in_size_and_number(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        data = await scattered(o)
        found = await o.find("many")
        assert len(found.parts) < PARTS / 10
        assert await o.content(found) == data
        queries = [query for query in o.meta.queries if isinstance(query, GetParts)]
        assert max(len(query.numbers) for query in queries) == 256
        assert len(queries) <= PARTS / 256
        assert not [query for query in o.meta.queries if isinstance(query, GetHolders)]


@pytest.mark.slow
async def test_the_offset_of_a_range_saves_a_query(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        data = await scattered(o)
        for offset in (len(data) - 3000, -3000):
            found = await o.find("many", offset=offset)
            assert await o.content(found, len(data) - 3000) == data[-3000:]
        assert not [query for query in o.meta.queries if isinstance(query, GetParts)]


@pytest.mark.exhaustive
async def test_a_read_is_cut_when_the_object_is_deleted_before_its_next_page(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        data = await scattered(o)
        found = await o.find("many")
        await o.do.objects.delete("bucket", "many", NO_CONDITION, o.call())
        first = sum(part.head.size for part in found.parts)
        assert await o.content(found, 0, first) == data[:first]
        with raises_code(Unavailable, "ObjectGone"):
            await o.content(found)


@pytest.mark.exhaustive
async def test_a_read_that_has_begun_completes_though_the_object_is_deleted(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        source = random_bytes(1000)
        await o.put("source", source * 8)
        cuts = [(at % 7000, at % 7000 + 1000) for at in range(0, 500 * 13, 13)]
        await many_parts(o, "many", "source", cuts)
        found = await o.find("many")
        assert len(found.parts) < len(cuts) / 10
        content = o.do.objects.open_content(found, Span(0, found.version.size), o.call())
        assert not isinstance(content, bytes)
        data = bytearray()
        async with content() as pieces:
            async for piece in pieces:
                if not data:
                    await o.do.objects.delete("bucket", "many", NO_CONDITION, o.call())
                data += piece
        assert data == b"".join((source * 8)[start:stop] for start, stop in cuts)


@pytest.mark.exhaustive
async def test_parts_are_listed_without_their_chunks(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        data = await scattered(o, 1100)
        await o.put("plain", b"data")
        assert await o.do.objects.list_parts(await o.find("plain"), 0, 1000, o.call()) == ((), False)
        found = await o.find("many")
        heads, more = await o.do.objects.list_parts(found, 0, 10_000, o.call())
        assert (len(heads), more, sum(head.size for head in heads)) == (1100, False, len(data))
        some, more = await o.do.objects.list_parts(found, 10, 5, o.call())
        assert (some, more) == (heads[10:15], True)
        last, more = await o.do.objects.list_parts(found, 1098, 2, o.call())
        assert (last, more) == (heads[-2:], False)
        await o.do.objects.delete("bucket", "many", NO_CONDITION, o.call())
        await refusal("NoSuchKey", o.do.objects.list_parts(found, 0, 10, o.call()))
