"""The choice of the dialect: by the kind of authentication, so buckets may have any name that S3 allows."""

import urllib.error
import urllib.request
from unittest.mock import patch

import msgspec
import pytest
import trio

from api.protocols.s3.protocol import xml
from api.protocols.s3.website import WebsiteDialect
from api.router import Router
from api.runtime.http.messages import Request, Response
from api.runtime.server.server import ServerKind
from cluster.errors import TrilithError
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from tests.api.protocols.s3.browser_forms import CONTENT_TYPE, body, signed
from tests.api.protocols.s3.messages import message
from tests.api.protocols.s3.signed_client import HOST, Client
from tests.api.runtime.server.local_server import BOTH, chunked, edge, read_answer
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, BASIC, KEY, SECRET, WholeCluster, running_cluster
from tests.polling import TIMEOUT_S, until

FORM = "application/x-www-form-urlencoded"
V4 = "AWS4-HMAC-SHA256 Credential=a"


class Named:
    """A dialect that returns its name in a header."""

    def __init__(self, name: str) -> None:
        self._answer = Response(200, (("by", name),))

    async def handle(self, request: Request) -> Response:
        return self._answer

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        return self._answer


NATIVE = [
    ("GET", "/objects/k", {"authorization": "Bearer a:b"}),
    ("GET", "/objects/k", {"authorization": "bEARER a:b"}),
    ("HEAD", "/buckets/b", {"authorization": "Basic YTpi"}),
    ("PUT", "/buckets/b/objects/k", {"authorization": " basic YTpi"}),
    ("GET", "/other/k", {"authorization": "Bearer a:b"}),
    ("POST", "/objects", {"authorization": "Bearer a:b", "content-type": CONTENT_TYPE}),
    # requests without credentials that get a challenge
    *((method, "/objects/k", {}) for method in ("GET", "HEAD", "PUT", "POST", "DELETE")),
    ("HEAD", "/buckets/b", {}),
    ("GET", "/objects", {}),
    ("GET", "/buckets/b/nowhere?acl", {}),
    ("GET", "/buckets", {"authorization": "Negotiate a"}),
]

S3 = [
    ("GET", "/objects/k", {"authorization": V4}),
    ("GET", "/objects/k", {"authorization": "AWS a:b"}),
    ("GET", "/objects/k?X-Amz-Signature=a", {}),
    ("GET", "/objects/k?a&x-amz-credentia%6C=a", {}),
    ("GET", "/objects/k?Signature=a&AWSAccessKeyId=b&Expires=1", {}),
    ("PUT", "/buckets/k?AWSAccessKeyId=b", {}),
    ("GET", "/bucket/k?X-Amz-Signature=a", {"authorization": "Bearer of an application"}),
    ("POST", "/objects", {"content-type": CONTENT_TYPE}),
    ("OPTIONS", "/objects/k", {"origin": "http://a", "access-control-request-method": "PUT"}),
    ("HEAD", "/buckets", {}),
    ("HEAD", "/objects/", {}),
    ("HEAD", "/other/k", {}),
    ("PATCH", "/objects/k", {}),
    ("GET", "/objectsx", {}),
    ("GET", "/", {}),
    ("GET", "/%6fbjects", {}),
    ("GET", "//objects", {}),
    ("GET", "/other", {"authorization": "Digest a"}),
    ("GET", "/objects/k", {"host": "b.s3.localhost", "authorization": "Bearer a:b"}),
    ("GET", "/objects/k", {"host": "b.s3.localhost:9000"}),
    ("POST", "/", {"host": "b.s3.localhost", "content-type": FORM}),
    ("POST", "/", {"content-type": CONTENT_TYPE}),
    ("POST", "/bucket", {"content-type": FORM}),
    ("GET", "/bucket?Action=a&Version=b", {}),
    ("GET", "/?Version=b", {}),
]

IAM = [
    ("POST", "/", {"authorization": V4, "content-type": f"{FORM}; charset=utf-8"}),
    ("POST", "/", {"content-type": FORM}),
    ("GET", "/?Action=GetCallerIdentity&Version=2011-06-15&X-Amz-Signature=a", {}),
]


@pytest.mark.parametrize(
    ("dialect", "arguments"),
    [(dialect, arguments) for dialect, found in (("native", NATIVE), ("s3", S3), ("iam", IAM)) for arguments in found],
)
async def test_requests_are_routed_by_their_authentication(
    dialect: str, arguments: tuple[str, str, dict[str, str]]
) -> None:
    router = Router(
        *map(Named, ("native", "s3", "iam", "admin")), WebsiteDialect(None, None, ()), Named("link"), ("s3.localhost",)
    )
    assert (await router.handle(message(*arguments))).headers == (("by", dialect),)


async def test_buckets_may_be_named_like_paths_of_the_native_dialect() -> None:
    async with running_cluster() as cluster:
        root = Client(cluster, ACCESS, SECRET)
        for bucket in ("objects", "buckets", "minio"):
            assert (await root("PUT", f"/{bucket}")).status == 200
            for key in ("default", "health/live", "b/objects/k"):
                assert (await root("PUT", f"/{bucket}/{key}", f"{bucket} {key}".encode())).status == 200
                assert (await root("GET", f"/{bucket}/{key}")).body == f"{bucket} {key}".encode()
                assert (await cluster.call("GET", root.presign("GET", f"/{bucket}/{key}"), key=None)).status == 200
            listed = xml.parse((await root("GET", f"/{bucket}?list-type=2")).body, "ListBucketResult")
            assert listed.value("KeyCount") == "3"
            form = body(signed(bucket, {"key": "form"}, access_key=ACCESS, secret_key=SECRET), b"x")
            answer = await cluster.call("POST", f"/{bucket}", form, {"content-type": CONTENT_TYPE}, key=None)
            assert answer.status == 204
            assert (await cluster.call("HEAD", f"/{bucket}", key=None)).status == 403
            assert (await cluster.get(f"/buckets/{bucket}/objects/form")).body == b"x"
            assert len((await cluster.get(f"/buckets/{bucket}/objects")).json["objects"]) == 4
        assert (await cluster.get("/objects")).json["objects"] == []
        assert (await cluster.call("PUT", "/buckets/objects")).status == 409


async def test_unauthenticated_clients_get_a_challenge_for_each_scheme() -> None:
    """Each in its own header, Basic first: some clients read only the first scheme of a header."""
    async with running_cluster() as cluster, served(cluster) as access:
        for url in (f"{access.endpoint}/objects/k", f"{access.endpoint}/buckets"):
            headers = await trio.to_thread.run_sync(challenge, url)
            assert [value.split()[0] for value in headers] == ["Basic", "Trilith", "Bearer"]


def challenge(url: str) -> list[str]:
    with pytest.raises(urllib.error.HTTPError) as refused, urllib.request.urlopen(url, timeout=TIMEOUT_S):
        pass
    with refused.value as error:
        assert error.code == 401
        return error.headers.get_all("WWW-Authenticate") or []


async def test_health_checks_need_no_signature() -> None:
    async with running_cluster() as cluster:
        root = Client(cluster, ACCESS, SECRET)
        for name in ("live", "ready", "cluster"):
            path = f"/minio/health/{name}"
            for key in (None, KEY, BASIC):
                assert (await cluster.call("GET", path, key=key)).status == 200
            assert (await cluster.call("OPTIONS", path, key=None)).status == 200  # the default health check of HAProxy
            assert (await root("GET", path)).status == 404
            assert (await cluster.call("GET", root.presign("GET", path), key=None)).status == 404
        preflight = {"origin": "http://a", "access-control-request-method": "PUT"}
        assert (await cluster.call("OPTIONS", "/minio/health/live", headers=preflight, key=None)).status == 403


async def test_a_bucket_with_a_name_that_was_reserved_later_stays_usable() -> None:
    async with running_cluster() as cluster:
        command = CreateBucket(name="old-s3alias", owner=ACCESS, scheme=Replicated(3))
        await cluster.apps.meta.commit(command, deadline=trio.current_time() + 5)
        root = Client(cluster, ACCESS, SECRET)
        assert (await root("PUT", "/old-s3alias/k", b"x")).status == 200
        assert (await root("GET", "/old-s3alias/k")).body == b"x"
        assert (await cluster.get("/buckets/old-s3alias/objects/k")).body == b"x"
        assert (await root("PUT", "/new-s3alias")).status == 400


async def test_options_for_the_whole_server_is_answered_on_both_ports() -> None:
    async with running_cluster() as cluster:
        for app in (cluster.apps.object, cluster.apps.operator):
            answer = await cluster.call("OPTIONS", "*", key=None, app=app)
            assert (answer.status, answer.body, answer.headers["content-length"]) == (200, b"", "0")


# ---- errors of the HTTP server itself


def with_two_hosts(method: str, target: str, *headers: str) -> bytes:
    """A request with two Host headers."""
    return "\r\n".join([f"{method} {target} HTTP/1.1", f"Host: {HOST}", *headers, "Host: x", "", ""]).encode()


async def refusals(cluster: WholeCluster, by: ServerKind) -> None:
    """Requests that are refused before they reach a dialect get an error in the format of theirs."""
    async with edge(server=by, error_answer=cluster.apps.router.error) as server:
        for raw, status, code in (
            (with_two_hosts("GET", "/bucket/k"), 400, "BadRequest"),
            (with_two_hosts("PUT", "/objects/k", f"Authorization: {V4}"), 400, "BadRequest"),
            (with_two_hosts("GET", "/objects/k?X-Amz-Signature=a"), 400, "BadRequest"),
            (b"GET /b/k HTTP/1.1\r\nHost: x\r\nExpect: x\r\n\r\n", 417, "ExpectationFailed"),
            (b"GET /b/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", 501, "NotImplemented"),
            (b"PUT /b/k HTTP/1.1\r\nHost: x\r\n" + b"x-amz-meta-a: b\r\n" * 3000 + b"\r\n", 400, "MetadataTooLarge"),
            (b"PUT /objects/k HTTP/1.1\r\nHost: x\r\nx-amz-meta-a: " + b"a" * 200_000, 400, "MetadataTooLarge"),
            (b"GET /objects/" + b"a" * 200_000, 400, "RequestHeaderSectionTooLarge"),
            (b"\x16\x03\x01\x00\x02\x01\x00", 400, "BadRequest"),
        ):
            head, _, said = (await server.say(raw)).partition(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 %d " % status)
            assert b"\r\nContent-Type: application/xml" in head
            error = xml.parse(said, "Error")
            assert error.value("Code") == code
            assert f"\r\nx-amz-request-id: {error.value('RequestId')}\r\n".encode() in head
        assert (await server.say(with_two_hosts("HEAD", "/b/k"))).endswith(b"\r\n\r\n")
        for raw in (with_two_hosts("GET", "/b/k", "authorization: Bearer a:b"), with_two_hosts("GET", "/objects/k")):
            said = (await server.say(raw)).partition(b"\r\n\r\n")[2]
            assert msgspec.json.decode(said)["code"] == "BadRequest"


async def connection_over_the_cap(cluster: WholeCluster, by: ServerKind) -> None:
    """Its request is not read, so the response is for S3 clients, with headers that others understand."""
    answer = cluster.apps.router.error
    async with edge(server=by, error_answer=answer, connections_max=1) as server, await server.connect() as first:
        await first.send_all(chunked(b""))
        await until(lambda: server.seen)
        with patch("api.runtime.server.connection.SPARE_CONNECTIONS", 0):
            async with await server.connect() as second:
                status, headers, said = await read_answer(second)
    assert (status, headers["retry-after"], headers["x-error-code"]) == (503, "1", "SlowDown")
    assert xml.parse(said, "Error").value("Code") == "SlowDown"


@BOTH
async def test_errors_of_the_http_server_have_the_format_of_the_dialect(by: ServerKind) -> None:
    async with running_cluster() as cluster:
        await refusals(cluster, by)
        await connection_over_the_cap(cluster, by)
