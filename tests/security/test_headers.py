"""Headers of other stores change nothing (S22); a write gets the lock (S23) or encryption (S29) that it asks for, or
stores nothing; and browsers can do no more with a response than it allows (S28)."""

from collections.abc import AsyncIterator

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import completion, md5
from tests.api.protocols.s3.signed_client import ANN_DATA, TwoUsers, code, two_users
from tests.api.users import ANN
from tests.api.whole_cluster import BASIC
from tests.http_response import HttpResponse
from tests.security.anns_bucket import ENABLED, FORM, allow, anns_form, keys
from tests.security.folder_content import content

DATE = "2001-01-01T00:00:00Z"
LONG_AGO = "Mon, 01 Jan 2001 00:00:00 GMT"

# ---- S22

INTERNAL = {
    "x-amz-replication-status": "REPLICA",
    "x-amz-version-id": "chosen",
    "x-amz-delete-marker": "true",
    "x-amz-restore": 'ongoing-request="true"',
    "x-rustfs-internal-actual-size": "1",
    "x-rustfs-replication-status": "REPLICA",
    "x-seaweedfs-ttl": "1m",
    "x-object-manifest": "bobs/k",
    "x-rgw-replicated-from": "x",
    "x-trilith-replicas": "1",
    "x-revision": "1",
    "x-version-id": "chosen",
    "last-modified": LONG_AGO,
    "etag": '"chosen"',
}
"""Headers by which other stores copy objects between clusters, or keep what is their own, and names of responses."""

OF_MINIO = {
    "x-minio-source-etag": "0" * 32,
    "x-minio-source-mtime": DATE,
    "x-minio-source-versionid": "chosen",
    "x-minio-source-replication-request": "true",
    "x-minio-source-replication-check": "true",
    "x-minio-source-deletemarker": "true",
    "x-minio-replication-actual-object-size": "1",
    "x-minio-replication-ssec-crc": "AAAAAA==",
    "x-minio-replication-server-side-encryption-sealed-key": "x",
    "x-minio-replication-server-side-encryption-iv": "x",
    "x-minio-internal-actual-size": "1",
    "x-minio-internal-server-side-encryption-sealed-key": "x",
    "x-minio-force-delete": "true",
    "x-minio-fanout-list": "{}",
}
"""The S3 API refuses these, because MinIO's clients rely on their effect."""


async def described(on: TwoUsers, key: str) -> tuple[object, ...]:
    """All that responses tell about an object but its times and ids."""
    found = await on.ann("GET", f"/anns/{key}")
    changing = ("last-modified", "x-request-id", "x-amz-request-id", "x-amz-version-id")
    headers = {name: value for name, value in found.headers.items() if name not in changing}
    assert not found.headers["last-modified"].endswith("2001 00:00:00 GMT")
    assert found.headers["x-amz-version-id"] != "chosen"
    return found.status, tuple(headers.items()), found.body


async def test_s22_internal_headers_of_clients_change_nothing() -> None:
    """In none of the ways to write an object."""
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        seen = []
        for headers in ({}, INTERNAL):
            assert (await on.ann("PUT", "/anns/put", b"x", headers)).status == 200
            copied = await on.ann("PUT", "/anns/copy", headers={**headers, "x-amz-copy-source": "anns/k"})
            assert copied.status == 200
            begun = await on.ann("POST", "/anns/upload?uploads", b"", headers)
            upload = xml.parse(begun.body, "InitiateMultipartUploadResult").value("UploadId")
            part = await on.ann("PUT", f"/anns/upload?partNumber=1&uploadId={upload}", b"x", headers)
            document = completion((1, part.headers["etag"])).encode()
            assert (await on.ann("POST", f"/anns/upload?uploadId={upload}", document, headers)).status == 200
            body = browser_forms.body(anns_form({"key": "form", **headers}), b"x")
            assert (await on.anonymous("POST", "/anns", body, {**FORM, **headers})).status == 204
            native = {**ANN, **headers, **(OF_MINIO if headers else {})}
            assert (await on.cluster.call("PUT", "/buckets/anns/objects/native", b"x", key=native)).status in (200, 201)
            names = ("put", "copy", "upload", "form", "native")
            seen.append([await described(on, name) for name in names])
        assert seen[0] == seen[1]


async def test_s22_a_deletion_with_internal_headers_is_an_ordinary_one() -> None:
    """It leaves a delete marker, and a bucket with objects stays."""
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        deleted = await on.ann("DELETE", "/anns/k", headers=INTERNAL)
        assert (deleted.status, deleted.headers["x-amz-delete-marker"]) == (204, "true")
        assert deleted.headers["x-amz-version-id"] != "chosen"
        assert (await on.ann("GET", "/anns/k?versionId=null")).body == ANN_DATA
        assert (await on.ann("DELETE", "/anns", headers=INTERNAL)).status == 409
        assert (await on.ann("DELETE", "/anns", headers={"x-minio-force-delete": "true"})).status == 409


async def test_s22_a_write_with_a_header_of_minio_is_refused() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        for name, value in OF_MINIO.items():
            header = {name: value}
            for answer in (
                await on.ann("PUT", "/anns/put", b"x", header),
                await on.ann("PUT", "/anns/copy", headers={**header, "x-amz-copy-source": "anns/k"}),
                await on.ann("POST", "/anns/upload?uploads", b"", header),
                await on.anonymous("POST", "/anns", browser_forms.body(anns_form({"key": "f", **header}), b"x"), FORM),
                await on.ann("DELETE", "/anns/k", headers=header),
            ):
                assert code(answer) == "NotImplemented", name
        assert await keys(on) == ["k"]


# ---- S23, S29

EVENT_HOLD = {"x-amz-object-lock-event-hold": "ON", "x-amz-object-lock-event-hold-duration-days": "1"}
ENCRYPTION = {
    "x-amz-server-side-encryption": "AES256",
    "x-amz-server-side-encryption-aws-kms-key-id": "key",
    "x-amz-server-side-encryption-context": "eyJhIjoiYiJ9",
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=",
    "x-amz-server-side-encryption-customer-key-md5": "x",
    "x-amz-copy-source-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-copy-source-server-side-encryption-customer-key": "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=",
    "x-amz-copy-source-server-side-encryption-customer-key-md5": "x",
}
PLAINTEXT = b"what the client wants to be encrypted"


async def writes_with(on: TwoUsers, upload: str, data: bytes, header: dict[str, str]) -> AsyncIterator[HttpResponse]:
    """Each way to write an object, with one more header, signed, in the query, or as a field."""
    yield await on.ann("PUT", "/anns/new", data, header)
    yield await on.anonymous("PUT", on.ann.presign("PUT", "/anns/new", header), data)
    yield await on.ann("PUT", "/anns/new", headers={"x-amz-copy-source": "anns/k", **header})
    yield await on.ann("POST", "/anns/new?uploads", headers=header)
    part = f"/anns/new?partNumber=1&uploadId={upload}"
    yield await on.ann("PUT", part, data, header)
    yield await on.ann("PUT", part, headers={"x-amz-copy-source": "anns/k", **header})
    yield await on.anonymous("POST", "/anns", browser_forms.body(anns_form({"key": "new", **header}), data), FORM)
    yield await on.anonymous("POST", "/anns", browser_forms.body(anns_form({"key": "new"}), data), {**FORM, **header})


async def refuse_all(on: TwoUsers, headers: dict[str, str], data: bytes) -> None:
    """Check that no way to write an object with one of the headers stores anything."""
    upload = await on.begin(on.ann, "/anns/new")
    for name, value in headers.items():
        async for answer in writes_with(on, upload, data, {name: value}):
            assert (answer.status, code(answer)) == (501, "NotImplemented"), name
    uploads = xml.parse((await on.ann("GET", "/anns?uploads")).body, "ListMultipartUploadsResult")
    assert len(uploads.all("Upload")) == 1
    parts = xml.parse((await on.ann("GET", f"/anns/new?uploadId={upload}")).body, "ListPartsResult")
    assert not parts.all("Part")
    assert await keys(on) == ["k"]


async def test_s23_a_write_that_asks_for_a_lock_that_it_cannot_get_stores_nothing() -> None:
    """Nobody takes an object for protected that is not."""
    async with two_users() as on:
        await refuse_all(on, EVENT_HOLD, b"x")
        upload = await on.begin(on.ann, "/anns/new")
        async for answer in writes_with(on, upload, b"x", {"x-amz-object-lock-legal-hold": "ON"}):
            assert code(answer) in ("InvalidRequest", "NotImplemented")
        assert await keys(on) == ["k"]


async def test_s23_a_bypass_of_a_lock_gives_no_right_to_delete() -> None:
    bypass = {"x-amz-bypass-governance-retention": "true"}
    document = b"<Delete><Object><Key>k</Key></Object></Delete>"
    async with two_users() as on:
        assert (await on.bob("DELETE", "/anns/k", headers=bypass)).status == 403
        assert (await on.bob("DELETE", "/anns/k?versionId=null", headers=bypass)).status == 403
        assert (await on.bob("POST", "/anns?delete", document, {"content-md5": md5(document), **bypass})).status == 403
        assert (await on.ann("GET", "/anns/k")).body == ANN_DATA


async def test_s29_a_write_that_asks_for_encryption_is_encrypted_or_stores_nothing() -> None:
    """Its plaintext is on no disk, neither in chunks nor in the metadata."""
    async with two_users() as on:
        upload = await on.begin(on.ann, "/anns/new")
        for name, value in ENCRYPTION.items():
            for data in (PLAINTEXT, PLAINTEXT * 1000):
                async for answer in writes_with(on, upload, data, {name: value}):
                    assert answer.status == 400 or answer.headers[name] == value, name
        folder = on.cluster.config.path("")
        assert PLAINTEXT not in content(folder)
        assert (await on.ann("PUT", "/anns/new", PLAINTEXT * 1000)).status == 200
        assert PLAINTEXT in content(folder), "a search finds what is stored"


# ---- S28

CORS = (
    b"<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>"
    b"<CORSRule><AllowedMethod>PUT</AllowedMethod><AllowedOrigin>https://good.example</AllowedOrigin></CORSRule>"
    b"</CORSConfiguration>"
)


async def test_s28_an_origin_without_a_cors_rule_is_never_echoed() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?cors", CORS)).status == 200
        for origin in ("https://evil.example", "null", "https://good.example.evil.example"):
            answer = await on.ann("GET", "/anns/k", added={"origin": origin})
            assert answer.headers["access-control-allow-origin"] == "*"
            assert "access-control-allow-credentials" not in answer.headers
            answer = await on.ann("PUT", "/anns/new", b"x", added={"origin": origin})
            assert "access-control-allow-origin" not in answer.headers
            answer = await on.cluster.call(
                "OPTIONS", "/anns/k", None, {"origin": origin, "access-control-request-method": "PUT"}, key=None
            )
            assert answer.status == 403
            assert (
                (await on.bob("GET", "/bobs/k", added={"origin": origin}))
                .headers.keys()
                .isdisjoint({"access-control-allow-origin", "vary"})
            )


async def test_s28_a_browser_does_not_guess_the_type_of_an_object() -> None:
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/page", b"<script>1</script>")).status == 200
        for answer in (
            await on.ann("GET", "/anns/page"),
            await on.ann("HEAD", "/anns/page"),
            await on.ann("GET", "/anns/page", headers={"range": "bytes=0-7"}),
            await on.cluster.call("GET", "/buckets/anns/objects/page", key=ANN),
        ):
            assert answer.headers["x-content-type-options"] == "nosniff"
            assert answer.headers["content-type"] in ("binary/octet-stream", "application/octet-stream")
        await allow(on, "*", "s3:GetObject", "/*")
        assert (await on.anonymous("GET", "/anns/page")).status == 200
        for name in ("response-content-type=text/html", "response-content-disposition=inline"):
            assert (await on.anonymous("GET", f"/anns/page?{name}")).status == 400


async def test_s28_the_operator_port_serves_no_objects_and_allows_no_origin() -> None:
    """An object that is a page cannot act for an operator whose browser has opened it."""
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns?cors", CORS)).status == 200
        await allow(on, "*", "s3:GetObject", "/*")
        operator = on.cluster.apps.operator
        signed = on.ann.sign("GET", "/anns/k", "UNSIGNED-PAYLOAD", {}, "test").headers
        for target in ("/anns/k", "/buckets/anns/objects/k", "/status", "/users", "/users/../anns/k", "/access/anns/k"):
            for key in ({}, signed, ANN, BASIC):
                headers = {**key, "origin": "https://evil.example"}
                answer = await on.cluster.call("GET", target, None, headers, key=None, app=operator)
                assert ANN_DATA not in answer.body, target
                assert not [name for name in answer.headers if name.startswith("access-control-")], target
            preflight = {"origin": "https://evil.example", "access-control-request-method": "GET"}
            answer = await on.cluster.call("OPTIONS", target, None, preflight, key=None, app=operator)
            assert not [name for name in answer.headers if name.startswith("access-control-")], target
