"""CopyObject: copied and replaced metadata, conditions, and refused copies."""

from pathlib import Path

import pytest

from cluster.limits import Limits
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.objects import CopyObject
from tests.api.local_operations import LIMITS
from tests.api.protocols.s3.dialect_client import ALICE, BOB
from tests.api.protocols.s3.local_dialect import LocalDialect, crc32, running_dialect, sha256
from tests.http_response import HttpResponse

DATA = b"content of an object"
BIG = bytes(range(256)) * 100
LONG_AGO, FAR_OFF = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


async def copy(s3: LocalDialect, source: str, target: str = "copy", **headers: str) -> HttpResponse:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await s3.call("PUT", f"/bucket/{target}", headers={"x-amz-copy-source": source, **named})


async def test_a_copy_shares_the_data_and_has_the_metadata_of_its_source(tmp_path: Path) -> None:
    described = {"content-type": "text/plain", "x-amz-meta-a": "1", "x-amz-tagging": "t=1", "cache-control": "no-store"}
    async with running_dialect(tmp_path) as s3:
        for key, data in (("small", DATA), ("big", BIG)):
            source = await s3.put(key, data, {**described, "x-amz-checksum-crc32": crc32(data)})
            before = s3.do.chunks_on_disks()
            copied = await copy(s3, f"bucket/{key}")
            assert copied.status == 200
            assert copied.tree.name == "CopyObjectResult"
            assert copied.tree.value("ETag") == source.headers["etag"]
            assert copied.tree.value("LastModified") == "2023-11-14T22:13:20.000Z"
            assert copied.tree.value("ChecksumCRC32") == crc32(data)
            assert s3.do.chunks_on_disks() == before
            found = await s3.get("copy", {"x-amz-checksum-mode": "ENABLED"})
            assert found.body == data
            assert found.headers["x-amz-checksum-crc32"] == crc32(data)
            for name in ("content-type", "x-amz-meta-a", "cache-control"):
                assert found.headers[name] == described[name]
            assert found.headers["x-amz-tagging-count"] == "1"


async def test_directives_replace_metadata_and_tags(s3: LocalDialect) -> None:
    await s3.put(
        "key", DATA, {"content-type": "text/plain", "expires": "0", "x-amz-meta-a": "1", "x-amz-tagging": "t=1"}
    )
    await copy(s3, "bucket/key", x_amz_meta_b="2", x_amz_tagging="u=1", content_type="text/html")
    kept = (await s3.head("copy")).headers
    assert (kept["content-type"], kept["x-amz-meta-a"]) == ("text/plain", "1")
    assert "x-amz-meta-b" not in kept
    assert b"<Key>t</Key>" in (await s3.get("copy?tagging")).body
    await copy(s3, "bucket/key", x_amz_meta_b="2", x_amz_metadata_directive="REPLACE")
    replaced = (await s3.head("copy")).headers
    assert (replaced["content-type"], replaced["x-amz-meta-b"]) == ("binary/octet-stream", "2")
    assert not {"x-amz-meta-a", "expires"} & replaced.keys()
    assert b"<Key>t</Key>" in (await s3.get("copy?tagging")).body
    await copy(s3, "bucket/key", x_amz_tagging="u=1", x_amz_tagging_directive="REPLACE")
    assert b"<Key>u</Key>" in (await s3.get("copy?tagging")).body
    await copy(s3, "bucket/key", x_amz_tagging_directive="REPLACE")
    assert b"<Key>" not in (await s3.get("copy?tagging")).body
    assert (await s3.head("copy")).headers.items() >= {"expires": "0", "x-amz-meta-a": "1"}.items()


async def test_the_redirect_location_is_not_copied(s3: LocalDialect) -> None:
    redirect = "x-amz-website-redirect-location"
    await s3.put("key", DATA, {redirect: "/old", "cache-control": "no-store", "x-amz-meta-a": "1"})
    assert (await s3.head("key")).headers[redirect] == "/old"
    await copy(s3, "bucket/key")
    headers = (await s3.head("copy")).headers
    assert redirect not in headers
    assert (headers["cache-control"], headers["x-amz-meta-a"]) == ("no-store", "1")
    await copy(s3, "bucket/key", x_amz_website_redirect_location="/new")
    headers = (await s3.head("copy")).headers
    assert (headers[redirect], headers["cache-control"]) == ("/new", "no-store")


async def test_a_copy_onto_itself_must_change_something(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.put("key", BIG, {"x-amz-meta-a": "1"})
        same = await copy(s3, "/bucket/key", "key")
        assert (same.status, same.code) == (400, "InvalidRequest")
        assert (same.tree.value("Message") or "").startswith(
            "This copy request is illegal because it is trying to copy"
        )
        for change in (
            {"x_amz_metadata_directive": "REPLACE", "x_amz_meta_a": "2"},
            {"x_amz_storage_class": "STANDARD"},
            {"x_amz_website_redirect_location": "/x"},
            {"x_amz_checksum_algorithm": "SHA256"},
            {"x_amz_tagging_directive": "REPLACE"},
        ):
            assert (await copy(s3, "bucket/key", "key", **change)).status == 200
        found = await s3.get("key")
        assert (found.body, found.headers["x-amz-meta-a"]) == (BIG, "2")


async def test_a_version_can_be_copied_onto_its_own_key(s3: LocalDialect) -> None:
    await s3.versioning()
    ids = [(await s3.put("key", data)).headers["x-amz-version-id"] for data in (b"1", b"2")]
    copied = await copy(s3, f"bucket/key?versionId={ids[0]}")
    assert copied.headers["x-amz-copy-source-version-id"] == ids[0]
    assert copied.headers["x-amz-version-id"] not in ids
    assert (await s3.get(f"copy?versionId={copied.headers['x-amz-version-id']}")).body == b"1"
    back = await copy(s3, f"bucket/key?versionId={ids[0]}", "key")
    assert back.status == 200
    assert (await s3.get("key")).body == b"1"
    assert (await s3.get(f"key?versionId={ids[1]}")).body == b"2"
    now = await copy(s3, "bucket/key", "other")
    assert now.headers["x-amz-copy-source-version-id"] == back.headers["x-amz-version-id"]


async def test_a_delete_marker_cannot_be_copied(s3: LocalDialect) -> None:
    await s3.versioning()
    await s3.put("key", DATA)
    marker = (await s3.delete("key")).headers["x-amz-version-id"]
    assert (await copy(s3, "bucket/key")).code == "NoSuchKey"
    assert (await copy(s3, f"bucket/key?versionId={marker}")).code == "InvalidRequest"
    assert (await copy(s3, "bucket/key?versionId=00000000000000ff")).code == "NoSuchVersion"
    assert (await s3.get("copy")).code == "NoSuchKey"


@pytest.mark.parametrize(
    ("conditions", "status"),
    [
        ({"if-match": "ETAG"}, 200),
        ({"if-match": '"other"'}, 412),
        ({"if-none-match": "ETAG"}, 412),
        ({"if-none-match": '"other"'}, 200),
        ({"if-modified-since": LONG_AGO}, 200),
        ({"if-modified-since": FAR_OFF}, 412),
        ({"if-unmodified-since": LONG_AGO}, 412),
        ({"if-unmodified-since": FAR_OFF}, 200),
        ({"if-match": "ETAG", "if-unmodified-since": LONG_AGO}, 200),
        ({"if-none-match": "ETAG", "if-modified-since": LONG_AGO}, 412),
    ],
)
async def test_conditions_on_the_source(s3: LocalDialect, conditions: dict[str, str], status: int) -> None:
    etag = (await s3.put("key", DATA)).headers["etag"]
    named = {
        "x_amz_copy_source_" + name.replace("-", "_"): value.replace("ETAG", etag) for name, value in conditions.items()
    }
    copied = await copy(s3, "bucket/key", **named)
    assert (copied.status, copied.code) == (status, "PreconditionFailed" if status == 412 else "")
    assert (await s3.get("copy")).status == (200 if status == 200 else 404)


async def test_conditions_on_the_target(s3: LocalDialect) -> None:
    etag = (await s3.put("key", DATA)).headers["etag"]
    assert (await copy(s3, "bucket/key", if_match=etag)).code == "NoSuchKey"
    assert (await copy(s3, "bucket/key", if_none_match="*")).status == 200
    assert (await copy(s3, "bucket/key", if_none_match="*")).code == "PreconditionFailed"
    assert (await copy(s3, "bucket/key", if_match='"other"')).code == "PreconditionFailed"
    assert (await copy(s3, "bucket/key", if_match=etag)).status == 200


async def test_another_checksum_is_computed_from_the_data_of_the_source(tmp_path: Path) -> None:
    part = bytes(1000)
    async with running_dialect(tmp_path) as s3:
        await s3.upload("key", part, BIG)
        copied = await copy(s3, "bucket/key", x_amz_checksum_algorithm="sha256")
        assert copied.tree.value("ChecksumSHA256") == sha256(part + BIG)
        assert copied.tree.value("ChecksumType") == "FULL_OBJECT"
        shown = await s3.head("copy", {"x-amz-checksum-mode": "ENABLED"})
        assert shown.headers["x-amz-checksum-sha256"] == sha256(part + BIG)
        assert (await s3.get("copy")).body == part + BIG


async def test_the_expected_owner_of_the_source_is_checked(s3: LocalDialect) -> None:
    await s3.call("PUT", "/alice", by=ALICE)
    await s3.call("PUT", "/alice/key", DATA, by=ALICE)
    assert (await copy(s3, "alice/key", x_amz_source_expected_bucket_owner=ALICE.name)).status == 200
    other = await copy(s3, "alice/key", x_amz_source_expected_bucket_owner=BOB.name)
    assert other.code == "AccessDenied"


async def test_a_source_over_the_size_limit_is_refused(tmp_path: Path) -> None:
    limits = Limits(disk_reserve_bytes=0, put_bytes_max=1500, part_bytes_min=LIMITS.part_bytes_min)
    async with running_dialect(tmp_path, limits=limits) as s3:
        await s3.upload("key", bytes(1000), bytes(501))
        large = await copy(s3, "bucket/key")
        assert (large.status, large.code) == (400, "InvalidRequest")
        await s3.upload("key", bytes(1000), bytes(500))
        assert (await copy(s3, "bucket/key")).status == 200


async def test_a_retried_copy_returns_the_first_result_after_the_source_was_deleted(s3: LocalDialect) -> None:
    await s3.versioning()
    await s3.put("key", DATA)
    first = await copy(s3, "bucket/key", amz_sdk_invocation_id="a1")
    await s3.delete("key")
    again = await copy(s3, "bucket/key", amz_sdk_invocation_id="a1")
    assert again.headers["x-amz-version-id"] == first.headers["x-amz-version-id"]


@pytest.mark.parametrize("change", ["newer", "older"])
async def test_a_retried_copy_names_no_other_version_as_its_source(s3: LocalDialect, change: str) -> None:
    await s3.versioning()
    for body in (DATA[::-1], DATA):
        await s3.put("key", body)
    source = (await copy(s3, "bucket/key", amz_sdk_invocation_id="a1")).headers["x-amz-copy-source-version-id"]
    await (s3.put("key", DATA) if change == "newer" else s3.delete(f"key?versionId={source}"))
    again = await copy(s3, "bucket/key", amz_sdk_invocation_id="a1")
    assert again.headers.get("x-amz-copy-source-version-id") in (source, None)


async def test_a_source_that_changes_during_the_copy_is_copied_consistently(s3: LocalDialect) -> None:
    await s3.put("key", b"1", {"x-amz-meta-a": "1", "x-amz-website-redirect-location": "/1"})
    changed = False

    async def change(command: Command | Query) -> None:
        nonlocal changed
        if isinstance(command, CopyObject) and not changed:
            changed = True
            await s3.put("key", b"2", {"x-amz-meta-a": "2", "x-amz-website-redirect-location": "/2"})

    s3.do.meta.before = change
    assert (await copy(s3, "bucket/key")).status == 200
    found = await s3.get("copy")
    assert (found.body, found.headers["x-amz-meta-a"]) == (b"2", "2")


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x_amz_metadata_directive": "MERGE"}, "InvalidArgument"),
        ({"x_amz_metadata_directive": "copy"}, "InvalidArgument"),
        ({"x_amz_tagging_directive": "x" * 8192}, "InvalidArgument"),
        ({"x_amz_checksum_algorithm": "MD4"}, "InvalidRequest"),
        ({"x_amz_copy_source_if_match": '"a'}, "PreconditionFailed"),
        ({"x_amz_tagging_directive": "REPLACE", "x_amz_tagging": "a=1&a=2"}, "InvalidArgument"),
        ({"x_amz_metadata_directive": "REPLACE", "x_amz_meta_a": "x" * 3000}, "MetadataTooLarge"),
        ({"x_amz_copy_source_server_side_encryption_customer_algorithm": "AES256"}, "InvalidArgument"),
    ],
)
async def test_invalid_and_unsupported_headers_of_copies_are_refused(
    s3: LocalDialect, headers: dict[str, str], code: str
) -> None:
    await s3.put("key", DATA)
    assert (await copy(s3, "bucket/key", **headers)).code == code
    assert (await s3.get("copy")).code == "NoSuchKey"


@pytest.mark.parametrize(
    ("source", "code"),
    [
        ("", "InvalidArgument"),
        ("bucket", "InvalidArgument"),
        ("bucket/missing", "NoSuchKey"),
        ("missing/key", "NoSuchBucket"),
        ("bucket/%00", "InvalidURI"),
        ("bucket/%ff", "InvalidURI"),
        ("../bucket/key", "NoSuchBucket"),
        ("bucket/" + "x" * 8192, "KeyTooLongError"),
    ],
)
async def test_an_invalid_or_missing_source_is_refused(s3: LocalDialect, source: str, code: str) -> None:
    assert (await copy(s3, source)).code == code
