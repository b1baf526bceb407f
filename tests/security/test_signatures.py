"""A request does what its signature covers, or nothing (S7 to S9)."""

from collections.abc import AsyncIterator
from urllib.parse import urlencode

from api.protocols.iam.protocol.responses import VERSIONS
from api.protocols.s3.protocol.operation import Operation
from api.protocols.s3.protocol.operations import BY_NAME, OPERATIONS
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.example_requests import target
from tests.api.protocols.s3.local_dialect import crc32, md5
from tests.api.protocols.s3.signed_client import (
    ANN_DATA,
    CHUNKS,
    UNSIGNED_TRAILER,
    Client,
    code,
    session,
    two_users,
)
from tests.api.protocols.s3.supported import COMMON_HEADERS
from tests.api.whole_cluster import ACCESS
from tests.http_response import HttpResponse
from tests.security.anns_bucket import FORM, allow

CHECKSUM = ("x-amz-checksum-crc32", crc32(b"x"))

AMZ_HEADERS = sorted(
    {
        name.replace("*", "a")
        for operation in OPERATIONS
        for name in (*operation.understood, *COMMON_HEADERS)
        if name.startswith("x-amz-") and name not in ("x-amz-content-sha256", "x-amz-date")
    }
)
"""All that an operation acts on, but for two that each signed request has."""


def framed(trailer: tuple[str, str]) -> bytes:
    """One byte in unsigned chunks."""
    return f"1\r\nx\r\n0\r\n{trailer[0]}:{trailer[1]}\r\n\r\n".encode()


# ---- S7


async def in_every_way(client: Client, operation: Operation) -> AsyncIterator[tuple[str, HttpResponse]]:
    """Requests for an operation on Ann's bucket, signed in each way that there is for its method."""
    path = target(operation).replace("/bucket", "/anns")
    path = path.replace("/anns/key", "/anns/k")
    headers = dict.fromkeys(operation.headers, "/anns/k")
    has_body = operation.method in ("PUT", "POST")
    yield "header", await client(operation.method, path, b"x" * has_body, headers)
    url, _, query = path.partition("?")
    parameters = {name: value for name, _, value in (item.partition("=") for item in query.split("&") if item)}
    presigned = client.presign(operation.method, url, parameters | headers)
    yield "query", await client.cluster.call(operation.method, presigned, b"x" * has_body, key=None)
    if has_body:
        yield "chunks", await client.chunks(path, [b"x"], size=1, method=operation.method)
        yield "trailer", await client.chunks(path, [b"x"], size=1, method=operation.method, trailer=CHECKSUM)
        announced = {"x-amz-decoded-content-length": "1", "x-amz-trailer": CHECKSUM[0], **headers}
        signed = client.sign(operation.method, path, UNSIGNED_TRAILER, announced, "test")
        unsigned = await client.cluster.call(operation.method, path, framed(CHECKSUM), signed.headers, key=None)
        yield "unsigned trailer", unsigned


async def test_s07_a_wrong_secret_is_refused_on_every_operation_however_it_is_signed() -> None:
    """Also where nobody needs a signature, for users, the operator and temporary credentials."""
    async with two_users() as on:
        await allow(on, "*", "s3:*", "", "/*")
        temporary = await session(on.ann)
        wrong, accepted = "not-the-secret", []
        for client in (
            Client(on.cluster, "ANNKEY", wrong),
            Client(on.cluster, ACCESS, wrong),
            Client(on.cluster, temporary.access, wrong, temporary.token),
        ):
            for operation in OPERATIONS:
                async for way, answer in in_every_way(client, operation):
                    if (answer.status, code(answer)) != (403, "SignatureDoesNotMatch"):
                        accepted.append((client.access, operation.name, way, answer.status, code(answer)))
            form = browser_forms.signed("anns", {"key": "form"}, access_key=client.access, secret_key=wrong)
            token = {"x-amz-security-token": client.token} if client.token else {}
            answer = await on.anonymous("POST", "/anns", browser_forms.body({**form, **token}, b"x"), FORM)
            assert (answer.status, code(answer)) == (403, "SignatureDoesNotMatch")
        assert accepted == []
        assert (await on.anonymous("GET", "/anns/k")).body == ANN_DATA
        assert (await on.ann("GET", "/anns")).body.count(b"<Key>") == 1
        for client in (on.ann, temporary):  # the same requests with the right secret
            ways = [answer.status async for _, answer in in_every_way(client, BY_NAME["PutObject"])]
            assert ways == [200] * 5
            assert [answer.status async for _, answer in in_every_way(client, BY_NAME["GetObject"])] == [200] * 2


async def test_s07_a_wrong_secret_is_refused_where_no_signature_is_needed() -> None:
    async with two_users() as on:
        await allow(on, "*", "s3:*", "", "/*")
        wrong = Client(on.cluster, "BOBKEY", "not-bobs-secret")
        for method, path in (("GET", "/anns/k"), ("HEAD", "/anns/k"), ("GET", "/anns"), ("PUT", "/anns/k")):
            assert (await on.anonymous(method, path, b"x" * (method == "PUT"))).status == 200
            assert (await wrong(method, path)).status == 403
            assert (await on.anonymous(method, wrong.presign(method, path))).status == 403
        native = {"authorization": "Bearer BOBKEY:not-bobs-secret"}
        assert (await on.cluster.call("GET", "/buckets/anns/objects/k", key=native)).status == 401


async def test_s07_a_wrong_secret_is_refused_by_every_action_of_iam_and_sts() -> None:
    async with two_users() as on:
        operations = on.cluster.apps.router.iam._operations
        assert len(operations) > 50
        for action, operation in operations.items():
            client = Client(on.cluster, "ANNKEY", "not-anns-secret", service=operation.service)
            fields = urlencode({"Action": action, "Version": VERSIONS[operation.service]}).encode()
            if not operation.public:
                answer = await client("POST", "/", fields, {"content-type": "application/x-www-form-urlencoded"})
                assert (answer.status, b"SignatureDoesNotMatch" in answer.body) == (403, True), action


# ---- S8


async def test_s08_unsigned_framing_does_not_authenticate_a_request() -> None:
    """Neither with a forged signature, nor with credentials in another place, nor for an archive."""
    async with two_users() as on:
        forger = Client(on.cluster, "ANNKEY", "not-anns-secret")
        sent = {"x-amz-decoded-content-length": "1", "x-amz-trailer": CHECKSUM[0]}
        named = {**sent, "x-amz-content-sha256": UNSIGNED_TRAILER}
        forged = forger.sign("PUT", "/anns/new", UNSIGNED_TRAILER, sent, "test").headers
        without = {name: value for name, value in forged.items() if name != "authorization"}
        credential = forged["authorization"].partition("Credential=")[2].partition(",")[0]
        query = f"X-Amz-Credential={credential.replace('/', '%2F')}"
        presigned = forger.presign("PUT", "/anns/new")
        right = on.ann.presign("PUT", "/anns/new")
        for path, headers in (
            ("/anns/new", named),
            ("/anns/new", {**named, "x-amz-content-sha256": CHUNKS}),
            ("/anns/new", forged),
            (f"/anns/new?{query}", without),
            (f"/anns/new?{query}", forged),
            (f"/anns/new?X-Amz-Algorithm=AWS4-HMAC-SHA256&{query}", named),
            (presigned, named),
            (presigned, forged),
            (right, named),
            (right, forged),
            (on.ann.presign("PUT", "/anns/new", {"X-Amz-Content-Sha256": UNSIGNED_TRAILER}), sent),
        ):
            for archive in ({}, {"x-amz-meta-snowball-auto-extract": "true"}, {"x-minio-extract": "true"}):
                answer = await on.anonymous("PUT", path, framed(CHECKSUM), {**headers, **archive})
                assert answer.status in (400, 403), (path, headers)
        assert (await on.ann("GET", "/anns/new")).status == 404
        signed = on.ann.sign("PUT", "/anns/new", UNSIGNED_TRAILER, sent, "test").headers
        assert (await on.anonymous("PUT", "/anns/new", framed(CHECKSUM), signed)).status == 200


# ---- S9


async def test_s09_a_header_added_to_a_signed_request_is_refused() -> None:
    async with two_users() as on:
        values = {"x-amz-copy-source": "/bobs/k", "x-amz-tagging": "a=b", "x-amz-expected-bucket-owner": "ann-id"}
        for name in (*AMZ_HEADERS, "x-amz-meta-b", "x-amz-unknown"):
            header = {name: values.get(name, "1")}
            for answer in (
                await on.ann("PUT", "/anns/new", b"x", added=header),
                await on.anonymous("PUT", on.ann.presign("PUT", "/anns/new"), b"x", header),
            ):
                refusal = "InvalidToken" if name == "x-amz-security-token" else "AccessDenied"
                assert (answer.status, code(answer)) == (403, refusal), name
        assert (await on.ann("GET", "/anns/new")).status == 404


async def test_s09_a_changed_presigned_request_is_refused() -> None:
    async with two_users() as on:
        put, get = on.ann.presign("PUT", "/anns/new"), on.ann.presign("GET", "/anns/k")
        for name, value in (
            ("content-md5", md5(b"x")),
            ("x-amz-date", "20200101T000000Z"),
            ("x-amz-content-sha256", UNSIGNED_TRAILER),
            ("authorization", "AWS4-HMAC-SHA256 Credential=a"),
        ):
            answer = await on.cluster.call("PUT", put, b"x", {name: value}, key=None)
            assert answer.status in (400, 403), name
        for path in (
            f"{get}&versionId=null",
            f"{get}&tagging",
            f"{get}&X-Amz-Signature=0",
            f"{get}&X-Amz-Signatur%65=0",
            f"{get}&X-Amz-Expires=604800",
            get.replace("/anns/k", "/anns/%6b").replace("%6b", "n"),
            get.replace("Expires=300", "Expires=3000"),
        ):
            assert (await on.anonymous("GET", path)).status in (400, 403), path
        for method in ("PUT", "DELETE", "HEAD"):
            assert (await on.anonymous(method, get)).status == 403
        assert (await on.anonymous("GET", get)).body == ANN_DATA
        assert (await on.anonymous("GET", on.ann.presign("GET", "/bobs/k"))).status == 403


async def test_s09_a_presigned_copy_stays_a_copy_however_its_signature_is_encoded() -> None:
    """No signature covers the parameter that contains it, so its name can be encoded in many ways."""
    async with two_users() as on:
        copy = on.ann.presign("PUT", "/anns/copy", {"x-amz-copy-source": "anns/k"})
        for written in ("X-Amz-Signature", "X-Amz-Signatur%65", "%58-Amz-Signature"):
            await on.anonymous("PUT", copy.replace("X-Amz-Signature", written), b"other bytes")
            assert (await on.ann("GET", "/anns/copy")).body == ANN_DATA
