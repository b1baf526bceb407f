"""GetObject and HeadObject: versions, conditions, ranges, parts, and response headers."""

from pathlib import Path

import pytest

from api.core.access.principal import ANONYMOUS
from tests.api.protocols.s3.local_dialect import LocalDialect, crc32, running_dialect

DATA = b"hello world"
BIG = bytes(range(251)) * 400
PART = bytes(range(250)) * 8
"""All parts but the last need 1,000 bytes with the limits of these tests."""

LONG_AGO, FAR_OFF = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


@pytest.mark.parametrize(
    ("range_header", "expected", "body"),
    [
        ("bytes=4-7", "bytes 4-7/11", DATA[4:8]),
        ("bytes=4-", "bytes 4-10/11", DATA[4:]),
        ("bytes=-7", "bytes 4-10/11", DATA[-7:]),
        ("bytes=-100", "bytes 0-10/11", DATA),
        ("bytes=0-100", "bytes 0-10/11", DATA),
        ("bytes=0-0", "bytes 0-0/11", DATA[:1]),
        ("Bytes=01-02", "bytes 1-2/11", DATA[1:3]),
    ],
)
async def test_a_range_is_returned(s3: LocalDialect, range_header: str, expected: str, body: bytes) -> None:
    await s3.put("key", DATA)
    found = await s3.get("key", {"range": range_header})
    assert (found.status, found.body, found.headers["content-range"]) == (206, body, expected)
    head = await s3.head("key", {"range": range_header})
    assert (head.status, head.headers["content-length"]) == (206, str(len(body)))


@pytest.mark.parametrize("range_header", ["bytes=11-", "bytes=50-60", "bytes=-0", "bytes=" + "9" * 60 + "-"])
async def test_an_unsatisfiable_range_is_refused(s3: LocalDialect, range_header: str) -> None:
    await s3.put("key", DATA)
    found = await s3.get("key", {"range": range_header})
    assert (found.status, found.code, found.headers["content-range"]) == (416, "InvalidRange", "bytes */11")
    assert found.tree.value("RangeRequested") == range_header
    assert found.tree.value("ActualObjectSize") == "11"
    head = await s3.head("key", {"range": range_header})
    assert (head.status, head.body) == (416, b"")


@pytest.mark.parametrize(
    "range_header",
    ["bytes=", "bytes=-", "bytes=5-2", "bytes=a-b", "bytes=0 -1", "bytes= 0-1", "lines=1-2", "bytes=0-1,3-4", ""],
)
async def test_for_invalid_or_multiple_ranges_the_whole_object_is_returned(s3: LocalDialect, range_header: str) -> None:
    await s3.put("key", DATA)
    found = await s3.get("key", {"range": range_header})
    assert (found.status, found.body) == (200, DATA)
    assert "content-range" not in found.headers


@pytest.mark.parametrize(
    ("range_header", "status"),
    [("bytes=0-", 416), ("bytes=0-0", 416), ("bytes=-0", 416), ("bytes=-5", 200), ("bytes=5-2", 200)],
)
async def test_an_empty_object_only_satisfies_suffix_ranges(s3: LocalDialect, range_header: str, status: int) -> None:
    await s3.put("key")
    for found in (await s3.get("key", {"range": range_header}), await s3.head("key", {"range": range_header})):
        expected = "bytes */0" if status == 416 else None
        assert (found.status, found.headers.get("content-range")) == (status, expected)
    assert (await s3.get("key")).status == 200
    assert (await s3.get("key?partNumber=1")).status == 200


async def test_ranges_of_objects_on_disks_are_returned(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.put("key", BIG)
        for start, stop in ((0, 1), (65_535, 65_537), (100_000, len(BIG))):
            found = await s3.get("key", {"range": f"bytes={start}-{stop - 1}"})
            assert (found.status, found.body) == (206, BIG[start:stop])


async def test_if_range_returns_the_whole_object_if_it_has_changed(s3: LocalDialect) -> None:
    await s3.put("key", DATA)
    head = (await s3.head("key")).headers
    for same in (head["etag"], head["last-modified"]):
        assert (await s3.get("key", {"range": "bytes=0-1", "if-range": same})).status == 206
    for other in ('"other"', LONG_AGO, f"W/{head['etag']}"):
        found = await s3.get("key", {"range": "bytes=0-1", "if-range": other})
        assert (found.status, found.body) == (200, DATA)
        assert (await s3.get("key", {"range": "bytes=50-", "if-range": other})).status == 200


# ---- conditions


@pytest.mark.parametrize(
    ("conditions", "status"),
    [
        ({"if-match": "ETAG"}, 200),
        ({"if-match": "*"}, 200),
        ({"if-match": '"other"'}, 412),
        ({"if-none-match": "ETAG"}, 304),
        ({"if-none-match": "*"}, 304),
        ({"if-none-match": '"other"'}, 200),
        ({"if-modified-since": LONG_AGO}, 200),
        ({"if-modified-since": FAR_OFF}, 304),
        ({"if-modified-since": "nonsense"}, 200),
        ({"if-unmodified-since": LONG_AGO}, 412),
        ({"if-unmodified-since": FAR_OFF}, 200),
        ({"if-match": "ETAG", "if-unmodified-since": LONG_AGO}, 200),
        ({"if-none-match": "ETAG", "if-modified-since": LONG_AGO}, 304),
        ({"if-none-match": '"other"', "if-modified-since": FAR_OFF}, 200),
        ({"if-match": '"other"', "if-none-match": "ETAG"}, 412),
    ],
)
async def test_conditions_have_the_precedence_of_the_rfc(
    s3: LocalDialect, conditions: dict[str, str], status: int
) -> None:
    etag = (await s3.put("key", DATA, {"cache-control": "max-age=5"})).headers["etag"]
    sent = {name: value.replace("ETAG", etag) for name, value in conditions.items()}
    for answer in (await s3.get("key", sent), await s3.head("key", sent)):
        assert answer.status == status
        if status == 304:
            assert answer.body == b""
            assert (answer.headers["etag"], answer.headers["cache-control"]) == (etag, "max-age=5")
            assert "last-modified" in answer.headers


async def test_conditions_are_evaluated_before_the_range(s3: LocalDialect) -> None:
    etag = (await s3.put("key", DATA)).headers["etag"]
    assert (await s3.get("key", {"range": "bytes=50-", "if-none-match": etag})).status == 304
    assert (await s3.get("key", {"range": "bytes=50-", "if-match": '"x"'})).status == 412


# ---- versions


async def test_each_version_can_be_read_by_its_id_until_it_is_deleted(s3: LocalDialect) -> None:
    await s3.put("key", b"before")
    await s3.versioning()
    ids = [(await s3.put("key", data)).headers["x-amz-version-id"] for data in (b"1", b"2")]
    assert (await s3.get("key")).headers["x-amz-version-id"] == ids[1]
    for version, data in ((ids[0], b"1"), (ids[1], b"2"), ("null", b"before")):
        found = await s3.get(f"key?versionId={version}")
        assert (found.body, found.headers["x-amz-version-id"]) == (data, version)
    for version, before in ((ids[1], b"1"), (ids[0], b"before")):
        await s3.delete(f"key?versionId={version}")
        assert (await s3.get("key")).body == before
        assert (await s3.get(f"key?versionId={version}")).code == "NoSuchVersion"
    await s3.delete("key?versionId=null")
    assert [(await s3.get(target)).code for target in ("key", "key?versionId=null")] == ["NoSuchKey", "NoSuchVersion"]


async def test_reads_of_a_delete_marker_identify_it(s3: LocalDialect) -> None:
    await s3.versioning()
    await s3.put("key", DATA)
    marker = (await s3.delete("key")).headers["x-amz-version-id"]
    for read in (s3.get, s3.head):
        found = await read("key")
        assert (found.status, found.code) == (404, "NoSuchKey")
        assert found.headers["x-amz-delete-marker"] == "true"
        assert found.headers["x-amz-version-id"] == marker
        named = await read(f"key?versionId={marker}")
        assert (named.status, named.code) == (405, "MethodNotAllowed")
        assert named.headers["x-amz-delete-marker"] == "true"
        assert named.headers["allow"] == "DELETE"
        assert named.headers["last-modified"] == "Tue, 14 Nov 2023 22:13:20 GMT"
        assert named.headers["x-amz-version-id"] == marker


async def test_missing_versions_and_invalid_ids_have_different_errors(s3: LocalDialect) -> None:
    await s3.put("key", DATA)
    assert (await s3.get("key?versionId=00000000000000ff")).code == "NoSuchVersion"
    assert (await s3.get("other?versionId=null")).code in ("NoSuchVersion", "NoSuchKey")
    assert (await s3.get("key?versionId=")).code == "InvalidArgument"
    assert (await s3.get("key?versionId=nonsense")).code == "InvalidArgument"
    head = await s3.head("other")
    assert (head.status, head.code, head.body, head.headers["content-length"]) == (404, "NoSuchKey", b"", "0")


# ---- parts


async def test_a_part_can_be_read_by_its_number(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.upload("key", PART, BIG, b"end")
        size = len(PART) + len(BIG) + 3
        for number, data, start in ((1, PART, 0), (2, BIG, len(PART)), (3, b"end", size - 3)):
            found = await s3.get(f"key?partNumber={number}")
            assert (found.status, found.body) == (206, data)
            assert found.headers["x-amz-mp-parts-count"] == "3"
            assert found.headers["content-range"] == f"bytes {start}-{start + len(data) - 1}/{size}"
            head = await s3.head(f"key?partNumber={number}")
            assert (head.status, head.headers["content-length"]) == (206, str(len(data)))
        assert "x-amz-mp-parts-count" not in (await s3.get("key")).headers
        assert (await s3.get("key")).body == PART + BIG + b"end"
        missing = await s3.get("key?partNumber=4")
        assert (missing.status, missing.code) == (416, "InvalidPartNumber")
        assert missing.tree.value("ActualPartCount") == "3"


async def test_an_object_that_was_not_uploaded_in_parts_is_part_1(s3: LocalDialect) -> None:
    await s3.put("key", DATA)
    found = await s3.get("key?partNumber=1")
    assert (found.status, found.body, found.headers["content-range"]) == (206, DATA, "bytes 0-10/11")
    assert "x-amz-mp-parts-count" not in found.headers
    assert (await s3.get("key?partNumber=2")).code == "InvalidPartNumber"


@pytest.mark.parametrize("number", ["0", "10001", "-1", "x", "", "9" * 8000, "%00"])
async def test_an_invalid_part_number_cannot_be_read(s3: LocalDialect, number: str) -> None:
    await s3.put("key", DATA)
    assert (await s3.get(f"key?partNumber={number}")).code == "InvalidArgument"


# ---- checksums


async def test_a_checksum_is_returned_only_with_the_whole_object(s3: LocalDialect) -> None:
    mode = {"x-amz-checksum-mode": "ENABLED"}
    await s3.put("key", DATA, {"x-amz-checksum-crc32": crc32(DATA)})
    assert (await s3.get("key", mode)).headers["x-amz-checksum-crc32"] == crc32(DATA)
    whole = await s3.get("key", {**mode, "range": "bytes=0-"})
    assert whole.headers["x-amz-checksum-crc32"] == crc32(DATA)
    for range_header in ("bytes=0-1", "bytes=1-"):
        assert "x-amz-checksum-crc32" not in (await s3.get("key", {**mode, "range": range_header})).headers
    assert "x-amz-checksum-crc32" not in (await s3.get("key")).headers


async def test_parts_have_their_own_checksums_and_composite_ones_the_number_of_parts(tmp_path: Path) -> None:
    mode = {"x-amz-checksum-mode": "ENABLED"}
    async with running_dialect(tmp_path) as s3:
        await s3.upload("key", PART, b"end", headers={"x-amz-checksum-algorithm": "CRC32"})
        found = await s3.head("key", mode)
        assert found.headers["x-amz-checksum-crc32"].endswith("-2")
        assert found.headers["x-amz-checksum-type"] == "COMPOSITE"
        part = await s3.get("key?partNumber=2", mode)
        assert part.headers["x-amz-checksum-crc32"] == crc32(b"end")
        assert part.headers["x-amz-checksum-type"] == "COMPOSITE"
        await s3.upload("whole", PART, b"end", headers={
            "x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "FULL_OBJECT",
        })  # fmt: skip
        found = await s3.head("whole", mode)
        assert found.headers["x-amz-checksum-crc32"] == crc32(PART + b"end")
        assert found.headers["x-amz-checksum-type"] == "FULL_OBJECT"


# ---- overrides


async def test_signed_requests_can_override_response_headers(s3: LocalDialect) -> None:
    await s3.put("key", DATA, {"content-type": "text/plain", "content-language": "de"})
    found = await s3.get(
        "key?response-content-type=text/html&response-content-disposition=attachment%3B%20filename%3D%22%C3%BC%22"
        "&response-cache-control=no-cache&response-expires=x&response-content-encoding=gzip"
    )
    assert found.headers["content-type"] == "text/html"
    assert found.headers["content-disposition"] == 'attachment; filename="ü"'
    assert found.headers["content-encoding"] == "gzip"
    assert found.headers["content-language"] == "de"
    split = await s3.get("key?response-content-type=a%0D%0ASet-Cookie:x")
    assert (split.status, split.code) == (400, "InvalidArgument")
    denied = await s3.call("GET", "/bucket/key?response-content-type=a", by=ANONYMOUS)
    assert denied.code == "AccessDenied"
