"""Responses and limits on which applications and test suites that were written for MinIO depend."""

from email.utils import parsedate_to_datetime

import pytest

from api.core.operations import upload_reads
from api.protocols.s3.auth.signing_key import parse_time
from api.protocols.s3.minio.veeam import VEEAM_KEYS
from api.protocols.s3.protocol.errors import error_response
from api.runtime.http.messages import parse_headers
from cluster.config import S3Config
from cluster.errors import Refused
from cluster.limits import Limits
from tests.api.operator.minio.admin.client import Admin
from tests.api.protocols.iam.sdk import document
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.minio.boxes import box, keys
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.refusals import raises_code
from tests.api.users import ANN_SECRET, add_ann_and_bob
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes

SYSTEM, CAPACITY = (f"/box/{key}" for key in VEEAM_KEYS)


def test_the_date_of_a_signature_may_have_an_offset():
    for zone in ("GMT", "UTC", "+0000", "+0100", "-0500", "+0530", "-0030", "+1400"):
        date = f"Fri, 01 Jan 2027 00:10:00 {zone}"
        assert parse_time(date) == parsedate_to_datetime(date).timestamp()
    assert {parse_time(f"Fri, 01 Jan 2027 00:10:00 {zone}") for zone in ("+2500", "+0160", "+01", "")} == {None}


def test_only_headers_that_describe_an_object_may_be_in_latin_1():
    for name in ("content-disposition", "content-type", "x-amz-meta-name"):
        for encoding in ("latin-1", "utf-8"):
            assert parse_headers([(name.encode(), "menü".encode(encoding))]) == {name: "menü"}
    with raises_code(Refused, "InvalidHeader"):
        parse_headers([(b"x-amz-copy-source", b"box/men\xfc")])


def test_the_quotes_of_an_error_message_are_plain():
    body = error_response(Refused("InvalidArgument", '["eq", "<&quot;"]'), "1", "host", "/").body
    assert b'<Message>["eq", "&lt;&amp;quot;"]</Message>' in body


@pytest.mark.parametrize("like_minio", [False, True])
async def test_error_codes_follow_the_mode(like_minio):
    async with box(like_minio=like_minio) as root:
        await root("PUT", "/box/a", b"0123456789")
        part = f"/box/b?partNumber=1&uploadId={(await root('POST', '/box/b?uploads')).tree.value('UploadId')}"
        tags, acl = {"x-amz-tagging": "&".join(f"k{n}=v" for n in range(11))}, {"x-amz-acl": "public-read"}

        def copying(span):
            return {"x-amz-copy-source": "box/a", "x-amz-copy-source-range": f"bytes={span}"}

        for target, headers, *codes in (
            ("/box/b", tags, "InvalidTag", "BadRequest"),
            ("/box/b", {"x-amz-tagging": "k" * 129}, "InvalidTag", "InvalidTag"),
            (part, copying("0-10"), "InvalidRange", "InvalidArgument"),
            (part, copying("5-2"), "InvalidRange", "InvalidArgument"),
            (part, copying("10-11"), "InvalidRange", "InvalidRange"),
            ("/box/a?acl", acl, "AccessControlListNotSupported", "NotImplemented"),
            ("/box?acl", acl, "AccessControlListNotSupported", "NotImplemented"),
            ("/box/a?acl", {"x-amz-acl": "private"}, "", ""),
            ("/xn--bcher-kva.example", {}, "InvalidBucketName", ""),
            ("/box-s3alias", {}, "InvalidBucketName", "InvalidBucketName"),
        ):
            assert code(await root("PUT", target, b"", headers)) == codes[like_minio], (target, headers)
        assert (await root.cluster.call("GET", "/box/a", key=None)).status == 403
        for method, query in (("PUT", "partNumber=1&"), ("POST", ""), ("DELETE", ""), ("GET", "")):
            for bucket, expected in (("missing", "NoSuchBucket"), ("box", "NoSuchUpload")):
                assert code(await root(method, f"/{bucket}/a?{query}uploadId=some")) == expected
        assert code(await root("GET", SYSTEM)) == ("" if like_minio else "NoSuchKey")


async def test_veeam_reads_the_capacity_within_quotas_and_permissions():
    async with box() as root:

        async def capacity(quota):
            await Admin(root.cluster)("PUT set-bucket-quota", {"size": quota}, bucket="box")
            found = (await root("GET", CAPACITY)).tree
            return [int(found.value(name)) for name in ("Capacity", "Available", "Used")]

        await root("PUT", "/box/a", bytes(100))
        system = await root("GET", SYSTEM)
        assert system.tree.find("ProtocolCapabilities").value("CapacityInfo") == "true"
        assert (await root("HEAD", SYSTEM)).headers["content-length"] == str(len(system.body))
        assert (await root("GET", SYSTEM, headers={"range": "bytes=2-4"})).body == b"xml"
        assert (await root("GET", SYSTEM, headers={"if-none-match": system.headers["etag"]})).status == 304
        assert (await root("GET", SYSTEM, headers={"if-match": '"other"'})).status == 412
        for quota in (0, 1 << 62):
            assert 1000 < (await capacity(quota))[1] < 1 << 60
        assert (await capacity(1000), await capacity(50)) == ([1000, 900, 100], [100, 0, 100])
        assert await keys(root) == ["a"]
        await add_ann_and_bob(root.cluster)
        assert code(await Client(root.cluster, "ANNKEY", ANN_SECRET)("GET", CAPACITY)) == "AccessDenied"
        public = document("s3:GetObject", resource="arn:aws:s3:::box/*", Principal="*")
        assert code(await root("PUT", "/box?policy", public.encode())) == ""
        assert (await root.cluster.call("GET", CAPACITY, key=None)).status == 404


async def test_a_copy_above_the_limit_of_a_part_works_with_any_change_of_encryption():
    limits, data = Limits(put_bytes_max=100_000, part_bytes_min=1), random_bytes(250_000)
    async with running_cluster(s3=S3Config(like_minio=True), limits=limits) as cluster:
        root, encrypted = root_of(cluster), {"x-amz-server-side-encryption": "AES256"}
        await root("PUT", "/box")
        await root("PUT", "/box/a", data, {"x-amz-meta-a": "b", "x-amz-tagging": "k=v"})
        for source, key, headers in (("a", "b", {}), ("b", "b", encrypted), ("b", "c", encrypted), ("c", "d", {})):
            assert code(await root("PUT", f"/box/{key}", b"", headers | {"x-amz-copy-source": f"box/{source}"})) == ""
            found = await root("GET", f"/box/{key}")
            assert (found.body, found.headers["x-amz-meta-a"], found.headers["x-amz-tagging-count"]) == (data, "b", "1")
            assert ("x-amz-server-side-encryption" in found.headers) == bool(headers)
        conditional = {"x-amz-copy-source": "box/c", "if-none-match": "*"}
        assert code(await root("PUT", "/box/a", b"", conditional)) == "PreconditionFailed"
        assert (await root("GET", "/box?uploads")).tree.find("Upload") is None


async def test_one_response_lists_the_parts_of_several_metadata_pages(monkeypatch):
    monkeypatch.setattr(upload_reads, "LIST_LIMIT_MAX", 2)
    monkeypatch.setattr("metaraft.query.list_uploads.LIST_LIMIT_MAX", 2)
    async with box() as root:
        upload = f"/box/a?uploadId={(await root('POST', '/box/a?uploads')).tree.value('UploadId')}"
        for number in "12345":
            await root("PUT", f"{upload}&partNumber={number}", b"x")
        for query, *expected in (("", "12345", "10000", "false"), ("&max-parts=3", "123", "3", "true")):
            page = (await root("GET", upload + query)).tree
            numbers = "".join(part.value("PartNumber") for part in page.all("Part"))
            assert [numbers, page.value("MaxParts"), page.value("IsTruncated")] == expected


async def test_a_rule_can_keep_over_a_hundred_versions():
    rules = (
        b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><NoncurrentVersionExpiration>"
        b"<NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>365</NewerNoncurrentVersions>"
        b"</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
    )
    async with running_cluster(chunkds=1) as cluster:
        response = await root_of(cluster)("PUT", "/default?lifecycle", rules, {"content-md5": md5(rules)})
        assert response.status == 200
