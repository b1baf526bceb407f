"""UploadPart and UploadPartCopy."""

import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.limits import Limits
from tests.api.local_operations import LIMITS
from tests.api.protocols.s3.dialect_client import ALICE, BOB
from tests.api.protocols.s3.local_dialect import LocalDialect, crc32, md5, running_dialect, sha1
from tests.http_response import HttpResponse

BIG = bytes(range(256)) * 100
PART = b"x" * 1000


@pytest.fixture
async def s3(tmp_path: Path) -> AsyncIterator[LocalDialect]:
    """The dialect with chunk daemons, which store the parts."""
    async with running_dialect(tmp_path) as dialect:
        yield dialect


async def copy(
    s3: LocalDialect, upload: str, number: int, source: str, key: str = "key", **headers: str
) -> HttpResponse:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await s3.call(
        "PUT",
        f"/bucket/{key}?partNumber={number}&uploadId={upload}",
        headers={"x-amz-copy-source": source, **named},
    )


# ---- put


async def test_the_digests_of_a_part_are_verified(s3: LocalDialect) -> None:
    upload = await s3.begin("key", {"x-amz-checksum-algorithm": "SHA1"})
    target = f"key?partNumber=1&uploadId={upload}"
    for headers, code in (
        ({"content-md5": md5(b"other")}, "BadDigest"),
        ({"content-md5": "x"}, "InvalidDigest"),
        ({"x-amz-checksum-sha1": sha1(b"other")}, "BadDigest"),
        ({"x-amz-checksum-sha1": "x"}, "InvalidRequest"),
        ({"x-amz-checksum-crc32": crc32(PART)}, "InvalidRequest"),
    ):
        assert (await s3.call("PUT", f"/bucket/{target}", PART, headers)).code == code
    assert (await s3.get(f"key?uploadId={upload}")).texts("Part") == []
    stored = await s3.put(target, PART, {"x-amz-checksum-sha1": sha1(PART)})
    assert stored.headers["etag"] == f'"{hashlib.md5(PART).hexdigest()}"'
    assert stored.headers["x-amz-checksum-sha1"] == sha1(PART)
    assert "x-amz-checksum-type" not in stored.headers


async def test_a_part_can_have_a_checksum_that_its_upload_does_not_require(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    stored = await s3.put(f"key?partNumber=1&uploadId={upload}", PART, {"x-amz-checksum-crc32": crc32(PART)})
    assert stored.headers["x-amz-checksum-crc32"] == crc32(PART)
    done = await s3.complete("key", upload, [(1, stored.headers["etag"])])
    assert done.tree.value("ChecksumCRC64NVME")


NO_NUMBERS = ["0", "10001", "", "x", "-1", "1.0", "%D9%A1", "1" * 8000]


async def test_an_invalid_part_number_is_an_invalid_argument(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        upload = await s3.begin("key")
        for number in NO_NUMBERS:
            target = f"/bucket/key?partNumber={number}&uploadId={upload}"
            assert (await s3.call("PUT", target, PART)).code == "InvalidArgument"
            await s3.put("source", PART)
            copied = await s3.call("PUT", target, headers={"x-amz-copy-source": "bucket/source"})
            assert copied.code == "InvalidArgument"


# ---- copy


async def test_a_copied_part_shares_the_data_of_its_source(s3: LocalDialect) -> None:
    await s3.put("source", BIG)
    upload = await s3.begin("key", {"x-amz-checksum-algorithm": "CRC32"})
    before = s3.do.chunks_on_disks()
    first = await copy(s3, upload, 1, "bucket/source", x_amz_copy_source_range="bytes=100-2099")
    assert first.tree.name == "CopyPartResult"
    assert first.tree.value("ETag") == f'"{hashlib.md5(BIG[100:2100]).hexdigest()}"'
    assert first.tree.value("LastModified") == "2023-11-14T22:13:20.000Z"
    assert first.tree.value("ChecksumCRC32") == crc32(BIG[100:2100])
    second = await copy(s3, upload, 2, "bucket/source")
    assert s3.do.chunks_on_disks() == before
    done = await s3.complete("key", upload, [(1, first.tree.value("ETag") or ""), (2, second.tree.value("ETag") or "")])
    assert done.status == 200
    assert (await s3.get("key")).body == BIG[100:2100] + BIG


async def test_small_objects_can_be_copied_into_parts(s3: LocalDialect) -> None:
    await s3.put("small", b"small")
    upload = await s3.begin("key")
    part = await copy(s3, upload, 1, "bucket/small", x_amz_copy_source_range="bytes=0-0")
    await s3.complete("key", upload, [(1, part.tree.value("ETag") or "")])
    assert (await s3.get("key")).body == b"s"


async def test_a_version_can_be_copied_into_a_part(s3: LocalDialect) -> None:
    await s3.versioning()
    old = (await s3.put("source", BIG)).headers["x-amz-version-id"]
    now = (await s3.put("source", b"new")).headers["x-amz-version-id"]
    upload = await s3.begin("key")
    part = await copy(s3, upload, 1, f"bucket/source?versionId={old}")
    assert part.headers["x-amz-copy-source-version-id"] == old
    assert part.tree.value("ETag") == f'"{hashlib.md5(BIG).hexdigest()}"'
    current = await copy(s3, upload, 1, "bucket/source")
    assert current.headers["x-amz-copy-source-version-id"] == now
    assert current.tree.value("ETag") == f'"{hashlib.md5(b"new").hexdigest()}"'
    assert (await copy(s3, upload, 1, "bucket/source?versionId=00000000000000ff")).code == "NoSuchVersion"


async def test_sources_with_unusual_keys_can_be_copied(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    for key in (" ", "_", "__", "?versionId", "a+b", "ä", "%"):
        encoded = "".join(f"%{byte:02X}" for byte in key.encode())
        await s3.put(encoded, PART)
        assert (await copy(s3, upload, 1, f"bucket/{encoded}")).status == 200


NO_RANGES = [
    ("bytes=0-25600", "InvalidRange"),
    ("bytes=30000-30001", "InvalidRange"),
    ("bytes=5-4", "InvalidRange"),
    ("0-2", "InvalidArgument"),
    ("bytes=0", "InvalidArgument"),
    ("bytes=0-2,3-5", "InvalidArgument"),
    ("bytes=-5", "InvalidArgument"),
    ("x" * 8192, "InvalidArgument"),
]


async def test_an_invalid_copy_range_is_refused(s3: LocalDialect) -> None:
    await s3.put("source", BIG)
    upload = await s3.begin("key")
    for copy_range, code in NO_RANGES:
        assert (await copy(s3, upload, 1, "bucket/source", x_amz_copy_source_range=copy_range)).code == code
        assert (await s3.get(f"key?uploadId={upload}")).texts("Part") == []


async def test_missing_and_too_large_sources_are_refused(tmp_path: Path) -> None:
    limits = Limits(disk_reserve_bytes=0, put_bytes_max=1500, part_bytes_min=LIMITS.part_bytes_min)
    async with running_dialect(tmp_path, limits=limits) as s3:
        upload = await s3.begin("key")
        assert (await copy(s3, upload, 1, "bucket/missing")).code == "NoSuchKey"
        assert (await copy(s3, upload, 1, "missing/source")).code == "NoSuchBucket"
        await s3.upload("large", PART, PART)
        assert (await copy(s3, upload, 1, "bucket/large")).code == "InvalidRequest"
        assert (await copy(s3, "0" * 32, 1, "bucket/large")).code == "NoSuchUpload"


async def test_the_caller_must_be_allowed_to_read_the_source(s3: LocalDialect) -> None:
    for user, bucket in ((ALICE, "alice"), (BOB, "bobs")):
        await s3.call("PUT", f"/{bucket}", by=user)
        await s3.call("PUT", f"/{bucket}/source", PART, by=user)
    upload = (await s3.call("POST", "/alice/key?uploads", by=ALICE)).tree.value("UploadId")
    target = f"/alice/key?partNumber=1&uploadId={upload}"
    for source, status in (("bobs/source", 403), ("bobs/missing", 403), ("alice/source", 200)):
        answer = await s3.call("PUT", target, headers={"x-amz-copy-source": source}, by=ALICE)
        assert answer.status == status
    expected = {"x-amz-copy-source": "alice/source", "x-amz-source-expected-bucket-owner": BOB.name}
    assert (await s3.call("PUT", target, headers=expected, by=ALICE)).code == "AccessDenied"
