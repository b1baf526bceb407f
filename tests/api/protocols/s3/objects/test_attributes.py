"""GetObjectAttributes."""

import base64
from pathlib import Path

import pytest

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3.local_dialect import LocalDialect, crc32, running_dialect
from tests.http_response import HttpResponse

ALL = "ETag,Checksum,ObjectParts,StorageClass,ObjectSize"


async def attributes(s3: LocalDialect, target: str, selected: str = ALL, **more: str) -> HttpResponse:
    headers = {name.replace("_", "-"): value for name, value in more.items()}
    joiner = "&" if "?" in target else "?"
    return await s3.get(f"{target}{joiner}attributes", {"x-amz-object-attributes": selected, **headers})


async def test_an_object_that_was_not_uploaded_in_parts_has_no_parts(s3: LocalDialect) -> None:
    stored = await s3.put("key", b"content", {"x-amz-checksum-crc32": crc32(b"content")})
    found = await attributes(s3, "key")
    assert found.status == 200
    assert "last-modified" in found.headers
    assert found.tree.name == "GetObjectAttributesResponse"
    assert [node.name for node in found.tree.children] == ["ETag", "Checksum", "StorageClass", "ObjectSize"]
    assert found.tree.value("ETag") == stored.headers["etag"].strip('"')
    checksum = found.tree.find("Checksum")
    assert checksum is not None
    assert checksum.value("ChecksumCRC32") == crc32(b"content")
    assert checksum.value("ChecksumType") == "FULL_OBJECT"
    assert (found.tree.value("ObjectSize"), found.tree.value("StorageClass")) == ("7", "STANDARD")


async def test_only_selected_attributes_are_returned(s3: LocalDialect) -> None:
    await s3.put("key", b"content")
    found = await attributes(s3, "key", "ObjectSize, ETag")
    assert [node.name for node in found.tree.children] == ["ETag", "ObjectSize"]


def parts_of(answer: HttpResponse) -> xml.Node:
    found = answer.tree.find("ObjectParts")
    assert found is not None
    return found


async def test_parts_are_returned_in_pages(tmp_path: Path) -> None:
    parts = [bytes([number]) * 1000 for number in range(5)]
    async with running_dialect(tmp_path) as s3:
        await s3.upload("key", *parts, headers={"x-amz-checksum-algorithm": "CRC32"})
        found = await attributes(s3, "key")
        composite = crc32(b"".join(base64.b64decode(crc32(part)) for part in parts))  # without the number of parts
        assert [found.value("Checksum", name) for name in ("ChecksumCRC32", "ChecksumType")] == [composite, "COMPOSITE"]
        whole = parts_of(found)
        assert (whole.value("PartsCount"), whole.value("IsTruncated")) == ("5", "false")
        assert [part.value("ChecksumCRC32") for part in whole.all("Part")] == [crc32(part) for part in parts]
        assert [part.value("Size") for part in whole.all("Part")] == ["1000"] * 5
        seen: list[str | None] = []
        marker, truncated = "0", None
        for _ in range(3):
            page = parts_of(await attributes(s3, "key", x_amz_max_parts="2", x_amz_part_number_marker=marker))
            assert (page.value("MaxParts"), page.value("PartNumberMarker")) == ("2", marker)
            seen += [part.value("PartNumber") for part in page.all("Part")]
            marker, truncated = page.value("NextPartNumberMarker") or "", page.value("IsTruncated")
        assert (seen, truncated) == (["1", "2", "3", "4", "5"], "false")


async def test_versions_have_attributes_and_delete_markers_have_none(s3: LocalDialect) -> None:
    await s3.versioning()
    first = (await s3.put("key", b"1")).headers["x-amz-version-id"]
    await s3.put("key", b"22")
    found = await attributes(s3, f"key?versionId={first}")
    assert (found.tree.value("ObjectSize"), found.headers["x-amz-version-id"]) == ("1", first)
    marker = (await s3.delete("key")).headers["x-amz-version-id"]
    assert (await attributes(s3, "key")).code == "NoSuchKey"
    assert (await attributes(s3, f"key?versionId={marker}")).code == "MethodNotAllowed"


@pytest.mark.parametrize(
    ("selected", "more", "code"),
    [
        ("", {}, "InvalidRequest"),
        (" , ", {}, "InvalidRequest"),
        ("Size", {}, "InvalidArgument"),
        ("ETag,Nothing", {}, "InvalidArgument"),
        ("etag", {}, "InvalidArgument"),
        ("ObjectParts", {"x_amz_max_parts": "-1"}, "InvalidArgument"),
        ("ObjectParts", {"x_amz_max_parts": "x" * 8192}, "InvalidArgument"),
        ("ObjectParts", {"x_amz_part_number_marker": "x"}, "InvalidArgument"),
    ],
)
async def test_invalid_attributes_are_refused(s3: LocalDialect, selected: str, more: dict[str, str], code: str) -> None:
    await s3.put("key", b"1")
    assert (await attributes(s3, "key", selected, **more)).code == code
