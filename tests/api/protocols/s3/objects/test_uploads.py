"""Multipart uploads: creating, completing and aborting them, listing their parts."""

import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from api.protocols.s3.protocol.checksums import ALGORITHMS
from api.runtime.http.digests import DIGESTS
from metaraft.protocol.model import ChecksumAlgorithm
from tests.api.local_operations import digest
from tests.api.protocols.s3.local_dialect import (
    LocalDialect,
    b64,
    completion,
    crc32,
    md5,
    running_dialect,
    sha1,
    sha256,
)

PARTS = (bytes(range(250)) * 4, bytes(range(200)) * 50, b"end")
"""All parts but the last need 1,000 bytes with the limits of these tests."""

WHOLE = b"".join(PARTS)
ETAG = f'"{hashlib.md5(b"".join(hashlib.md5(part).digest() for part in PARTS)).hexdigest()}-3"'


@pytest.fixture
async def s3(tmp_path: Path) -> AsyncIterator[LocalDialect]:
    """The dialect with chunk daemons, which store the parts."""
    async with running_dialect(tmp_path) as dialect:
        yield dialect


async def put_parts(s3: LocalDialect, key: str, upload: str, headers: list[dict[str, str]] | None = None) -> list[str]:
    """Upload PARTS. Returns their ETags."""
    stated = headers or [{}] * len(PARTS)
    return [
        (await s3.put(f"{key}?partNumber={number}&uploadId={upload}", part, stated[number - 1])).headers["etag"]
        for number, part in enumerate(PARTS, 1)
    ]


async def test_an_object_has_the_data_of_its_parts_and_the_metadata_of_its_upload(s3: LocalDialect) -> None:
    described = {"content-type": "text/plain", "x-amz-meta-a": "ä", "x-amz-tagging": "t=1", "expires": "never"}
    created = await s3.call("POST", "/bucket/a%20key?uploads", headers=described)
    assert created.tree.name == "InitiateMultipartUploadResult"
    assert (created.tree.value("Bucket"), created.tree.value("Key")) == ("bucket", "a key")
    upload = created.tree.value("UploadId") or ""
    etags = await put_parts(s3, "a%20key", upload)
    assert etags == [f'"{hashlib.md5(part).hexdigest()}"' for part in PARTS]
    assert (await s3.get("a%20key")).code == "NoSuchKey"
    done = await s3.complete("a%20key", upload, enumerate(etags, 1))
    assert (done.status, done.tree.name) == (200, "CompleteMultipartUploadResult")
    assert done.tree.value("Location") == "http://s3.test:9000/bucket/a%20key"
    assert (done.tree.value("Bucket"), done.tree.value("Key")) == ("bucket", "a key")
    assert done.tree.value("ETag") == ETAG
    assert done.tree.value("ChecksumType") == "FULL_OBJECT"
    assert done.tree.value("ChecksumCRC64NVME")
    found = await s3.get("a%20key")
    assert (found.body, found.headers["etag"]) == (WHOLE, ETAG)
    assert found.headers["x-amz-meta-a"] == "=?UTF-8?B?w6Q=?="
    assert (found.headers["content-type"], found.headers["expires"]) == ("text/plain", "never")
    assert found.headers["x-amz-tagging-count"] == "1"


async def test_completing_an_upload_again_returns_the_same_result(s3: LocalDialect) -> None:
    await s3.versioning()
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload)
    first = await s3.complete("key", upload, enumerate(etags, 1))
    again = await s3.complete("key", upload, enumerate(etags, 1))
    assert first.status == 200
    assert again.headers["x-amz-version-id"] == first.headers["x-amz-version-id"]
    assert again.tree.value("ETag") == first.tree.value("ETag")
    other = await s3.complete("key", upload, [(1, etags[0])])
    assert (other.status, other.code) == (404, "NoSuchUpload")


async def test_parts_can_be_omitted_and_replaced(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload)
    new = await s3.put(f"key?partNumber=2&uploadId={upload}", b"x" * 1000)
    assert (await s3.get(f"key?uploadId={upload}")).texts("Part", "Size") == ["1000", "1000", "3"]
    stale = await s3.complete("key", upload, enumerate(etags, 1))
    assert (stale.status, stale.code) == (400, "InvalidPart")
    assert (await s3.complete("key", upload, [(2, new.headers["etag"]), (3, etags[2])])).status == 200
    assert (await s3.get("key")).body == b"x" * 1000 + b"end"


INVALID_ORDERS = [
    ([1, 3, 2], "InvalidPartOrder"),
    ([1, 1], "InvalidPartOrder"),
    ([3, 1], "InvalidPartOrder"),
    ([1, 4], "InvalidPart"),
    ([0], "InvalidArgument"),
    ([10_001], "InvalidArgument"),
]


async def test_parts_must_exist_and_be_in_order(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload)
    for numbers, code in INVALID_ORDERS:
        parts = [(number, etags[number - 1] if 0 < number <= 3 else etags[0]) for number in numbers]
        assert (await s3.complete("key", upload, parts)).code == code
    assert (await s3.complete("key", upload, enumerate(etags, 1))).status == 200


async def test_only_the_last_part_can_be_small(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload)
    small = await s3.put(f"key?partNumber=1&uploadId={upload}", b"small")
    refused = await s3.complete("key", upload, [(1, small.headers["etag"]), (2, etags[1])])
    assert (refused.status, refused.code) == (400, "EntityTooSmall")
    assert (refused.tree.value("PartNumber"), refused.tree.value("ProposedSize")) == ("1", "5")


INVALID_LISTS = [
    ("", "MissingRequestBodyError"),
    ("<CompleteMultipartUpload>", "MalformedXML"),
    ("<CompleteMultipartUpload/>", "MalformedXML"),
    (completion((1, "x")).replace("<PartNumber>1</PartNumber>", ""), "MalformedXML"),
    (completion((1, "x")).replace("<ETag>x</ETag>", ""), "MalformedXML"),
    (completion((1, "x")).replace(">1<", ">one<"), "MalformedXML"),
    (completion((1, "x")).replace(">1<", f">{'1' * 8192}<"), "MalformedXML"),
    (completion((1, "x")).replace(">1<", ">-1<"), "MalformedXML"),
    (completion(*((number, "x") for number in range(1, 10_002))), "MalformedXML"),
    (completion((1, "x")), "InvalidPart"),
    (completion((1, "\u0660" * 32)), "InvalidPart"),
    (completion((1, "x", "<ChecksumCRC32>x</ChecksumCRC32>")), "InvalidRequest"),
    ("<!DOCTYPE c []>" + completion((1, "x")), "MalformedXML"),
]


async def test_an_invalid_list_of_parts_completes_nothing(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    await put_parts(s3, "key", upload)
    for body, code in INVALID_LISTS:
        refused = await s3.call("POST", f"/bucket/key?uploadId={upload}", body)
        assert (refused.status, refused.code) == (400, code)
        assert (await s3.get(f"key?uploadId={upload}")).texts("Part", "PartNumber") == ["1", "2", "3"]


@pytest.mark.parametrize("upload", ["", "x", "0" * 32, "%00", "x" * 8000, "0" * 31 + "G"])
async def test_a_missing_upload_is_reported(tmp_path: Path, upload: str) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        for method, query, body in (
            ("POST", "", completion((1, '"0123456789abcdef0123456789abcdef"'))),
            ("DELETE", "", ""),
            ("GET", "", ""),
            ("PUT", "&partNumber=1", "x"),
        ):
            answer = await s3.call(method, f"/bucket/key?uploadId={upload}{query}", body)
            assert (answer.status, answer.code) == (404, "NoSuchUpload")


async def test_an_upload_id_is_valid_only_for_its_key(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        upload = await s3.begin("key")
        assert (await s3.get(f"other?uploadId={upload}")).code == "NoSuchUpload"
        assert (await s3.call("PUT", f"/bucket/other?partNumber=1&uploadId={upload}", b"x")).code == "NoSuchUpload"


async def test_an_aborted_upload_cannot_be_completed(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload)
    aborted = await s3.delete(f"key?uploadId={upload}")
    assert (aborted.status, aborted.body) == (204, b"")
    assert (await s3.complete("key", upload, enumerate(etags, 1))).code == "NoSuchUpload"
    assert (await s3.delete(f"key?uploadId={upload}")).code == "NoSuchUpload"
    assert (await s3.get("key")).code == "NoSuchKey"


@pytest.mark.parametrize(
    "created", ["Tue, 14 Nov 2023 22:13:20 GMT", "2023-11-14T22:13:20.000Z", "2023-11-14T23:13:20+01:00"]
)
async def test_an_abort_can_have_a_condition_on_the_initiation_time(tmp_path: Path, created: str) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        s3.do.meta.state.now_ms += 789
        target = f"key?uploadId={await s3.begin('key')}"
        for other in ("Tue, 14 Nov 2023 22:13:21 GMT", "Fri, 01 Jan 2100 00:00:00 GMT", "2023-11-14T22:13:19.789Z"):
            kept = await s3.delete(target, {"x-amz-if-match-initiated-time": other})
            assert (kept.status, kept.tree.value("Condition")) == (412, "If-Match-Initiated-Time")
        assert (await s3.delete(target, {"x-amz-if-match-initiated-time": "yesterday"})).code == "InvalidArgument"
        assert (await s3.get(target)).status == 200
        right = {"x-amz-if-match-initiated-time": created, "amz-sdk-invocation-id": "one"}
        assert [(await s3.delete(target, right)).status for _ in range(2)] == [204, 204]  # the second is a retry
        assert (await s3.delete(target, {"x-amz-if-match-initiated-time": created})).code == "NoSuchUpload"


# ---- conditions and checksums


async def test_conditions_are_evaluated_when_the_upload_completes(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = list(enumerate(await put_parts(s3, "key", upload), 1))
    missing = await s3.complete("key", upload, etags, {"if-match": '"x"'})
    assert (missing.status, missing.code) == (404, "NoSuchKey")
    etag = (await s3.put("key", b"x")).headers["etag"]
    for headers in ({"if-none-match": "*"}, {"if-match": '"x"'}):
        refused = await s3.complete("key", upload, etags, headers)
        assert (refused.status, refused.code) == (412, "PreconditionFailed")
    assert (await s3.complete("key", upload, etags, {"if-match": etag})).status == 200


async def test_the_stated_size_of_the_object_is_verified(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = list(enumerate(await put_parts(s3, "key", upload), 1))
    for text, code in (("1", "InvalidRequest"), ("x", "InvalidArgument"), ("-1", "InvalidArgument")):
        refused = await s3.complete("key", upload, etags, {"x-amz-mp-object-size": text})
        assert refused.code == code
    assert (await s3.complete("key", upload, etags, {"x-amz-mp-object-size": str(len(WHOLE))})).status == 200


async def test_a_composite_checksum_covers_the_checksums_of_the_parts(s3: LocalDialect) -> None:
    created = await s3.call("POST", "/bucket/key?uploads", headers={"x-amz-checksum-algorithm": "SHA256"})
    assert created.headers["x-amz-checksum-algorithm"] == "SHA256"
    assert created.headers["x-amz-checksum-type"] == "COMPOSITE"
    upload = created.tree.value("UploadId") or ""
    etags = await put_parts(s3, "key", upload, [{"x-amz-checksum-sha256": sha256(part)} for part in PARTS])
    digest = hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in PARTS)).digest()
    named = [
        (number, etag, f"<ChecksumSHA256>{sha256(part)}</ChecksumSHA256>")
        for number, (etag, part) in enumerate(zip(etags, PARTS, strict=True), 1)
    ]
    target = f"/bucket/key?uploadId={upload}"
    swapped = [named[0], (2, etags[1], named[2][2]), named[2]]
    assert (await s3.call("POST", target, completion(*swapped))).code == "InvalidPart"
    for value, code in ((f"{b64(bytes(32))}-3", "BadDigest"), (f"{b64(digest)}-2", "InvalidRequest")):
        wrong = await s3.call("POST", target, completion(*named), {"x-amz-checksum-sha256": value})
        assert wrong.code == code
    done = await s3.call("POST", target, completion(*named), {"x-amz-checksum-sha256": f"{b64(digest)}-3"})
    assert done.tree.value("ChecksumSHA256") == f"{b64(digest)}-3"
    assert done.tree.value("ChecksumType") == "COMPOSITE"
    head = await s3.head("key", {"x-amz-checksum-mode": "ENABLED"})
    assert head.headers["x-amz-checksum-sha256"] == f"{b64(digest)}-3"


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("algorithm", ALGORITHMS)
async def test_the_stated_checksum_of_the_object_is_verified(s3: LocalDialect, algorithm: ChecksumAlgorithm) -> None:
    header, kind = f"x-amz-checksum-{algorithm.lower()}", DIGESTS[algorithm].types[0]
    digests = [digest(algorithm, part) for part in PARTS]
    whole = digest(algorithm, WHOLE) if kind == "FULL_OBJECT" else digest(algorithm, b"".join(digests))
    upload = await s3.begin("key", {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind})
    etags = await put_parts(s3, "key", upload, [{header: b64(each)} for each in digests])
    element = f"Checksum{algorithm}"
    target = f"/bucket/key?uploadId={upload}"
    document = completion(
        *((number, etags[number - 1], f"<{element}>{b64(digests[number - 1])}</{element}>") for number in (1, 2, 3))
    )
    shown = b64(whole) if kind == "FULL_OBJECT" else f"{b64(whole)}-3"
    stated = {"x-amz-checksum-type": kind, "content-md5": md5(document.encode())}
    wrong = await s3.call("POST", target, document, {**stated, header: b64(digest(algorithm, b"other"))})
    assert wrong.code == "BadDigest"
    right = await s3.call("POST", target, document, {**stated, header: b64(whole)})
    assert right.tree.value(element) == shown
    assert (await s3.head("key", {"x-amz-checksum-mode": "ENABLED"})).headers[header] == shown


async def test_a_full_object_checksum_covers_all_data(s3: LocalDialect) -> None:
    requested = {"x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "FULL_OBJECT"}
    upload = await s3.begin("key", requested)
    etags = list(enumerate(await put_parts(s3, "key", upload), 1))
    for headers, code in (
        ({"x-amz-checksum-crc32": crc32(b"other")}, "BadDigest"),
        ({"x-amz-checksum-sha1": sha1(WHOLE)}, "InvalidRequest"),
        ({"x-amz-checksum-type": "COMPOSITE"}, "InvalidRequest"),
    ):
        assert (await s3.complete("key", upload, etags, headers)).code == code
    right = {"x-amz-checksum-crc32": crc32(WHOLE), "x-amz-checksum-type": "FULL_OBJECT"}
    done = await s3.complete("key", upload, etags, right)
    assert done.tree.value("ChecksumCRC32") == crc32(WHOLE)


async def test_an_upload_without_a_checksum_accepts_one_of_the_whole_object(s3: LocalDialect) -> None:
    upload = await s3.begin("key")
    etags = await put_parts(s3, "key", upload, [{"x-amz-checksum-crc32": crc32(part)} for part in PARTS])
    parts = list(enumerate(etags, 1))
    refused = await s3.complete("key", upload, parts, {"x-amz-checksum-xxhash3": b64(bytes(8))})
    assert (refused.code, refused.tree.value("Message")) == (
        "InvalidRequest",
        "Checksum Type mismatch occurred, expected checksum Type: null, actual checksum Type: xxhash3",
    )
    for wrong in ({"x-amz-checksum-crc32": crc32(b"other")}, {"x-amz-checksum-crc64nvme": b64(bytes(8))}):
        assert (await s3.complete("key", upload, parts, wrong)).code == "BadDigest"
    done = await s3.complete("key", upload, parts, {"x-amz-checksum-crc32": crc32(WHOLE)})
    assert done.tree.value("ChecksumCRC64NVME") == b64(digest("CRC64NVME", WHOLE))
    assert done.tree.value("ChecksumCRC32") is None
    again = await s3.begin("key")
    etags = await put_parts(s3, "key", again)
    stated = {"x-amz-checksum-sha256": sha256(WHOLE)}
    assert (await s3.complete("key", again, enumerate(etags, 1), stated)).status == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"x-amz-checksum-algorithm": "BLAKE3"},
        {"x-amz-checksum-algorithm": "XXHASH3", "x-amz-checksum-type": "FULL_OBJECT"},
        {"x-amz-checksum-type": "COMPOSITE"},
        {"x-amz-checksum-algorithm": "SHA256", "x-amz-checksum-type": "FULL_OBJECT"},
        {"x-amz-checksum-algorithm": "CRC64NVME", "x-amz-checksum-type": "COMPOSITE"},
        {"x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "x" * 8192},
    ],
)
async def test_an_invalid_checksum_type_or_algorithm_is_refused(tmp_path: Path, headers: dict[str, str]) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        assert (await s3.call("POST", "/bucket/key?uploads", headers=headers)).code == "InvalidRequest"


# ---- listing parts


async def test_parts_are_listed_in_pages(s3: LocalDialect) -> None:
    upload = await s3.begin("a%20key", {"x-amz-checksum-algorithm": "CRC32"})
    await put_parts(s3, "a%20key", upload)
    listed = await s3.get(f"a%20key?uploadId={upload}")
    tree = listed.tree
    assert tree.name == "ListPartsResult"
    assert [tree.value(name) for name in ("Bucket", "Key", "UploadId", "StorageClass", "MaxParts")] == [
        "bucket", "a key", upload, "STANDARD", "1000",
    ]  # fmt: skip
    assert (tree.value("ChecksumAlgorithm"), tree.value("ChecksumType")) == ("CRC32", "COMPOSITE")
    assert (tree.value("IsTruncated"), tree.value("PartNumberMarker")) == ("false", "0")
    initiator, owner = tree.find("Initiator"), tree.find("Owner")
    assert initiator is not None
    assert owner is not None
    assert (initiator.value("ID"), initiator.value("DisplayName")) == ("ROOTKEY", "root")
    parts = tree.all("Part")
    assert [part.value("ChecksumCRC32") for part in parts] == [crc32(part) for part in PARTS]
    assert [part.value("Size") for part in parts] == [str(len(part)) for part in PARTS]
    assert parts[0].value("ETag") == f'"{hashlib.md5(PARTS[0]).hexdigest()}"'
    assert parts[0].value("LastModified") == "2023-11-14T22:13:20.000Z"
    seen: list[str] = []
    marker, truncated = "0", None
    for _ in range(2):
        page = await s3.get(f"a%20key?uploadId={upload}&max-parts=2&part-number-marker={marker}&encoding-type=url")
        assert (page.tree.value("EncodingType"), page.tree.value("Key")) == ("url", "a%20key")
        seen += page.texts("Part", "PartNumber")
        marker = page.tree.value("NextPartNumberMarker") or ""
        truncated = page.tree.value("IsTruncated")
    assert (seen, truncated) == (["1", "2", "3"], "false")
    none = await s3.get(f"a%20key?uploadId={upload}&max-parts=0")
    assert none.texts("Part") == []
    assert none.tree.value("IsTruncated") == "false"


@pytest.mark.parametrize(
    "query",
    ["max-parts=-1", "max-parts=x", "max-parts=", "part-number-marker=-1", "part-number-marker=%00",
     "encoding-type=base64", "max-parts=" + "1" * 8000],
)  # fmt: skip
async def test_invalid_parameters_of_list_parts_are_refused(tmp_path: Path, query: str) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        upload = await s3.begin("key")
        assert (await s3.get(f"key?uploadId={upload}&{query}")).code == "InvalidArgument"
