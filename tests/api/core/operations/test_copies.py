"""Copies of objects, and of ranges into parts: the right bytes, by reference to existing chunks."""

import hashlib
import zlib
from functools import partial
from pathlib import Path

import pytest
import trio

from api.core.data.segments import byte_range_of_part
from api.core.operations.values import ObjectToCopy, PartStored, RequestedPart
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.ranges import Span
from cluster.limits import CHUNK_BYTES, Limits
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.objects import Condition, CopyObject
from metaraft.protocol.commands.uploads import CopyPart
from metaraft.protocol.model import Checksum, Replicated, Upload, VersionSelector
from tests.api.local_operations import PLAIN, LocalOperations, running_operations
from tests.api.refusals import refusal
from tests.polling import until
from tests.seeded import random_bytes


async def copy_part(
    o: LocalOperations,
    source: ObjectToCopy,
    span: Span,
    upload: Upload,
    number: int = 1,
    condition: Condition = NO_CONDITION,
    idempotency: str | None = None,
) -> PartStored:
    """Copy a span into a part."""
    return await o.do.upload_parts.copy(
        source,
        lambda _size: span,
        ("bucket", upload.key, upload.upload_id, number),
        source_condition=condition,
        call=o.call(idempotency),
    )


# ---- parts


async def test_any_range_of_any_object_becomes_a_part_without_copying_bytes(o: LocalOperations) -> None:
    plain, parts = random_bytes(CHUNK_BYTES + 100_000), [random_bytes(size) for size in (5000, 80_000, 3000)]
    await o.put("plain", plain)
    await o.upload("assembled", *parts)
    chunks = o.chunks_on_disks()
    assembled = b"".join(parts)
    upload = await o.begin("copy")
    whole, named = b"", []
    for number, (key, content, span) in enumerate(
        [
            ("plain", plain, Span(0, len(plain))),
            ("plain", plain, Span(CHUNK_BYTES - 700, CHUNK_BYTES + 900)),
            ("assembled", assembled, Span(0, len(assembled))),
            ("assembled", assembled, Span(4000, 86_000)),
            ("assembled", assembled, Span(5000, 85_000)),
            ("assembled", assembled, Span(len(assembled) - 1, len(assembled))),
        ],
        1,
    ):
        data = content[span.start : span.stop]
        stored = await copy_part(o, ObjectToCopy("bucket", key), span, upload, number)
        assert stored.etag == hashlib.md5(data).hexdigest()
        assert stored.source_version_id is None
        named.append(RequestedPart(number, stored.etag))
        whole += data
    assert o.chunks_on_disks() == chunks
    written = await o.complete(upload, *named)
    assert written.size == len(whole)
    assert await o.get("copy") == whole
    for key in ("plain", "assembled"):
        await o.do.objects.delete("bucket", key, NO_CONDITION, o.call())
    found = await o.find("copy", part=4)
    span_of_4 = byte_range_of_part(found.version, 4)
    assert span_of_4 is not None
    assert await o.content(found, *span_of_4) == assembled[4000:86_000]


async def test_inline_bytes_and_empty_ranges_become_parts(o: LocalOperations) -> None:
    await o.put("small", b"0123456789")
    await o.put("large", random_bytes(10_000))
    upload = await o.begin("copy")
    first = await copy_part(o, ObjectToCopy("bucket", "small"), Span(2, 5), upload, 1)
    assert (first.etag, list(first.checksums)) == (hashlib.md5(b"234").hexdigest(), ["CRC64NVME", "BLAKE3"])
    empty = await copy_part(o, ObjectToCopy("bucket", "large"), Span(7, 7), upload, 1)
    assert empty.etag == hashlib.md5(b"").hexdigest()
    await o.complete(upload, RequestedPart(1, empty.etag))
    assert await o.get("copy") == b""


async def test_a_range_over_two_schemes_is_copied_as_bytes(o: LocalOperations) -> None:
    await o.do.buckets.create("double", o.call(), Replicated(2))
    data = random_bytes(20_000)
    await o.put("source", data, "double")
    upload = await o.begin("mixed")
    first = await copy_part(o, ObjectToCopy("double", "source"), Span(0, 20_000), upload, 1)
    own = random_bytes(20_000)
    await o.complete(upload, RequestedPart(1, first.etag), await o.part(upload, 2, own))
    chunks = o.chunks_on_disks()
    again = await o.begin("again")
    mixed = await copy_part(o, ObjectToCopy("bucket", "mixed"), Span(10_000, 30_000), again, 1)
    assert len(o.chunks_on_disks() - chunks) == 1
    await o.complete(again, RequestedPart(1, mixed.etag))
    assert await o.get("again") == data[10_000:] + own[:10_000]


async def test_a_part_copy_checks_its_source_and_condition(tmp_path: Path) -> None:
    async with running_operations(
        tmp_path, limits=Limits(disk_reserve_bytes=0, put_bytes_max=6000, part_bytes_min=1)
    ) as o:
        data = random_bytes(6000)
        etag = (await o.put("a", data)).etag
        upload = await o.begin("copy")
        source, span = ObjectToCopy("bucket", "a"), Span(0, 6000)
        await refusal("NoSuchKey", copy_part(o, ObjectToCopy("bucket", "b"), span, upload))
        await refusal("NoSuchBucket", copy_part(o, ObjectToCopy("missing", "a"), span, upload))
        await refusal("NoSuchVersion", copy_part(o, ObjectToCopy("bucket", "a", VersionSelector(12345)), span, upload))
        await refusal("BadPartNumber", copy_part(o, source, span, upload, 0))
        for condition in (Condition(if_match=("0" * 32,)), Condition(if_none_match=(etag,))):
            await refusal("PreconditionFailed", copy_part(o, source, span, upload, condition=condition))
        await copy_part(o, source, span, upload, condition=Condition(if_match=(etag,)))
        both = await o.part(upload, 2, data)
        await o.complete(upload, RequestedPart(1, etag), both)
        await refusal("EntityTooLarge", copy_part(o, ObjectToCopy("bucket", "copy"), Span(0, 6001), await o.begin("c")))
        await refusal("NoSuchUpload", copy_part(o, source, span, upload))


@pytest.mark.parametrize("kind", [CopyPart, CopyObject])
async def test_a_source_that_changes_during_the_copy_is_read_again(o: LocalOperations, kind: type[Command]) -> None:
    old, new = random_bytes(5000), random_bytes(5000)
    await o.put("a", old)
    upload = await o.begin("copy")

    async def change(command: Command | Query) -> None:
        if isinstance(command, kind):
            o.meta.before = None
            await o.put("a", new)

    o.meta.before = change
    if kind is CopyPart:
        stored = await copy_part(o, ObjectToCopy("bucket", "a"), Span(0, 5000), upload)
        await o.complete(upload, RequestedPart(1, stored.etag))
    else:
        await o.copy(ObjectToCopy("bucket", "a"), "copy", algorithm="CRC32")
    assert o.meta.before is None
    assert await o.get("copy") == new


async def test_a_copied_part_is_made_once_under_one_idempotency_key(o: LocalOperations) -> None:
    await o.put("a", random_bytes(5000))
    upload = await o.begin("copy")
    span = Span(10, 20)
    first = await copy_part(o, ObjectToCopy("bucket", "a"), span, upload, idempotency="k")
    await o.part(upload, 1, b"another")
    assert await copy_part(o, ObjectToCopy("bucket", "a"), span, upload, idempotency="k") == first
    listed = await o.do.upload_reads.list_parts("bucket", "copy", upload.upload_id, 0, 10, o.call())
    assert listed.parts[0].etag == hashlib.md5(b"another").hexdigest()


# ---- objects


async def test_a_copy_of_an_object_in_parts_shares_them(o: LocalOperations) -> None:
    parts = [random_bytes(5000), random_bytes(6000)]
    made = await o.upload("a", *parts)
    chunks = o.chunks_on_disks()
    written = await o.copy(ObjectToCopy("bucket", "a"), "copy")
    assert (written.etag, written.size, written.checksums) == (made.etag, made.size, made.checksums)
    assert o.chunks_on_disks() == chunks
    await o.do.objects.delete("bucket", "a", NO_CONDITION, o.call())
    assert await o.get("copy") == b"".join(parts)


async def test_a_copy_has_the_requested_checksum_and_reads_bytes_only_if_needed(
    o: LocalOperations, monkeypatch
) -> None:
    data = random_bytes(100_000)
    await o.put("a", data)
    crc = Checksum(zlib.crc32(data).to_bytes(4, "big"))
    written = await o.copy(ObjectToCopy("bucket", "a"), "b", algorithm="CRC32")
    assert next(iter(written.checksums.items())) == ("CRC32", crc)
    assert set(written.checksums) == {"CRC32", "CRC64NVME", "SHA256", "BLAKE3"}
    monkeypatch.setattr(o.do.objects, "open_content", None)
    again = await o.copy(ObjectToCopy("bucket", "b"), "c", algorithm="SHA256")
    assert next(iter(again.checksums.items())) == ("SHA256", Checksum(hashlib.sha256(data).digest()))
    assert set(again.checksums) == set(written.checksums)
    assert list((await o.copy(ObjectToCopy("bucket", "c"), "d")).checksums) == list(again.checksums)


async def test_a_composite_checksum_becomes_a_full_one_on_request(o: LocalOperations) -> None:
    upload = await o.do.uploads.create("bucket", "a", PLAIN, ("SHA256", "COMPOSITE"), o.call())
    datas = [random_bytes(5000), random_bytes(6000)]
    made = await o.complete(upload, *[await o.part(upload, number, data) for number, data in enumerate(datas, 1)])
    assert (await o.copy(ObjectToCopy("bucket", "a"), "same")).checksums == made.checksums
    whole = Checksum(hashlib.sha256(b"".join(datas)).digest())
    assert (await o.copy(ObjectToCopy("bucket", "a"), "b", algorithm="SHA256")).checksums == {"SHA256": whole}


async def test_a_copy_retried_after_its_source_was_deleted_gives_the_first_result(tmp_path: Path) -> None:
    async with running_operations(tmp_path, up=False) as o:
        await o.put("a", b"data")
        copy = partial(o.copy, ObjectToCopy("bucket", "a"), "copy")
        first = await copy(idempotency="k")
        await o.do.objects.delete("bucket", "a", NO_CONDITION, o.call())
        assert await copy(idempotency="k") == first
        await refusal("NoSuchKey", copy(idempotency="l"))


async def test_a_copy_reads_a_source_that_appears_while_it_is_refused(tmp_path: Path) -> None:
    async with running_operations(tmp_path, up=False) as o:

        async def come(command: Command | Query) -> None:
            if isinstance(command, CopyObject):
                o.meta.before = None
                await o.put("a", b"data")

        o.meta.before = come
        written = await o.copy(ObjectToCopy("bucket", "a"), "copy", algorithm="CRC32C", idempotency="k")
        assert next(iter(written.checksums)) == "CRC32C"


async def test_a_cancelled_copy_leaves_nothing_behind(o: LocalOperations) -> None:
    await o.put("a", random_bytes(CHUNK_BYTES))
    upload = await o.begin("copy")
    for at in range(0, 60, 4):
        with trio.CancelScope() as scope:

            async def cancel_later(scope: trio.CancelScope = scope, at: int = at) -> None:
                for _ in range(at):
                    await trio.lowlevel.checkpoint()
                scope.cancel()

            o.disks.nursery.start_soon(cancel_later)
            await copy_part(o, ObjectToCopy("bucket", "a"), Span(0, CHUNK_BYTES), upload)
    await until(lambda: not o.disks.budget.lent_bytes)
    await copy_part(o, ObjectToCopy("bucket", "a"), Span(0, CHUNK_BYTES), upload)
