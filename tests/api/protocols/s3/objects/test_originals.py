"""A copy keeps the id, date and ETag of its original, and the id works wherever an id of this cluster does."""

from contextlib import asynccontextmanager
from urllib.parse import quote

from api.client.s3_writes import tagging_document
from api.core.operations.values import ObjectToCopy
from api.protocols.s3.formats.originals import ORIGINAL, QUIET
from api.protocols.s3.protocol import xml
from api.runtime.http.version_ids import normalize_for_idempotency_key, parse_version
from metaraft.protocol.locks import Lock, Retention
from tests.api.originals import DATE, KMS, UUID, given
from tests.api.protocols.s3.local_dialect import completion, crc32, md5
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.steward.replication.sites import ENABLED
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

OF_AWS, SHORT_ID = "3sL4kqtJlcpXroDTDmJ+rmSpXd3/IbrH", f"{5:016x}"


@asynccontextmanager
async def versioned(**options):
    async with running_cluster(**options) as cluster:
        s3 = Client(cluster, ACCESS, SECRET)
        await s3("PUT", "/data")
        await s3("PUT", "/data?versioning", ENABLED)
        yield s3


async def listed(s3, query=""):
    page = xml.parse((await s3("GET", f"/data?versions{query}")).body, "ListVersionsResult")
    return page, [one.value("VersionId") for one in page.children if one.name in ("Version", "DeleteMarker")]


async def test_a_given_id_works_in_each_request_and_no_copy_inherits_it():
    async with versioned() as s3:
        for _ in range(2):
            await s3("PUT", "/data/k", b"1", given(OF_AWS, "odd-tag") | KMS | {"x-amz-checksum-crc32": crc32(b"1")})
            await s3("DELETE", "/data/k", b"", given("null"))
            await s3("PUT", "/data/k", b"2", given(SHORT_ID) | {"if-none-match": "*"})
            assert (await s3("DELETE", "/data/k", b"", given(UUID))).headers["x-amz-version-id"] == UUID
        assert code(await s3("PUT", "/data/k", b"3", given(SHORT_ID))) == "VersionIdTaken"
        page, ids = await listed(s3)
        assert (ids, page.find("Version").value("LastModified")) == ([UUID, SHORT_ID, "null", OF_AWS], DATE)
        assert [one["version_id"] for one in (await s3.cluster.get("/buckets/data/versions")).json["versions"]] == ids
        target = f"/data/k?versionId={quote(OF_AWS, safe='')}"
        shown = (await s3("GET", target, b"", {"x-amz-checksum-mode": "ENABLED"})).headers
        assert (shown["etag"], shown["x-amz-checksum-crc32"]) == ('"odd-tag"', crc32(b"1"))
        assert (
            await s3.cluster.call("GET", s3.presign("GET", "/data/k", {"versionId": OF_AWS}), key=None)
        ).body == b"1"
        tagged = await s3("PUT", f"{target}&tagging", tagging_document({"a": "b"}))
        copied = await s3("PUT", "/data/copy", b"", {"x-amz-copy-source": f"/data/k?versionId={OF_AWS}"} | KMS)
        assert tagged.headers["x-amz-version-id"] == copied.headers["x-amz-copy-source-version-id"] == OF_AWS
        assert b"2020-" not in copied.body
        own = copied.headers["x-amz-version-id"]
        assert code(await s3("GET", f"/data/copy?versionId={own[:16]}")) == "NoSuchVersion"
        body = f"<Delete><Object><Key>k</Key><VersionId>{UUID}</VersionId></Object></Delete>".encode()
        assert UUID.encode() in (await s3("POST", "/data?delete", body, {"content-md5": md5(body)})).body
        assert (await listed(s3))[1] == [own, *ids[1:]]


async def test_a_listing_continues_after_a_given_id_even_if_that_version_is_deleted():
    async with versioned() as s3:
        ids = [UUID, SHORT_ID, f"{1:016x}" * 2, "x" * 16]
        for one in reversed(ids):
            await s3("PUT", "/data/k", b"", given(one))
        assert (await listed(s3, f"&key-marker=k&version-id-marker={ids[1]}"))[1] == ids[2:]
        for gone in ids[1:3]:
            marker = quote((await listed(s3, "&max-keys=2"))[0].value("NextVersionIdMarker"))
            await s3("DELETE", f"/data/k?versionId={gone}")
            ids.remove(gone)
            assert (await listed(s3, f"&key-marker=k&version-id-marker={marker}"))[1] == ids[1:]
            assert (await listed(s3, f"&key-marker=k&version-id-marker={gone}"))[1] == ids


async def test_an_upload_keeps_small_parts_and_is_discarded_if_it_is_repeated():
    async with versioned() as s3:
        for _ in range(2):
            begun = xml.parse((await s3("POST", "/data/k?uploads", b"", KMS)).body, "InitiateMultipartUploadResult")
            target = f"/data/k?uploadId={begun.value('UploadId')}"
            parts = [(n, (await s3("PUT", f"{target}&partNumber={n}", b"ab")).headers["etag"]) for n in (1, 2)]
            assert code(await s3("POST", target, completion(*parts).encode(), given(UUID, "e"))) == "InvalidArgument"
            assert b"e-2" in (await s3("POST", target, completion(*parts).encode(), given(UUID, "e-2"))).body
        assert ((await listed(s3))[1], (await s3("GET", "/data/k?partNumber=2")).body) == ([UUID], b"ab")
        assert b"<Upload>" not in (await s3("GET", "/data?uploads")).body


async def test_bad_values_other_operations_and_unsigned_headers_are_refused():
    async with versioned() as s3:
        for text in ("id=null", "date=-1", f"date={10**15 - 1}", "date=1&id=x", "date=1&etag=%3C", "date=1&date=2"):
            assert code(await s3("PUT", "/data/k", b"", {ORIGINAL: text})) == "InvalidArgument", text
        for method, target in (("DELETE", "/data/k?tagging"), ("DELETE", f"/data/k?versionId={UUID}")):
            assert code(await s3(method, target, b"", given(UUID))) == "InvalidArgument"
        for header in (given(UUID), {QUIET: "true"}):
            assert code(await s3("PUT", "/data/k", added=header)) == "AccessDenied"
            presigned = await s3.cluster.call("PUT", s3.presign("PUT", "/data/k"), b"", header, key=None)
            assert code(presigned) == "AccessDenied"
        assert (await listed(s3))[1] == []


def test_an_id_of_16_digits_counts_by_its_revision_in_an_idempotency_key():
    assert normalize_for_idempotency_key(ObjectToCopy("b", "k", parse_version(SHORT_ID))) == ObjectToCopy(
        "b", "k", (5,)
    )
    assert normalize_for_idempotency_key(parse_version(UUID)) != normalize_for_idempotency_key(parse_version(OF_AWS))


def test_a_retention_counts_by_its_mode_and_date_in_an_idempotency_key():
    assert normalize_for_idempotency_key(Lock(Retention("COMPLIANCE", 5))) == Lock(("COMPLIANCE", 5))
