"""The headers that tell caches what they may share, on a whole cluster."""

import base64
import hashlib
import json
import time
from urllib.parse import urlsplit

from chaos.harness.signing import Signer
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster
from trilith._client.names import Name
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings

DEFAULT = "public, max-age=60, s-maxage=600"
READ = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::default/*"}
OFFICE = {"Effect": "Deny", "Resource": "arn:aws:s3:::default/office/*"}
STATEMENTS = [
    READ,
    READ | OFFICE | {"Condition": {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}},
    READ | {"Action": "s3:PutObject", "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}},
    READ | {"Effect": "Deny", "Condition": {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}},
]
NAMES = ("cache-control", "cdn-cache-control", "vary")
CUSTOMER = {
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": base64.b64encode(bytes(32)).decode(),
    "x-amz-server-side-encryption-customer-key-md5": base64.b64encode(hashlib.md5(bytes(32)).digest()).decode(),
}


def signed(path):
    lines = Signer(ACCESS, SECRET, "test").signature_headers("GET", path).splitlines()
    return {name.lower(): value for name, value in (line.split(": ") for line in lines)}


def link(key, **more):
    access = ConnectionSettings("http://test", ACCESS, SECRET)
    url = urlsplit(presigned_link(access, "GET", Name("default", key), 600, time.time(), more=more))
    return f"{url.path}?{url.query}"


async def test_only_public_reads_may_be_shared_and_a_304_says_the_same():
    async with running_cluster() as cluster:
        policy = json.dumps({"Version": "2012-10-17", "Statement": STATEMENTS}).encode()
        assert (await cluster.call("PUT", "/buckets/default/policy", policy)).status == 204
        await cluster.put("/buckets/default/caching", json.dumps({"cache_control": DEFAULT}).encode())
        for folder in ("", "office/"):
            await cluster.put(f"/objects/{folder}plain", b"0123")
            await cluster.put(f"/objects/{folder}own", b"0123", cache_control="public, max-age=5")
        assert (await cluster.call("PUT", "/objects/sealed", b"0123", CUSTOMER)).status == 201
        bearer = {"authorization": f"Bearer {ACCESS}:{SECRET}"}
        for path, headers, expected in (
            ("/default/plain", {}, (DEFAULT, None, "Origin")),
            ("/default/own", {}, ("public, max-age=5", None, "Origin")),
            ("/default/office/plain", {}, ("private, max-age=60", "private", "Origin")),
            ("/default/office/own", {}, ("private, max-age=5", "private", "Origin")),
            ("/default/sealed", CUSTOMER, ("private, max-age=60", "private", "Origin")),
            ("/objects/sealed", CUSTOMER, ("private, max-age=60", "private", None)),
            (link("plain"), {}, ("private, max-age=60", "private", "Origin")),
            (link("own"), {}, ("private, max-age=5", "private", "Origin")),
            (link("own", **{"response-cache-control": "no-store"}), {}, ("no-store", "private", "Origin")),
            ("/default/plain", signed("/default/plain"), (None, "private", None)),
            ("/default/own", signed("/default/own"), ("public, max-age=5", "private", "Authorization")),
            ("/objects/plain", {}, (DEFAULT, None, None)),
            ("/objects/own", bearer, ("public, max-age=5", "private", "Authorization")),
        ):
            whole = await cluster.call("GET", path, headers=headers, key=None)
            etag = whole.headers["etag"]
            for more, status in (
                ({}, 200),
                ({"if-none-match": f"W/{etag}"}, 304),
                ({"range": "bytes=1-2", "if-range": etag}, 206),
                ({"range": "bytes=1-2", "if-range": '"other"'}, 200),
            ):
                got = await cluster.call("GET", path, headers=headers | more, key=None)
                assert (got.status, got.headers["etag"], *map(got.headers.get, NAMES)) == (status, etag, *expected), (
                    path
                )
        assert "cache-control" not in (await cluster.call("GET", "/default/missing", key=None)).headers
        for body in (b'{"cache_control": "a\\r\\nb"}', b'{"cache_control": "%s"}' % (b"a" * 257)):
            refused(await cluster.call("PUT", "/buckets/default/caching", body), 400, "InvalidArgument")
