"""PutObject and DeleteObject through the whole dialect except signatures, with real disks."""

import hashlib
from pathlib import Path

import pytest
import trio

from cluster.limits import Limits
from tests.api.protocols.s3.local_dialect import LocalDialect, b64, crc32, md5, running_dialect, sha1, sha256

DATA = b"content of an object"
BIG = bytes(range(256)) * 100
"""Too large to be stored in the metadata."""


async def test_an_object_can_be_stored_and_read(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        for key, data in (("small", DATA), ("big", BIG), ("empty", b"")):
            headers = {"content-type": "text/plain", "x-amz-meta-name": "value", "cache-control": "no-store"}
            stored = await s3.put(key, data, headers)
            assert stored.body == b""
            assert stored.headers["etag"] == f'"{hashlib.md5(data).hexdigest()}"'
            assert "x-amz-version-id" not in stored.headers
            assert stored.headers["x-amz-checksum-type"] == "FULL_OBJECT"
            assert "x-amz-checksum-crc64nvme" in stored.headers
            found = await s3.get(key)
            assert (found.status, found.body) == (200, data)
            assert found.headers["etag"] == stored.headers["etag"]
            assert headers.items() <= found.headers.items()
            assert found.headers["accept-ranges"] == "bytes"
            assert "x-amz-storage-class" not in found.headers


async def test_keys_are_never_normalized(s3: LocalDialect) -> None:
    keys = [
        "a",
        "a/",
        "a/b",
        "a//b",
        "./a",
        "../a",
        "%25",
        "%2F",
        "a%20b",
        "a+b",
        "%F0%9F%98%80",
        "a%0Ab",
        "%3F",
        "a&b=c",
    ]
    for key in keys:
        await s3.put(key, key)
    for key in keys:
        assert (await s3.get(key)).body.decode() == key


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("content-md5", md5(DATA)),
        ("x-amz-checksum-crc32", crc32(DATA)),
        ("x-amz-checksum-sha1", sha1(DATA)),
        ("x-amz-checksum-sha256", sha256(DATA)),
    ],
)
async def test_the_digest_of_a_body_is_verified_and_its_checksum_stored(
    s3: LocalDialect, name: str, value: str
) -> None:
    wrong = await s3.call("PUT", "/bucket/key", b"other", {name: value})
    assert (wrong.status, wrong.code) == (400, "BadDigest")
    assert (await s3.get("key")).code == "NoSuchKey"
    stored = await s3.put("key", DATA, {name: value})
    if name.startswith("x-amz-checksum"):
        assert stored.headers[name] == value
        shown = await s3.head("key", {"x-amz-checksum-mode": "ENABLED"})
        assert shown.headers[name] == value
        assert shown.headers["x-amz-checksum-type"] == "FULL_OBJECT"
        assert name not in (await s3.head("key")).headers


async def test_the_signed_hash_of_a_body_is_verified(s3: LocalDialect) -> None:
    signed = {"x-amz-content-sha256": hashlib.sha256(DATA).hexdigest()}
    await s3.put("key", DATA, signed)
    wrong = await s3.call("PUT", "/bucket/key", b"other", signed)
    assert (wrong.status, wrong.code) == (400, "XAmzContentSHA256Mismatch")
    assert (await s3.get("key")).body == DATA


def in_trailer(data: bytes, trailer: str) -> tuple[bytes, dict[str, str]]:
    """A body as SDKs send it: chunks followed by a checksum."""
    body = b"%x\r\n%b\r\n0\r\n%b\r\n\r\n" % (len(data), data, trailer.encode())
    return body, {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": str(len(data)),
        "x-amz-trailer": trailer.partition(":")[0],
        "x-amz-sdk-checksum-algorithm": "CRC32",
        "content-encoding": "aws-chunked",
    }


async def test_a_checksum_in_the_trailer_is_verified(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        body, headers = in_trailer(BIG, f"x-amz-checksum-crc32:{crc32(BIG)}")
        stored = await s3.put("key", body, headers)
        assert stored.headers["x-amz-checksum-crc32"] == crc32(BIG)
        found = await s3.get("key", {"x-amz-checksum-mode": "ENABLED"})
        assert found.body == BIG
        assert found.headers["x-amz-checksum-crc32"] == crc32(BIG)
        assert "content-encoding" not in found.headers
        body, headers = in_trailer(DATA, f"x-amz-checksum-crc32:{crc32(BIG)}")
        wrong = await s3.call("PUT", "/bucket/key", body, headers)
        assert wrong.code == "BadDigest"
        assert (await s3.get("key")).body == BIG


async def test_a_body_without_a_length_or_over_the_size_limit_is_not_read(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, limits=Limits(put_bytes_max=1000)) as s3:
        unknown = await s3.call("PUT", "/bucket/key", b"x", length=None)
        assert (unknown.status, unknown.code) == (411, "MissingContentLength")
        large = await s3.call("PUT", "/bucket/key", length=1001)
        assert (large.status, large.code) == (400, "EntityTooLarge")
        assert large.tree.value("MaxSizeAllowed") == "1000"
        assert large.tree.value("ProposedSize") == "1001"
        await s3.put("key", bytes(1000))


async def test_an_incomplete_body_stores_nothing(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        short = await s3.call("PUT", "/bucket/key", BIG, length=len(BIG) + 1)
        assert (short.status, short.code) == (400, "IncompleteBody")
        assert (await s3.get("key")).code == "NoSuchKey"


async def test_tags_in_a_header_are_stored(s3: LocalDialect) -> None:
    await s3.put("key", DATA, {"x-amz-tagging": "a=1&b=two%20words"})
    assert (await s3.get("key")).headers["x-amz-tagging-count"] == "2"
    assert b"<Tag><Key>b</Key><Value>two words</Value></Tag>" in (await s3.get("key?tagging")).body
    await s3.put("key", DATA)
    assert "x-amz-tagging-count" not in (await s3.get("key")).headers


async def test_a_retry_has_no_second_effect(s3: LocalDialect) -> None:
    await s3.versioning()
    retried = {"amz-sdk-invocation-id": "5f2a"}
    first = await s3.put("key", DATA, retried)
    assert await s3.put("key", DATA, retried) == first
    other = await s3.put("key", DATA, {"amz-sdk-invocation-id": "5f2b"})
    assert other.headers["x-amz-version-id"] != first.headers["x-amz-version-id"]


# ---- conditions


async def test_if_match_replaces_only_unchanged_objects(s3: LocalDialect) -> None:
    missing = await s3.call("PUT", "/bucket/key", b"1", {"if-match": '"abc"'})
    assert (missing.status, missing.code) == (404, "NoSuchKey")
    assert missing.tree.value("Key") == "key"
    etag = (await s3.put("key", b"1")).headers["etag"]
    differs = await s3.call("PUT", "/bucket/key", b"2", {"if-match": '"abc"'})
    assert (differs.status, differs.code) == (412, "PreconditionFailed")
    second = await s3.put("key", b"2", {"if-match": etag})
    await s3.put("key", b"3", {"if-match": second.headers["etag"].strip('"')})
    assert (await s3.get("key")).body == b"3"


async def test_only_one_of_several_conditional_writes_succeeds(s3: LocalDialect) -> None:
    statuses: list[int] = []

    async def write(number: int) -> None:
        answer = await s3.call("PUT", "/bucket/key", b"%d" % number, {"if-none-match": "*"})
        statuses.append(answer.status)

    async with trio.open_nursery() as nursery:
        for number in range(16):
            nursery.start_soon(write, number)
    assert sorted(statuses) == [200] + [412] * 15


async def test_conditions_treat_a_delete_marker_as_a_missing_object(s3: LocalDialect) -> None:
    await s3.versioning()
    etag = (await s3.put("key", DATA)).headers["etag"]
    await s3.delete("key")
    assert (await s3.call("PUT", "/bucket/key", DATA, {"if-match": etag})).code == "NoSuchKey"
    await s3.put("key", DATA, {"if-none-match": "*"})
    assert (await s3.call("PUT", "/bucket/key", DATA, {"if-none-match": "*"})).code == "PreconditionFailed"


# ---- delete


async def test_deleting_a_missing_object_succeeds(s3: LocalDialect) -> None:
    await s3.put("key", DATA)
    for _ in range(2):
        deleted = await s3.delete("key")
        assert (deleted.status, deleted.body) == (204, b"")
        assert "x-amz-delete-marker" not in deleted.headers
        assert "x-amz-version-id" not in deleted.headers
    assert (await s3.get("key")).code == "NoSuchKey"


async def test_deleting_a_delete_marker_restores_the_object(s3: LocalDialect) -> None:
    await s3.versioning()
    first = (await s3.put("key", b"1")).headers["x-amz-version-id"]
    marker = await s3.delete("key")
    assert marker.headers["x-amz-delete-marker"] == "true"
    assert (await s3.get("key")).status == 404
    deleted = await s3.delete(f"key?versionId={marker.headers['x-amz-version-id']}")
    assert deleted.headers["x-amz-delete-marker"] == "true"
    assert deleted.headers["x-amz-version-id"] == marker.headers["x-amz-version-id"]
    assert (await s3.get("key")).body == b"1"
    deleted = await s3.delete(f"key?versionId={first}")
    assert (deleted.status, deleted.headers["x-amz-version-id"]) == (204, first)
    assert "x-amz-delete-marker" not in deleted.headers
    assert (await s3.delete(f"key?versionId={first}")).status == 204


async def test_writes_with_suspended_versioning_replace_the_null_version(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.versioning()
        first = (await s3.put("key", b"1")).headers["x-amz-version-id"]
        await s3.versioning("Suspended")
        writes = [
            await s3.upload("key", b"2"),
            await s3.put("key", headers={"x-amz-copy-source": f"bucket/key?versionId={first}"}),
            await s3.put("key", b"3"),
        ]
        assert [(write.status, write.headers.get("x-amz-version-id")) for write in writes] == [(200, None)] * 3
        assert (await s3.head("key")).headers["x-amz-version-id"] == "null"
        assert (await s3.get("key?versionId=null")).body == b"3"
        assert (await s3.get(f"key?versionId={first}")).body == b"1"
        assert (await s3.delete("key")).headers["x-amz-version-id"] == "null"
        assert (await s3.delete("key?versionId=null")).headers["x-amz-delete-marker"] == "true"
        assert (await s3.get("key")).body == b"1"


async def test_a_delete_can_have_conditions(s3: LocalDialect) -> None:
    etag = (await s3.put("key", DATA)).headers["etag"]
    last_modified = (await s3.head("key")).headers["last-modified"]
    for headers in (
        {"if-match": '"abc"'},
        {"x-amz-if-match-size": "1"},
        {"x-amz-if-match-last-modified-time": "Thu, 01 Jan 2026 00:00:00 GMT"},
        {"if-match": etag, "x-amz-if-match-size": "1"},
    ):
        kept = await s3.delete("key", headers)
        assert (kept.status, kept.code) == (412, "PreconditionFailed")
    right = {
        "if-match": etag,
        "x-amz-if-match-size": str(len(DATA)),
        "x-amz-if-match-last-modified-time": last_modified,
    }
    assert (await s3.delete("key", right)).status == 204
    assert (await s3.get("key")).code == "NoSuchKey"


async def test_without_an_object_a_condition_on_size_holds_and_if_match_fails(s3: LocalDialect) -> None:
    assert (await s3.delete("key", {"x-amz-if-match-size": "1"})).status == 204
    assert (await s3.delete("key", {"if-match": "*"})).code == "NoSuchKey"


@pytest.mark.parametrize(
    "headers",
    [
        {"x-amz-if-match-size": "-1"},
        {"x-amz-if-match-size": "9" * 30},
        {"x-amz-if-match-size": ""},
        {"x-amz-if-match-last-modified-time": "yesterday"},
    ],
)
async def test_an_invalid_condition_is_an_invalid_argument(s3: LocalDialect, headers: dict[str, str]) -> None:
    await s3.put("key", DATA)
    assert (await s3.delete("key", headers)).code == "InvalidArgument"
    assert (await s3.get("key")).status == 200


# ---- permissions


async def test_headers_of_unsupported_features_are_refused(s3: LocalDialect) -> None:
    for header in ("x-amz-object-lock-event-hold", "x-amz-write-offset-bytes"):
        answer = await s3.call("PUT", "/bucket/key", DATA, {header: "x"})
        assert (answer.status, answer.code) == (501, "NotImplemented")


async def checksum_of(s3: LocalDialect, target: str) -> str:
    """The checksum in the response."""
    headers = (await s3.head(target, {"x-amz-checksum-mode": "ENABLED"})).headers
    return next(value for name, value in headers.items() if name.startswith("x-amz-checksum-") and name[-4:] != "type")


async def test_each_object_has_the_checksum_of_its_data(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        for key, data in (("a", DATA), ("b", BIG)):
            await s3.put(key, data, {"x-amz-checksum-sha256": sha256(data)})
            assert await checksum_of(s3, key) == b64(hashlib.sha256(data).digest())
