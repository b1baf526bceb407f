"""Browsers and proxies at the object port."""

import pytest

from cluster.config import S3Config
from tests.api.protocols.s3.permissions.users import allow, policy, root_of, user
from tests.api.protocols.s3.signed_client import EMPTY, code
from tests.api.whole_cluster import refused, running_cluster

PERSON = {"user-agent": "Mozilla/5.0", "host": "example.com:9000"}
POLICY = "content-security-policy"


async def publish(cluster, bucket):
    root, everybody = root_of(cluster), policy(allow("GetObject", f"{bucket}/*") | {"Principal": "*"})
    await root("PUT", f"/{bucket}")
    await root("PUT", f"/{bucket}/a", b"<p>", {"content-type": "text/html"})
    assert (await root("PUT", f"/{bucket}?policy", everybody.encode())).status == 204


async def test_public_objects_answer_as_in_minio() -> None:
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=True)) as cluster:
        assert (await cluster.call("GET", "/objects/a", key=None)).status == 401
        await publish(cluster, "objects")
        for rest, status in {"a": 200, "none": 404, "a?t=1&t=2&id=%ff": 200, "a?Signature=x": 403}.items():
            assert (await cluster.call("GET", f"/objects/{rest}", key=None)).status == status, rest
        for token, status in {"a.b.c": 200, "wrong:a.b.c": 401}.items():
            assert (await cluster.call("GET", "/objects/a", key={"authorization": f"Bearer {token}"})).status == status
        shown = (await cluster.call("GET", "/objects/a?response-content-disposition=inline", key=None)).headers
        assert (shown["content-disposition"], shown[POLICY].split()[0]) == ("inline", "sandbox")


async def test_like_minio_whoever_may_read_a_key_learns_that_it_is_missing() -> None:
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=True)) as cluster:
        await root_of(cluster)("PUT", "/files")
        ann = await user(cluster, "ann", allow("GetObject PutObject", "files/ann/*"))
        for key, status in {"files/ann/none": 404, "files/none": 403}.items():
            assert (await ann("HEAD", f"/{key}")).status == status
            assert (await ann("PUT", "/files/ann/copy", headers={"x-amz-copy-source": key})).status == status


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "location"),
    [
        ({}, "http://example.com:9001/"),
        ({"console_url": "https://example.com/ui"}, "https://example.com/ui/"),
        ({"console_url": "http://example.com:9000"}, None),
        ({"console_redirect": "off"}, None),
    ],
)
async def test_only_a_person_is_led_to_the_console(settings, location) -> None:
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=True, **settings)) as cluster:
        assert (await cluster.call("GET", "/", headers=PERSON, key=None)).headers.get("location") == location
        for other in ({"user-agent": "curl"}, {"host": "files.s3.localhost"}, {"origin": "https://a.example"}):
            assert "location" not in (await cluster.call("GET", "/", headers=PERSON | other, key=None)).headers


async def test_a_person_is_not_led_from_the_https_of_a_proxy_to_plain_http() -> None:
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=True, trusted_proxies=("127.0.0.1",))) as cluster:
        for scheme, location in (("http", "http://example.com:9001/"), ("https", None)):
            response = await cluster.call("GET", "/", headers=PERSON | {"x-forwarded-proto": scheme}, key=None)
            assert response.headers.get("location") == location


@pytest.mark.parametrize(
    ("path", "apart"), [("", ["files.example.com"]), (":8443", ["files.example.com"]), ("/ui/", [])]
)
async def test_a_stored_page_is_in_a_sandbox_where_the_console_may_have_its_origin(path, apart) -> None:
    section = S3Config(console_url=f"https://example.com{path}", public_url="https://s3.example.com")
    async with running_cluster(chunkds=0, s3=section) as cluster:
        await publish(cluster, "site")
        shared = ("example.com", "Example.com.:443", "upstream", "upstream.lan:9000", "10.0.0.1")
        for host in (*shared, "s3.example.com", "files.example.com"):
            for target in ("/site/a", "/buckets/site/objects/a"):
                answer = await cluster.call("GET", target, headers={"host": host}, key=None)
                assert (answer.body, POLICY in answer.headers) == (b"<p>", host not in (*apart, "s3.example.com")), (
                    host,
                    target,
                )


async def test_a_signature_survives_only_the_changes_that_have_no_effect() -> None:
    async with running_cluster(chunkds=0) as cluster:

        async def send(signed, changed):
            headers = root_of(cluster).sign("GET", "/default", EMPTY, signed, "example.com").headers | changed
            arrived = {name: value for name, value in headers.items() if value} | {"x-forwarded-proto": "https"}
            return await cluster.call("GET", "/default", None, arrived, key=None)

        dropped = {"expect": "100-continue", "content-length": "0", "connection": "keep-alive"}
        for signed, changed in (
            ({"accept-encoding": "identity"}, {"accept-encoding": "br, gzip", "host": "example.com:443"}),
            ({"host": "example.com:8443"}, {"host": "example.com", "x-forwarded-port": "8443"}),
            (dropped, dict.fromkeys(dropped)),
            ({}, {"x-amz-cf-id": "of CloudFront"}),
        ):
            assert code(await send(signed, changed)) == "", changed
        for signed, changed, named in (
            ({}, {"host": "upstream", "x-forwarded-host": "example.com"}, b"upstream"),
            ({"x-amz-meta-a_b": "1"}, {"x-amz-meta-a_b": None}, b"a proxy removed them: x-amz-meta-a_b"),
            ({"content-length": "7"}, {"content-length": None}, b"a proxy removed them: content-length"),
        ):
            answer = await send(signed, changed)
            assert code(answer) == "SignatureDoesNotMatch"
            assert named in answer.body.partition(b"</Message>")[0]


@pytest.mark.parametrize(("like_minio", "anonymous_code"), [(False, "NoSuchBucket"), (True, "AccessDenied")])
async def test_the_object_port_says_where_the_status_is(like_minio, anonymous_code) -> None:
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=like_minio)) as cluster:
        hint = f"/status is served on the operator port, {cluster.apps.process.ports['operator']}"
        assert hint in refused(await cluster.get("/status"), 404, "NoSuchPath")["message"]
        anonymous = await cluster.call("GET", "/status", key=None)
        assert (anonymous.headers["x-error-code"], hint in anonymous.body.decode()) == (anonymous_code, True)
        await root_of(cluster)("PUT", "/status")
        assert (await root_of(cluster)("GET", "/status")).status == 200
