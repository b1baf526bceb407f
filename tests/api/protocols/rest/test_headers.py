"""The REST API honours or refuses each header that could change a result."""

import base64
import hashlib
import zlib

from api.protocols.rest.headers import STORED_HEADERS
from api.protocols.rest.unsupported_headers import refuse_unsupported_headers
from api.protocols.s3.protocol.operations import OPERATIONS
from api.runtime.http.digests import DIGESTS, Digester
from cluster.errors import suppress_refused
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.whole_cluster import refused, running_cluster

OLD_DATE = "Sat, 01 Jan 2000 00:00:00 GMT"
COPY = {"x-copy-source": "default/kept"}


def encoded(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


def digest_headers(body: bytes) -> list[dict[str, str]]:
    """Each way to state a digest of the body."""
    digester = Digester(DIGESTS)
    digester.update(body)
    return [
        *({f"x-amz-checksum-{name.lower()}": encoded(value)} for name, value in digester.digests().values.items()),
        {"x-amz-checksum-crc32": encoded(zlib.crc32(body).to_bytes(4)), "x-amz-sdk-checksum-algorithm": "CRC32"},
        {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()},
        {"x-crc64nvme": digester.digests().values["CRC64NVME"].hex()},
        {"content-md5": encoded(hashlib.md5(body).digest())},
        {"digest": f"unixsum=1, MD5={encoded(hashlib.md5(body).digest())}"},
        {"content-digest": f"sha-512=:{encoded(hashlib.sha512(body).digest())}:"},
    ]


async def test_an_object_without_a_type_gets_the_type_of_its_extension() -> None:
    types = {"cat.png": "image/png", "A.PDF": "application/pdf", "a.tar.gz": "application/octet-stream"}
    async with running_cluster() as cluster:
        for key, expected in (types | {"a.png/b": "application/octet-stream"}).items():
            await cluster.put(f"/objects/{key}", b"x")
            assert (await cluster.get(f"/objects/{key}")).headers["content-type"] == expected
        await cluster.put("/objects/given.png", b"x", content_type="text/plain")
        await cluster.put("/objects/copy.pdf", x_copy_source="default/cat.png")
        await root_of(cluster)("PUT", "/default/s3.png", b"x")
        upload = (await cluster.done("POST", "/buckets/default/uploads?key=parts.png"))["upload_id"]
        await cluster.put(f"/buckets/default/uploads/{upload}/parts/1?key=parts.png", b"x")
        await cluster.done("POST", f"/buckets/default/uploads/{upload}?key=parts.png")
        listed = {one["key"]: one["content_type"] for one in (await cluster.get("/objects")).json["objects"]}
        assert [listed[key] for key in ("given.png", "copy.pdf", "parts.png")] == ["text/plain", *["image/png"] * 2]
        assert listed["s3.png"].endswith("/octet-stream")


async def test_every_digest_is_verified_for_an_object_a_part_and_a_json_body() -> None:
    sent, damaged = b'{"versioning": "enabled"}', b'{"versioning": "suspended"}'
    async with running_cluster() as cluster:
        upload = (await cluster.done("POST", "/buckets/default/uploads?key=k"))["upload_id"]
        paths = "/objects/k", f"/buckets/default/uploads/{upload}/parts/1?key=k", "/buckets/default/versioning"
        for path in paths:
            for headers in digest_headers(sent):
                refused(await cluster.call("PUT", path, damaged, headers), 400, "BadDigest")
        assert (await cluster.get("/objects")).json["objects"] == []
        assert (await cluster.get(f"/buckets/default/uploads/{upload}?key=k")).json["parts"] == []
        for path in paths:
            for headers in digest_headers(sent):
                await cluster.put(path, sent, **headers)
        wrong = digest_headers(sent)[0]
        refused(
            await cluster.call("POST", "/users", b'{"name": "a"}', wrong, app=cluster.apps.operator), 400, "BadDigest"
        )


async def test_a_header_that_a_request_cannot_honour_is_refused_and_changes_nothing() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/objects/kept", b"content")
        upload = (await cluster.done("POST", "/buckets/default/uploads?key=k"))["upload_id"]
        for request, headers in [
            ("PUT /objects/k", {"x-amz-acl": "public-read"}),
            ("PUT /objects/k", {"x-amz-tagging": "a=b"}),
            ("PUT /objects/k", {"x-amz-copy-source": "default/kept"}),
            ("PUT /objects/k", {"x-amz-write-offset-bytes": "7"}),
            ("PUT /objects/k", {"x-amz-trailer": "x-amz-checksum-crc32"}),
            ("PUT /objects/k", {"x-copy-source-version": "null"}),
            ("PUT /objects/k", {"range": "bytes=0-1"}),
            ("PUT /objects/k", COPY | {"x-copy-source-range": "bytes=0-1"}),
            ("PUT /objects/k", COPY | {"x-amz-meta-a": "b"}),
            ("PUT /objects/k", COPY | {"content-md5": encoded(bytes(16))}),
            ("PUT /objects/k", COPY | {"content-type": "image/png"}),
            ("PUT /objects/k", COPY | {"cache-control": "max-age=5"}),
            ("PUT /objects/k", {"content-encoding": "aws-chunked"}),
            ("DELETE /objects/kept", {"x-version-id": "null"}),
            ("PUT /buckets/new", {"x-amz-acl": "public-read"}),
            ("PUT /buckets/default/versioning", {"if-match": '"a"'}),
            ("PUT /buckets/default/versioning", {"content-encoding": "gzip"}),
            ("POST /buckets/default/uploads?key=k", {"if-none-match": "*"}),
            (f"POST /buckets/default/uploads/{upload}?key=k", {"x-amz-meta-a": "b"}),
            (f"POST /buckets/default/uploads/{upload}?key=k", {"x-amz-checksum-crc32": encoded(bytes(4))}),
            ("DELETE /objects/kept", {"x-amz-if-match-size": "1"}),
            ("DELETE /objects/kept", {"x-amz-expected-bucket-owner": "somebody"}),
            ("DELETE /buckets/default", {"x-minio-force-delete": "true"}),
            ("GET /objects/kept", {"x-http-method-override": "DELETE"}),
            ("GET /objects", {"if-match": '"a"'}),
        ]:
            error = refused(await cluster.call(*request.split(), None, headers), 400, "InvalidHeader")
            assert repr([*headers][-1]) in error["message"]
        for headers in ({"x-amz-checksum-crc16": "AAA="}, {"x-amz-checksum-algorithm": "SHA1"}, {"digest": "a=1"}):
            refused(await cluster.call("PUT", "/objects/k", b"", headers), 400, "InvalidDigest")
        for method in ("PUT", "DELETE"):
            response = await cluster.call(method, "/objects/kept", None, {"if-unmodified-since": OLD_DATE})
            refused(response, 412, "PreconditionFailed")
        assert [one["key"] for one in (await cluster.get("/objects")).json["objects"]] == ["kept"]
        assert (await cluster.get("/objects/kept")).body == b"content"


def test_every_header_of_an_s3_write_is_refused_unless_a_view_honours_it() -> None:
    names = {
        name for operation in OPERATIONS if operation.method not in ("GET", "HEAD") for name in operation.understood
    }
    of_content = {*STORED_HEADERS, "content-type", "x-amz-storage-class"} - {"content-encoding"}
    ignored = set()
    for name in names - of_content:
        with suppress_refused("InvalidHeader"):
            refuse_unsupported_headers("PUT", {name: "1"}, ())
            ignored.add(name)
    assert {name for name in ignored if not name.startswith("x-amz-server-side-encryption")} == set()


async def test_the_headers_that_tools_and_proxies_add_to_every_request_are_accepted() -> None:
    everywhere = {"x-amz-server-side-encryption": "AES256", "x-amz-storage-class": "STANDARD"}
    everywhere |= {"x-amzn-trace-id": "Root=1", "content-encoding": "identity", "x-amz-date": "20270101T000000Z"}
    of_caches = {"if-none-match": '"a"', "if-modified-since": OLD_DATE, "range": "bytes=0-"}
    async with running_cluster() as cluster:
        await cluster.done("PUT", "/buckets/new", headers=everywhere)
        await cluster.done("GET", "/buckets/new/objects", headers=everywhere | of_caches)
        await cluster.put("/objects/kept", b"content")
        await cluster.done("PUT", "/objects/k", headers=COPY | {"content-type": "application/x-www-form-urlencoded"})
        await cluster.done("DELETE", "/buckets/new/objects/k", headers=everywhere)
