"""Multipart uploads, over real daemons and the real state machine."""

import hashlib
import zlib
from pathlib import Path

import pytest
import trio

from api.core.data.segments import byte_range_of_part, parts_count
from api.core.operations.values import NewObject, ObjectDescription, ObjectToCopy, RequestedPart
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import parse_version
from cluster.limits import CHUNK_BYTES, Limits
from metaraft.protocol.commands.uploads import PutPart
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType
from tests.api.local_operations import (
    PART_BYTES_MIN,
    PLAIN,
    Body,
    Caller,
    LocalOperations,
    digest,
    etag_of,
    running_operations,
)
from tests.api.refusals import refusal
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes


@pytest.mark.exhaustive
async def test_an_object_consists_of_its_parts_in_order_and_all_ranges_can_be_read(o: LocalOperations) -> None:
    datas = [random_bytes(size) for size in (CHUNK_BYTES + 70_000, 5000, 100_000, 10)]
    joined = b"".join(datas)
    written = await o.upload("big", *datas)
    assert (written.etag, written.size) == (etag_of(*datas), len(joined))
    assert written.checksums == {"CRC64NVME": Checksum(digest("CRC64NVME", joined))}
    assert await o.get("big") == joined
    found = await o.find("big")
    assert parts_count(found.version) == 4
    borders = [
        0,
        1,
        CHUNK_BYTES,
        len(datas[0]) - 1,
        len(datas[0]),
        len(datas[0]) + 5000,
        len(joined) - 10,
        len(joined),
    ]
    for start in borders:
        hinted = await o.find("big", offset=start)
        for stop in borders:
            if start <= stop:
                assert await o.content(hinted, start, stop) == joined[start:stop], (start, stop)
                assert await o.content(found, start, stop) == joined[start:stop], (start, stop)
    for number, data in enumerate(datas, 1):
        one = await o.find("big", part=number)
        span = byte_range_of_part(one.version, number)
        assert span is not None
        assert await o.content(one, *span) == data
    assert byte_range_of_part(found.version, 5) is None


async def test_an_object_has_the_metadata_of_its_upload(o: LocalOperations) -> None:
    described = ObjectDescription("image/png", {"cache-control": "no-store"}, {"a": "b"}, {"tag": "value"})
    upload = await o.do.uploads.create("bucket", "a", NewObject(described), None, o.call())
    await o.complete(upload, await o.part(upload, 1, b""))
    version = (await o.find("a")).version
    assert (version.content_type, version.headers, version.user_metadata, version.tags, version.size) == (
        "image/png",
        {"cache-control": "no-store"},
        {"a": "b"},
        {"tag": "value"},
        0,
    )
    assert await o.get("a") == b""


async def test_a_part_has_the_requested_checksum_and_that_of_its_upload(o: LocalOperations) -> None:
    upload = await o.begin("a")
    await o.part(upload, 1, b"abc", algorithms=("CRC32",))
    sha = await o.do.uploads.create("bucket", "a", PLAIN, ("SHA256", "COMPOSITE"), o.call())
    await o.part(sha, 1, b"abc")
    await refusal("InvalidRequest", o.part(sha, 2, b"abc", algorithms=("CRC32",)))
    kept = {}
    for each in (upload, sha):
        listed = await o.do.upload_reads.list_parts("bucket", "a", each.upload_id, 0, 10, o.call())
        assert [part.number for part in listed.parts] == [1]
        kept[each.upload_id] = list(listed.parts[0].checksums.items())
    crc = ("CRC32", Checksum(zlib.crc32(b"abc").to_bytes(4, "big")))
    assert kept[upload.upload_id][:2] == [crc, ("CRC64NVME", Checksum(digest("CRC64NVME", b"abc")))]
    assert kept[sha.upload_id][0] == ("SHA256", Checksum(hashlib.sha256(b"abc").digest()))


async def test_a_part_with_a_wrong_checksum_or_number_is_refused(tmp_path: Path) -> None:
    async with running_operations(tmp_path, limits=Limits(disk_reserve_bytes=0, put_bytes_max=5000)) as o:
        upload = await o.begin("a")

        async def put(number: int, data: bytes, expected: ExpectedDigests, size: int | None) -> object:
            return await o.do.upload_parts.put(
                "bucket", "a", upload.upload_id, number, Body(data), size=size, expected=expected, call=o.call()
            )

        wrong = ExpectedDigests({"CRC32": bytes(4)}, algorithms=("CRC32",))
        late = ExpectedDigests(algorithms=("CRC32",), late=lambda: ExpectedDigests({"CRC32": bytes(4)}))
        none = ExpectedDigests(algorithms=())
        await refusal("BadDigest", put(1, b"abc", wrong, 3))
        await refusal("BadDigest", put(1, b"abc", late, None))
        await refusal("BadDigest", put(1, b"abc", ExpectedDigests({"MD5": bytes(16)}, algorithms=()), 3))
        await refusal("EntityTooLarge", put(1, b"a" * 5001, none, 5001))
        await refusal("EntityTooLarge", put(1, b"a" * 5001, none, None))
        await refusal("IncompleteBody", put(1, b"abc", none, 4))
        for number in (-1, 0, 10_001):
            await refusal("BadPartNumber", put(number, b"abc", none, 3))
        assert not any(isinstance(command, PutPart) for command in o.meta.commits)


@pytest.mark.parametrize(
    "checksum", [("CRC64NVME", "COMPOSITE"), ("SHA1", "FULL_OBJECT"), ("MD5", "FULL_OBJECT"), ("BLAKE3", "COMPOSITE")]
)
async def test_an_upload_with_a_checksum_that_s3_does_not_support_is_refused(
    tmp_path: Path, checksum: tuple[ChecksumAlgorithm, ChecksumType]
) -> None:
    async with running_operations(tmp_path, up=False) as o:
        await refusal("InvalidRequest", o.do.uploads.create("bucket", "a", PLAIN, checksum, o.call()))


async def test_a_retry_with_the_same_idempotency_key_has_one_effect(o: LocalOperations) -> None:
    first = await o.do.uploads.create("bucket", "a", PLAIN, None, o.call("k"))
    assert await o.do.uploads.create("bucket", "a", PLAIN, None, o.call("k")) == first
    assert await o.do.uploads.create("bucket", "a", PLAIN, None, o.call("l")) != first

    async def put(data: bytes) -> object:
        return await o.do.upload_parts.put(
            "bucket",
            "a",
            first.upload_id,
            1,
            Body(data),
            size=len(data),
            expected=ExpectedDigests(algorithms=()),
            call=o.call("k"),
        )

    stored = await put(b"one")
    await o.part(first, 1, b"two")
    assert await put(b"one") == stored
    listed = await o.do.upload_reads.list_parts("bucket", "a", first.upload_id, 0, 10, o.call())
    assert listed.parts[0].etag == hashlib.md5(b"two").hexdigest()
    assert await put(b"three") != stored


@pytest.mark.exhaustive
async def test_an_upload_continues_after_restarts_of_daemons_and_members() -> None:
    limits = Limits(
        disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30, part_bytes_min=PART_BYTES_MIN
    )
    with trio.fail_after(60):
        async with running_cluster(members=3, limits=limits) as cluster:
            o = Caller(cluster.apps.operations)
            await o.do.buckets.create("bucket", o.call())
            await o.do.buckets.set_versioning("bucket", "enabled", o.call())
            old = await o.put("a", b"old")
            upload = await o.begin("a")
            datas = [random_bytes(CHUNK_BYTES + 5000), random_bytes(3000), random_bytes(100)]
            first = await o.part(upload, 1, datas[0])
            await cluster.stop("chunk-1")
            await cluster.stop("meta-1")
            second = await o.part(upload, 2, datas[1])
            copied = await o.do.upload_parts.copy(
                ObjectToCopy("bucket", "a"),
                lambda size: Span(1, size),
                ("bucket", "a", upload.upload_id, 4),
                source_condition=NO_CONDITION,
                call=o.call(),
            )
            assert copied.source_version_id == old.version_id
            await cluster.start("meta-1")
            await cluster.stop("meta-2")
            third = await o.part(upload, 3, datas[2] * 20)
            named = [first, second, third, RequestedPart(4, copied.etag)]
            written = await o.complete(upload, *named)
            assert await o.complete(upload, *named) == written
            content = datas[0] + datas[1] + datas[2] * 20 + b"ld"
            assert (written.size, written.existed) == (len(content), True)
            found = await o.find("a", offset=-10)
            assert await o.content(found, CHUNK_BYTES, len(content) - 1) == content[CHUNK_BYTES:-1]
            assert await o.get("a", version=parse_version(old.version_id or "")) == b"old"
            deleted = await o.do.objects.delete(
                "bucket", "a", NO_CONDITION, o.call(), version=parse_version(written.version_id or "")
            )
            assert deleted.existed
            assert await o.get("a") == b"old"
            await refusal("NoSuchUpload", o.complete(upload, *named))
