"""Each checksum algorithm of S3 in all requests and responses with a checksum, with the values of Amazon S3."""

import base64
from pathlib import Path

import pytest

from api.protocols.s3.protocol.checksums import ALGORITHMS, ELEMENTS, HEADERS
from metaraft.protocol.model import ChecksumAlgorithm
from tests.api.local_operations import digest
from tests.api.protocols.s3.local_dialect import b64, completion, running_dialect

HELLO: dict[ChecksumAlgorithm, str] = {
    "CRC32": "NhCmhg==",
    "CRC32C": "mnG7TA==",
    "CRC64NVME": "M3eFcAZSQlc=",
    "MD5": "XUFAKrxLKna5cZ2REBfFkg==",
    "SHA1": "qvTGHdzF6KLavt4PO0gs2a6pQ00=",
    "SHA256": "LPJNul+wow4m6DsqxbninhsWHlwfp0JecwQzYpOLmCQ=",
    "SHA512": "m3HSJL1i83hdltRq0+o9czGb+8KJDKra4t/3JRlnPKcjI8PZm6XBHXx6zG4UuMXaDEZjR1wuXDre9G9zvN7AQw==",
    "XXHASH64": "JseCfYifbaM=",
    "XXHASH3": "lVXoVVxi3P0=",
    "XXHASH128": "tenBrQcbPn/Hec+qXlI4GA==",
}
"""Of the five bytes 'hello'."""

MODE = {"x-amz-checksum-mode": "ENABLED"}
MULTIPLE = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed."


def trailing(data: bytes, algorithm: ChecksumAlgorithm, value: str) -> tuple[bytes, dict[str, str]]:
    """A chunked body with the checksum in a trailer, and its headers."""
    name = HEADERS[algorithm]
    return b"%x\r\n%b\r\n0\r\n%b:%b\r\n\r\n" % (len(data), data, name.encode(), value.encode()), {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": str(len(data)),
        "x-amz-trailer": name,
        "x-amz-sdk-checksum-algorithm": algorithm,
        "content-encoding": "aws-chunked",
    }


def test_the_algorithms_are_those_of_s3_in_its_order() -> None:
    assert ALGORITHMS == (
        "CRC32", "CRC32C", "CRC64NVME", "MD5", "SHA1", "SHA256", "SHA512", "XXHASH128", "XXHASH3", "XXHASH64",
    )  # fmt: skip


@pytest.mark.parametrize("algorithm", HELLO)
async def test_a_correct_checksum_is_stored_and_returned(tmp_path: Path, algorithm: ChecksumAlgorithm) -> None:
    header, element, value = HEADERS[algorithm], ELEMENTS[algorithm], HELLO[algorithm]
    async with running_dialect(tmp_path, disks=False) as s3:
        body, headers = trailing(b"hello", algorithm, value)
        for stored in (await s3.put("key", b"hello", {header: value}), await s3.put("key", body, headers)):
            assert (stored.headers[header], stored.headers["x-amz-checksum-type"]) == (value, "FULL_OBJECT")
        for shown in (await s3.head("key", MODE), await s3.get("key", MODE)):
            assert (shown.headers[header], shown.headers["x-amz-checksum-type"]) == (value, "FULL_OBJECT")
            assert [name for name in HEADERS.values() if name in shown.headers] == [header]
        for query, entry in (("?list-type=2", "Contents"), ("?versions", "Version")):
            listed = await s3.call("GET", f"/bucket{query}")
            assert listed.texts(entry, "ChecksumAlgorithm") == [algorithm]
        known = await s3.get("key?attributes", {"x-amz-object-attributes": "Checksum"})
        assert known.texts("Checksum", element) == [value]
        await s3.put("plain", b"hello")
        for source in ("key", "plain"):
            asked = {"x-amz-copy-source": f"/bucket/{source}", "x-amz-checksum-algorithm": algorithm}
            copied = await s3.put("copy", headers=asked)
            assert (copied.tree.value(element), copied.tree.value("ChecksumType")) == (value, "FULL_OBJECT")


@pytest.mark.parametrize("algorithm", HELLO)
async def test_a_wrong_checksum_leaves_the_object_unchanged(tmp_path: Path, algorithm: ChecksumAlgorithm) -> None:
    header, wrong = HEADERS[algorithm], b64(digest(algorithm, b"other"))
    other: ChecksumAlgorithm = "CRC32" if algorithm != "CRC32" else "XXHASH3"
    right = {header: HELLO[algorithm]}
    name, short = f"Value for {header}", b64(digest(algorithm, b"hello")[:-1])
    async with running_dialect(tmp_path, disks=False) as s3:
        await s3.put("key", b"before")
        for body, headers, code, message in (
            (b"hello", {header: wrong}, "BadDigest", algorithm),
            (b"hello", {header: short}, "InvalidRequest", f"{name} header is invalid."),
            (b"hello", {**right, HEADERS[other]: HELLO[other]}, "InvalidRequest", MULTIPLE),
            (b"hello", {**right, "x-amz-sdk-checksum-algorithm": other}, "InvalidRequest", "x-amz-sdk-checksum-alg"),
            (*trailing(b"hello", algorithm, wrong), "BadDigest", algorithm),
            (*trailing(b"hello", algorithm, short), "InvalidRequest", f"{name} trailing header is invalid."),
        ):
            refused = await s3.call("PUT", "/bucket/key", body, headers)
            assert (refused.status, refused.code) == (400, code)
            assert message in (refused.tree.value("Message") or "")
        body, headers = trailing(b"hello", algorithm, HELLO[algorithm])
        assert (await s3.call("PUT", "/bucket/key", body, {**headers, **right})).tree.value("Message") == MULTIPLE
        assert (await s3.get("key")).body == b"before"


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("algorithm", [name for name in HELLO if name != "CRC64NVME"])
async def test_parts_have_checksums_and_their_object_a_composite_one(
    tmp_path: Path, algorithm: ChecksumAlgorithm
) -> None:
    header, element, value = HEADERS[algorithm], ELEMENTS[algorithm], HELLO[algorithm]
    part = b"part" * 250
    async with running_dialect(tmp_path) as s3:
        await s3.put("source", part)
        upload = await s3.begin("key", {"x-amz-checksum-algorithm": algorithm})
        target = f"key?uploadId={upload}&partNumber="
        body, headers = trailing(part, algorithm, b64(digest(algorithm, part)))
        first = await s3.put(f"{target}1", body, headers)
        copied = await s3.put(f"{target}2", headers={"x-amz-copy-source": "/bucket/source"})
        last = await s3.put(f"{target}3", b"hello", {header: value})
        assert last.headers[header] == value
        values = [first.headers[header], copied.tree.value(element) or "", value]
        assert values[0] == values[1] == b64(digest(algorithm, part))
        assert (await s3.get(f"key?uploadId={upload}")).texts("Part", element) == values
        etags = [first.headers["etag"], copied.tree.value("ETag") or "", last.headers["etag"]]
        named = [
            (number, etag, f"<{element}>{each}</{element}>")
            for number, (etag, each) in enumerate(zip(etags, values, strict=True), 1)
        ]
        done = await s3.call("POST", f"/bucket/key?uploadId={upload}", completion(*named))
        composite = b64(digest(algorithm, b"".join(base64.b64decode(each) for each in values)))
        assert (done.tree.value(element), done.tree.value("ChecksumType")) == (f"{composite}-3", "COMPOSITE")
        assert (await s3.get("key?partNumber=3", MODE)).headers[header] == value
