"""Both dialects on one port of a whole cluster, with the signatures of real keys."""

import hashlib

import pytest

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.operations import OPERATIONS
from chaos.harness.signing import Signer
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import ACCESS, KEY, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse

BODY = b"some bytes"


def signature(
    method: str, target: str, body: bytes | None, access: str, secret: str, host: str = "test"
) -> dict[str, str]:
    """The headers that sign a request."""
    lines = Signer(access, secret, host).signature_headers(method, target, body).splitlines()
    return {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}


async def signed(
    cluster: WholeCluster,
    method: str,
    target: str,
    body: bytes = b"",
    *,
    access: str = ACCESS,
    secret: str = SECRET,
    host: str = "test",
) -> HttpResponse:
    """Send a signed request."""
    headers = {"host": host, **signature(method, target, body, access, secret, host)}
    return await cluster.call(method, target, body, headers, key=None)


def code(answer: HttpResponse) -> str:
    """The code in an XML error."""
    return xml.parse(answer.body, "Error").value("Code") or ""


async def test_both_dialects_access_the_same_objects() -> None:
    async with running_cluster() as cluster:
        assert (await signed(cluster, "PUT", "/default/by%20s3", BODY)).status == 200
        assert (await cluster.get("/objects/by%20s3")).body == BODY
        await cluster.put("/objects/natively", BODY)
        answer = await signed(cluster, "GET", "/default/natively")
        assert (answer.status, answer.body) == (200, BODY)
        assert answer.headers["etag"] == f'"{hashlib.md5(BODY).hexdigest()}"'
        assert len(answer.headers["x-amz-id-2"]) == 64
        assert answer.headers["x-amz-request-id"] == answer.headers["x-request-id"]


async def test_a_bucket_in_the_host_header_takes_precedence_over_the_path() -> None:
    async with running_cluster() as cluster:
        host = "default.s3.localhost:9000"
        assert (await signed(cluster, "PUT", "/objects/x", BODY, host=host)).status == 200
        assert (await signed(cluster, "GET", "/default/objects/x")).body == BODY
        assert (await cluster.get("/objects/objects/x")).body == BODY
        assert (await cluster.call("GET", "/objects/x", headers={"host": host})).status == 400  # not a key for S3
        assert (await signed(cluster, "GET", "/objects/x", host="s3.localhost")).status == 404


@pytest.mark.parametrize(
    ("access", "secret", "expected"),
    [
        ("NOBODY", SECRET, "InvalidAccessKeyId"),
        (ACCESS, SECRET + "x", "SignatureDoesNotMatch"),
        ("ANNKEY", SECRET, "SignatureDoesNotMatch"),
        ("ANNKEY", ANN_SECRET, "AccessDenied"),
    ],
)
@pytest.mark.exhaustive
async def test_every_operation_refuses_callers_without_permission(access: str, secret: str, expected: str) -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.put("/objects/x", BODY)
        for operation in OPERATIONS:
            if operation.target == "service" or operation.name in ("CreateBucket", "PostObject"):
                continue
            path = "/default" if operation.target == "bucket" else "/default/x"
            query = "&".join(f"{name}=1" for name in sorted(operation.query))
            answer = await signed(cluster, operation.method, f"{path}?{query}", access=access, secret=secret)
            assert answer.status == 403, operation
            found = answer.headers["x-error-code"] if operation.method == "HEAD" else code(answer)
            assert found == expected, operation
        assert (await cluster.get("/objects/x")).body == BODY


async def test_a_body_that_differs_from_its_signature_is_not_stored() -> None:
    async with running_cluster() as cluster:
        for target in ("/default/x", "/default?tagging="):
            headers = signature("PUT", target, b"other bytes", ACCESS, SECRET)
            answer = await cluster.call("PUT", target, BODY, headers, key=None)
            assert (answer.status, code(answer)) == (400, "XAmzContentSHA256Mismatch")
            headers["x-amz-content-sha256"] = hashlib.sha256(BODY).hexdigest()
            answer = await cluster.call("PUT", target, BODY, headers, key=None)
            assert (answer.status, code(answer)) == (403, "SignatureDoesNotMatch")
        assert (await signed(cluster, "GET", "/default/x")).status == 404


async def test_users_own_the_buckets_that_they_create() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        for target, body in (("/anns", b""), ("/anns/x", BODY)):
            assert (await signed(cluster, "PUT", target, body, access="ANNKEY", secret=ANN_SECRET)).status == 200
        answer = await signed(cluster, "GET", "/", access="ANNKEY", secret=ANN_SECRET)
        listed = xml.parse(answer.body, "ListAllMyBucketsResult")
        owner, buckets = listed.find("Owner"), listed.find("Buckets")
        assert owner is not None
        assert buckets is not None
        assert (owner.value("ID"), owner.value("DisplayName")) == ("ann-id", "Ann")
        assert [bucket.value("Name") for bucket in buckets.all("Bucket")] == ["anns"]
        answer = await signed(cluster, "PUT", "/anns/stolen?", BODY, access="BOBKEY", secret="bobs-secret-key-0002")
        assert (answer.status, code(answer)) == (403, "AccessDenied")
        assert (
            code(await signed(cluster, "PUT", "/missing/x", BODY, access="ANNKEY", secret=ANN_SECRET)) == "NoSuchBucket"
        )
        assert (await signed(cluster, "GET", "/anns/x")).body == BODY  # root has access


async def test_errors_before_the_dialect_have_its_format() -> None:
    async with running_cluster() as cluster:
        bad = {"x-amz-date": "\xff"}
        for key, kind in ((None, "application/xml"), (KEY, "application/json")):
            answer = await cluster.call("GET", "/default/x", None, {"range": "a", "Range": "b", **bad}, key=key)
            assert answer.status >= 400
            assert answer.headers["content-type"] == kind
            assert ("x-amz-request-id" in answer.headers) == (key is None)
