"""Headers in the query of a presigned URL, and headers without a value."""

import pytest

from api.protocols.s3.protocol.operations import BY_NAME
from tests.api.protocols.s3.local_dialect import md5, sha256
from tests.api.protocols.s3.permissions.users import allow, root_of, user
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster

HEADERS = [
    ({"x-amz-meta-colour": "red", "x-amz-storage-class": "STANDARD"}, ""),
    ({"x-amz-acl": "", "x-amz-server-side-encryption": ""}, ""),
    ({"x-amz-checksum-sha256": sha256(b"data")}, ""),
    ({"x-amz-checksum-sha256": sha256(b"other")}, "BadDigest"),
    ({"x-amz-tagging": "a=b"}, "AccessDenied"),
    ({"x-amz-website-redirect-location": "/denied"}, "AccessDenied"),
    ({"x-amz-copy-source": "default/key"}, "AccessDenied"),
    ({"x-amz-expected-bucket-owner": "111122223333"}, "AccessDenied"),
    ({"x-amz-acl": "public-read"}, "AccessControlListNotSupported"),
    ({"x-amz-object-lock-mode": "COMPLIANCE"}, "InvalidArgument"),
    ({"x-amz-object-lock-legal-hold": "ON"}, "AccessDenied"),
    ({"x-amz-object-lock-event-hold": "ON"}, "NotImplemented"),
    ({"if-none-match": "*"}, "PreconditionFailed"),
]


@pytest.mark.slow
async def test_a_header_in_the_query_of_a_presigned_url_has_the_effect_of_the_header() -> None:
    async with running_cluster(chunkds=0) as cluster:
        denial = allow("PutObject", "default/*", "Deny", StringEquals={"s3:x-amz-website-redirect-location": "/denied"})
        s3 = await user(cluster, "ann", allow("PutObject", "default/*"), denial)
        for headers, refusal in HEADERS:
            assert code(await s3("PUT", "/default/key", b"data", headers)) == refusal, headers
            for spell in (str.lower, str.title, str.upper):
                url = s3.presign("PUT", "/default/key", {spell(name): value for name, value in headers.items()})
                assert code(await cluster.call("PUT", url, b"data", key=None)) == refusal, url


async def test_content_headers_may_be_repeated_in_the_query() -> None:
    repeated = {"Cache-Control": "no-cache", "content-disposition": "attachment", "CONTENT-LANGUAGE": "de"}
    sent = {name.lower(): value for name, value in repeated.items()}
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        url = root.presign("PUT", "/default/key", repeated | {"X-Amz-Meta-Colour": "red"})
        assert (await cluster.call("PUT", url, b"data", sent, key=None)).status == 200
        assert (await root("HEAD", "/default/key")).headers.items() >= (sent | {"x-amz-meta-colour": "red"}).items()
        assert code(await root("PUT", "/default/key?If-None-Match=%2A")) == "NotImplemented"  # not presigned


def empty(operation: str, *but: str) -> dict[str, str]:
    """All headers that an operation understands, and some that none does, without values."""
    names = [name.replace("*", "empty") for name in BY_NAME[operation].understood]
    names += ["x-amz-expected-bucket-owner", "x-amz-object-lock-mode", "x-amz-mfa", "x-amz-security-token"]
    return {name: "" for name in names if name not in but}


async def test_an_empty_header_is_a_missing_one() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        assert code(await root("PUT", "/new", headers=empty("CreateBucket", "content-md5"))) == ""
        assert code(await root("PUT", "/new/key", b"data", empty("PutObject", "content-md5", "if-match"))) == ""
        copying = empty("CopyObject", "if-match") | {"x-amz-copy-source": "new/key"}
        assert code(await root("PUT", "/new/copy", headers=copying)) == ""
        assert code(await root("POST", "/new/key?uploads", headers=empty("CreateMultipartUpload"))) == ""
        read = await root("GET", "/new/copy", headers=empty("GetObject"))
        assert (read.status, read.body, read.headers["x-amz-meta-empty"]) == (200, b"data", "")


async def test_an_empty_or_malformed_guard_does_not_let_a_write_replace_an_object() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        await root("PUT", "/default/key", b"data")
        for method in ("PUT", "DELETE"):
            for value in ("", '"a', '"a" "b"'):
                assert code(await root(method, "/default/key", headers={"if-match": value})) == "PreconditionFailed"
        assert code(await root("PUT", "/default/key", headers={"x-amz-copy-source": ""})) == "InvalidArgument"
        assert (await root("GET", "/default/key", headers={"if-none-match": '"a'})).body == b"data"


async def test_empty_lists_of_headers_in_a_cors_rule_allow_and_expose_none() -> None:
    rule = "<AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin><AllowedHeader/><ExposeHeader/>"
    document = f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode()
    preflight = {"origin": "https://a.example", "access-control-request-method": "GET"}
    async with running_cluster(chunkds=0) as cluster:
        assert code(await root_of(cluster)("PUT", "/default?cors", document, {"content-md5": md5(document)})) == ""
        allowed = await cluster.call("OPTIONS", "/default/key", headers=preflight, key=None)
        assert (allowed.status, allowed.headers.get("access-control-expose-headers")) == (200, None)
        preflight["access-control-request-headers"] = "range"
        assert (await cluster.call("OPTIONS", "/default/key", headers=preflight, key=None)).status == 403


async def test_a_header_does_not_replace_the_condition_in_a_presigned_url() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        await root("PUT", "/default/key", b"data")
        for name, signed, sent in (("If-None-Match", "*", '"other"'), ("If-Match", '"other"', "*")):
            url = root.presign("PUT", "/default/key", {name: signed})
            assert code(await cluster.call("PUT", url, b"new", {name.lower(): sent}, key=None)) == "PreconditionFailed"
