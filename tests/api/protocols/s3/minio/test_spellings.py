"""Requests as scripts and old SDKs write them: which ones every cluster accepts, and which need `s3.like_minio`."""

import json
from base64 import b64encode
from hashlib import sha256

import pytest

from api.operator.minio.config.variables import MinioVariables
from api.runtime.server.http1 import header_lines
from cluster.config import S3Config
from cluster.limits import Limits
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.minio.boxes import LOCKING, VERSIONING, box, keys
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes

DELETE = "<Delete><Object><Key>ä</Key></Object></Delete>"


def test_only_s3_capitalizes_the_names_of_headers():
    headers = (("etag", "1"), ("last-modified", "2"), ("x-amz-meta-a%s", "%s"))
    assert header_lines(headers) == b"etag: 1\r\nlast-modified: 2\r\nx-amz-meta-a%s: %s\r\n"
    spelled = b"ETag: 1\r\nLast-Modified: 2\r\nx-amz-meta-a%s: %s\r\nx-amz-id-2: 3\r\n"
    assert header_lines((*headers, ("x-amz-id-2", "3"))) == spelled


def test_a_file_of_variables_may_come_from_windows_but_not_in_a_code_page(tmp_path):
    environment = {"MINIO_CONFIG_ENV_FILE": str(file := tmp_path / "config.env")}
    file.write_bytes("# geändert\r\nexport MINIO_A_my-app=on\r\n".encode("utf-8-sig"))
    assert MinioVariables(environment).get_text("A_my-app") == "on"
    file.write_bytes("MINIO_ROOT_PASSWORD=geändert".encode("cp1252"))
    with pytest.raises(OSError, match="encoding is not supported"):
        MinioVariables(environment)


async def test_every_cluster_answers_as_amazon_s3():
    async with box(like_minio=False) as root:
        for encoding in ("GBK", "x-unknown", "utf-16", "US-ASCII", "utf8"):
            await root("PUT", "/box/%C3%A4")
            body = f'<?xml version="1.0" encoding="{encoding}"?>{DELETE}'.encode()
            assert code(await root("POST", "/box?delete", body, {"content-md5": md5(body)})) == ""
            assert await keys(root) == []
        await root("PUT", "/held", headers=LOCKING)
        for name in ("CompletedMultipartUpload", "MultipartUpload"):
            assert (await complete(root, "/held/a", name)).tree.value("ChecksumCRC64NVME")
        hold = b"<ObjectLockLegalHold><Status>OFF</Status></ObjectLockLegalHold>"
        assert code(await root("PUT", "/held/a?legal-hold", hold)) == ""
        assert code(await root("GET", "/no%20name?location")) == "InvalidBucketName"
        assert code(await root("GET", "/No_Name?location")) == "NoSuchBucket"
        ended = await root.cluster.call("GET", root.presign("GET", "/held/a", expires_s=0), key=None)
        assert (ended.status, code(ended)) == (403, "AccessDenied")
        for query in ("events=bad", "events=s3%3AObjectAccessed%3AGot&events=s3%3AObjectCreated%3A%2A"):
            assert b"A specified event is not supported" in (await root("GET", f"/box?{query}")).body


async def complete(root, target, name="CompleteMultipartUpload"):
    upload = (await root("POST", f"{target}?uploads")).tree.value("UploadId")
    etag = (await root("PUT", f"{target}?partNumber=1&uploadId={upload}", b"x")).headers["etag"]
    body = f"<{name}><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></{name}>"
    return await root("POST", f"{target}?uploadId={upload}", body.encode())


@pytest.mark.parametrize("like_minio", [False, True])
async def test_the_spellings_of_minio_need_the_setting(like_minio):
    async with box("a", "c%2B%2B", like_minio=like_minio) as root:
        for *request, refusal in (
            ("PUT", "/box/b?tenant=7", "NotImplemented"),
            ("PUT", "/box/b?response-content-type=a", "NotImplemented"),
            ("GET", "/box/a?tag=1&tag=2", "InvalidArgument"),
            ("GET", "/box?max-keys=9223372036854775807", "InvalidArgument"),
            ("PUT", "/box/b", b"", {"x-amz-copy-source": "box/c++"}, "NoSuchKey"),
            ("PUT", "/box/b", b"ab", {"content-range": "bytes 0-1/2"}, "InvalidRequest"),
            ("PUT", "/box?versioning", VERSIONING.replace(b"<S", b"<MFADelete/><S") + b"\0", "MalformedXML"),
        ):
            assert code(await root(*request)) == ("" if like_minio else refusal), request
        for *request, refusal in (
            ("DELETE", "/box/a?versionid=7", "NotImplemented"),
            ("DELETE", "/box/a?annotation", "NotImplemented"),
            ("GET", "/box?prefix=a&prefix=b", "InvalidArgument"),
            ("PUT", "/box/b", b"ab", {"content-range": "bytes 0-1/3"}, "InvalidRequest"),
        ):
            assert code(await root(*request)) == refusal, request
        added = root.presign("PUT", "/box/b", {"tag": "1"}) + "&tag=2"
        assert (await root.cluster.call("PUT", added, key=None)).status == (403 if like_minio else 400)
        assert ((await complete(root, "/box/b")).tree.find("ChecksumType") is None) == like_minio
        assert (await root("GET", "/box/b", headers={"range": "bytes=1-0"})).status == (416 if like_minio else 200)
        assert (await root.cluster.call("GET", "/missing/a", key=None)).status == (403 if like_minio else 404)


async def test_a_name_below_localhost_is_a_bucket_only_if_that_exists():
    async with box("a") as root:
        assert code(await root("GET", "/box/a", host="minio.localhost:9000")) == ""
        assert (await root("GET", "/", host="minio.localhost")).tree.name == "ListAllMyBucketsResult"
        assert code(await root("GET", "/a", host="box.localhost")) == ""
        assert (await root("HEAD", "/", host="new.localhost")).status == 404
        assert code(await root("PUT", "/", host="new.localhost")) == ""
        assert code(await root("GET", "/box/a", host="new.localhost")) == "NoSuchKey"
        assert code(await root("GET", "/box/a", host="missing.s3.localhost")) == "NoSuchBucket"


async def test_a_put_above_the_limit_is_stored_in_parts_once_and_whole():
    limits, data = Limits(put_bytes_max=100_000, part_bytes_min=1), random_bytes(250_000)
    async with running_cluster(s3=S3Config(like_minio=True), limits=limits) as cluster:
        root = root_of(cluster)
        await root("PUT", "/box")
        await root("PUT", "/box?versioning", VERSIONING)
        wrong = {"x-amz-checksum-sha256": b64encode(sha256(b"").digest()).decode()}
        for headers in ({"content-md5": md5(b"")}, wrong):
            assert code(await root("PUT", "/box/a", data, headers)) == "BadDigest"
        headers = {"amz-sdk-invocation-id": "1", "content-md5": md5(data), "x-amz-meta-a": "b"}
        first, retry = [await root("PUT", "/box/a", data, headers | {"if-none-match": "*"}) for _ in range(2)]
        assert first.headers["x-amz-version-id"] == retry.headers["x-amz-version-id"]
        assert code(await root.chunks("/box/b", [data[:90_000], data[90_000:]], size=len(data))) == ""
        assert code(await root("PUT", "/box/c", data, {"x-amz-server-side-encryption": "AES256"})) == ""
        for key in "cba":
            found = await root("GET", f"/box/{key}")
            assert (found.body, found.headers["etag"][-3:]) == (data, '-3"')
        assert (found.headers["x-amz-meta-a"], await keys(root)) == ("b", ["a", "b", "c"])
        assert (await root("GET", "/box?uploads")).tree.find("Upload") is None


@pytest.mark.parametrize("like_minio", [False, True])
async def test_the_location_of_an_upload_has_slashes_only_like_minio(like_minio):
    expected = "/box/videos/7/a%20b" if like_minio else "/box/videos%2F7%2Fa%20b"
    async with box(like_minio=like_minio) as root:
        assert (await complete(root, "/box/videos/7/a%20b")).tree.value("Location").endswith(expected)
        for key, end in (("videos/7/a b", expected), ("a/../b", "/box/a%2F..%2Fb")):
            form = browser_forms.body(browser_forms.signed("box", {"key": key}), b"x")
            headers = {"content-type": browser_forms.CONTENT_TYPE}
            posted = await root.cluster.call("POST", "/box", body=form, headers=headers, key=None)
            assert posted.headers["location"].endswith(end)


@pytest.mark.parametrize("like_minio", [False, True])
async def test_properties_in_the_query_of_an_upload_are_stored_only_like_minio(like_minio):
    query = {"Content-Type": "image/png", "cache-control": "no-store"}
    async with box(like_minio=like_minio) as root:
        link = root.presign("PUT", "/box/a", query)
        for headers, kind in (({}, "image/png"), ({"content-type": "image/gif"}, "image/gif")):
            assert (await root.cluster.call("PUT", link, body=b"x", headers=headers, key=None)).status == 200
            stored = (await root("HEAD", "/box/a")).headers
            assert stored["content-type"] == (kind if like_minio or headers else "binary/octet-stream")
            assert ("cache-control" in stored) == like_minio
        assert code(await root("PUT", "/box/b?x-amz-meta-note=hello")) == ""
        assert ("x-amz-meta-note" in (await root("HEAD", "/box/b")).headers) == like_minio
        injected = await root("PUT", "/box/b?cache-control=a%0D%0Ab%3A1")
        assert code(injected) == ("InvalidArgument" if like_minio else "")


@pytest.mark.parametrize("like_minio", [False, True])
async def test_the_letter_case_of_policy_elements_is_free_only_like_minio(like_minio):
    read = {"effect": "Allow", "principal": {"aws": ["*"]}, "ACTION": "s3:GetObject", "resource": "arn:aws:s3:::box/*"}
    never = {"condition": {"IpAddress": {"aws:SourceIp": "192.0.2.1"}}}
    async with box("a", like_minio=like_minio) as root:
        for statement, is_accepted, is_public in (
            (read | {"sid": None, "condition": None}, like_minio, like_minio),
            (read | never, like_minio, False),
            (read | {"Effect": "Deny"}, False, False),
            (read | {"conditon": never["condition"]}, False, False),
        ):
            policy = json.dumps({"version": "2012-10-17", "statement": [statement]}).encode()
            assert code(await root("PUT", "/box?policy", policy)) == ("" if is_accepted else "MalformedPolicy")
            assert (await root.cluster.call("GET", "/box/a", key=None)).status == (200 if is_public else 403)
