"""A zip file is written as it is read, grows past the limits of the old format, and does not open after a failure."""

import io
import zipfile
from contextlib import aclosing, nullcontext

import pytest

from api.operator.console.zips.writer import Entry, stream_zip
from cluster.errors import Corrupt

NOON_S = 1_800_014_400


async def each(*items):
    for item in items:
        if isinstance(item, Exception):
            raise item
        yield item


def entry(name: str, *pieces) -> Entry:
    size = sum(len(piece) for piece in pieces if isinstance(piece, bytes))
    return Entry(name, size, NOON_S, aclosing(each(*pieces)))


async def written(*entries: Entry) -> bytes:
    return b"".join([piece async for piece in stream_zip(each(*entries))])


async def test_content_leaves_as_it_arrives() -> None:
    read, sent, piece = 0, 0, bytes(1 << 17)

    async def content():
        nonlocal read
        for _ in range(32):
            assert read - sent <= len(piece)
            read += len(piece)
            yield piece

    async for out in stream_zip(each(Entry("large", 32 * len(piece), NOON_S, nullcontext(content())))):
        sent += len(out)
    assert read < sent < 1.001 * read


async def test_sizes_offsets_and_counts_past_the_limits_use_zip64(monkeypatch) -> None:
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 1000)
    monkeypatch.setattr(zipfile, "ZIP_FILECOUNT_LIMIT", 2)
    data = await written(entry("large", b"x" * 900, b"y" * 900), entry("folder/"), entry("é", b"z"))
    assert b"PK\x06\x06" in data
    archive = zipfile.ZipFile(io.BytesIO(data))
    assert [archive.read(name) for name in ("large", "folder/", "é")] == [b"x" * 900 + b"y" * 900, b"", b"z"]
    assert archive.getinfo("large").extract_version == zipfile.ZIP64_VERSION
    assert archive.getinfo("é").date_time == (2027, 1, 15, 12, 0, 0)


async def test_what_was_sent_before_a_failure_does_not_open_even_if_it_ends_with_a_zip_file() -> None:
    inner, sent = await written(entry("inner", b"x")), io.BytesIO()

    async def download() -> None:
        entries = each(entry("a.zip", inner), entry("b", b"half", Corrupt("BadBlock", "damaged")))
        async with aclosing(entries):
            async for piece in stream_zip(entries):
                sent.write(piece)

    with pytest.raises(Corrupt):
        await download()
    assert inner in sent.getvalue()
    assert not zipfile.is_zipfile(sent)
