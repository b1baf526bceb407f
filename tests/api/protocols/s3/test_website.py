"""Websites on a whole cluster, as a browser without credentials sees them."""

import json

import pytest

from api.core.operations.settings.website import website_hosts
from api.protocols.s3.protocol import xml
from api.protocols.s3.settings.website import SETTING
from api.protocols.s3.website import website_bucket
from cluster.config import S3Config
from cluster.errors import Refused
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.protocols.s3.published_site import HOST, publish
from tests.api.whole_cluster import running_cluster


async def test_pages_folders_and_errors():
    async with running_cluster() as cluster:
        visit = await publish(cluster, index="index.html", error="404.html")
        for path, status, body in (
            ("/", 200, b"home"),
            ("/?acl&utm=1&utm=2&versionId=x", 200, b"home"),
            ("/a%20b/", 200, b"folder"),
            ("/none", 404, b"sorry"),
            ("/none/", 404, b"sorry"),
            ("/health", 404, b"sorry"),
            ("/buckets/site/objects", 404, b"sorry"),
            ("/private/", 403, b"sorry"),
            ("/private", 404, b"sorry"),
            ("/private/none", 403, b"sorry"),
        ):
            page = await visit(path, authorization="Basic YTpi")
            assert (page.status, page.body) == (status, body), path
        folder = await visit("/a%20b?x=1", x_forwarded_proto="https")
        assert (folder.status, folder.headers["location"]) == (302, "/a%20b/?x=1")

        etag = (await visit("/", "HEAD")).headers["etag"]
        assert (await visit("/", if_none_match=etag)).status == 304
        assert (await visit("/", range="bytes=1-2")).body == b"om"
        assert (await visit("/", range="bytes=9-")).status == 416
        missing = await visit("/none", range="bytes=1-2", if_none_match="*")
        assert (missing.status, missing.body) == (404, b"sorry")
        assert not {"etag", "cache-control"} & missing.headers.keys()
        for method in ("PUT", "DELETE", "POST"):
            assert (await visit("/index.html", method)).status == 405

        await cluster.call("DELETE", "/buckets/site/policy")
        closed = await visit("/%3Cscript%3E")
        assert (closed.status, closed.headers["content-type"]) == (403, "text/html; charset=utf-8")
        assert b"AccessDenied" in closed.body
        assert b"<script" not in closed.body
        await cluster.call("DELETE", "/buckets/site/website")
        assert b"NoSuchWebsiteConfiguration" in (await visit("/")).body
        assert b"NoSuchBucket" in (await visit("/", host="other.s3-website.localhost")).body


async def test_redirects():
    rules = [
        {"prefix": "docs/", "redirect": {"prefix": "manual/"}},
        {"prefix": "old", "redirect": {"key": "néw page", "host": "example.com", "protocol": "https", "status": 307}},
        {"prefix": "safe", "redirect": {"protocol": "https"}},
        {"prefix": "app/", "error": 404, "redirect": {"prefix": "#!/"}},
        {"prefix": "a b/", "error": 404, "redirect": {"prefix": ""}},
    ]
    async with running_cluster() as cluster:
        visit = await publish(cluster, index="index.html", rules=rules)
        for path, status, location in (
            ("/docs/a%3Fb%0D%0A?q=1", 301, "/manual/a%3Fb%0D%0A?q=1"),
            ("/older", 307, "https://example.com/n%C3%A9w%20page"),
            ("/app/users/7", 301, "/#!/users/7"),
            ("/a%20b//example.com", 301, "/%2Fexample.com"),
            ("/a%20b/%5Cexample.com", 301, "/%5Cexample.com"),
            ("/safe", 301, f"https://{HOST}/safe"),
            ("/a%20b/", 200, None),
            ("/none", 404, None),
        ):
            page = await visit(path)
            assert (page.status, page.headers.get("location")) == (status, location), path
        await cluster.put("/buckets/site/website", b'{"redirect_all": {"host": "example.com"}}')
        assert (await visit("/a%20b/c?d")).headers["location"] == "http://example.com/a%20b/c?d"


async def test_a_redirect_comes_before_ranges_and_conditions():
    async with running_cluster() as cluster:
        visit = await publish(cluster, index="index.html")
        await root_of(cluster)("PUT", "/site/moved", b"x", {"x-amz-website-redirect-location": "/new"})
        for headers in ({}, {"range": "bytes=0-"}, {"range": "bytes=9-"}, {"if_none_match": "*"}, {"if_match": '"x"'}):
            for path, status, location in (("/moved", 301, "/new"), ("/a%20b", 302, "/a%20b/")):
                page = await visit(path, **headers)
                assert (page.status, page.headers.get("location")) == (status, location), headers
        assert (await visit("/", if_match='"x"')).status == 412


async def test_only_the_operator_gives_a_bucket_its_own_host_name():
    async with running_cluster(s3=S3Config(websites=("site",))) as cluster:
        visit = await publish(cluster, index="index.html")
        assert (await visit("/", host="SITE:80")).body == b"home"
        assert (await visit("/")).headers["content-type"] == "application/xml"
        assert json.loads((await cluster.get("/buckets/site/website")).body)["hosts"] == ["site"]


def test_host_names():
    websites = ("*.example.com", "*.sites.example.com", "www.example.com")
    assert website_bucket("a.b.sites.example.com:443", websites) == "a.b"
    assert website_bucket("www.example.com.", websites) == "www.example.com"
    assert website_bucket("example.com", websites) is None
    assert website_bucket("notexample.com", websites) is None
    assert website_hosts("blog", websites) == ["blog.example.com", "blog.sites.example.com"]


INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
ALL = "<RedirectAllRequestsTo><HostName>example.com</HostName><Protocol>https</Protocol></RedirectAllRequestsTo>"


def rule(redirect, condition="", count=1):
    return INDEX + xml.group(
        "RoutingRules", xml.group("RoutingRule", condition, xml.group("Redirect", redirect)) * count
    )


def parsed(inner):
    return SETTING.parse(xml.parse(xml.document("WebsiteConfiguration", [inner]), "WebsiteConfiguration"))


@pytest.mark.parametrize(
    "inner",
    [
        ALL,
        INDEX + "<ErrorDocument><Key>e/&lt;.html</Key></ErrorDocument>",
        rule("<HostName>a</HostName><ReplaceKeyPrefixWith></ReplaceKeyPrefixWith>"),
        rule(
            "<ReplaceKeyWith>b</ReplaceKeyWith><HttpRedirectCode>302</HttpRedirectCode>",
            "<Condition><KeyPrefixEquals></KeyPrefixEquals>"
            "<HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>",
        ),
    ],
)
def test_a_configuration_is_returned_as_it_was_given(inner):
    assert SETTING.write(parsed(inner)) == xml.document("WebsiteConfiguration", [inner])


@pytest.mark.parametrize(
    ("inner", "code"),
    [
        ("", "InvalidArgument"),
        (INDEX + ALL, "InvalidArgument"),
        (INDEX + INDEX, "MalformedXML"),
        (INDEX.replace("index.html", "a/index.html"), "InvalidArgument"),
        (INDEX.replace("index.html", ""), "InvalidArgument"),
        (INDEX + "<ErrorDocument><Key></Key></ErrorDocument>", "InvalidArgument"),
        (ALL.replace("https", "ftp"), "InvalidRequest"),
        (ALL.replace("example.com", "a&#13;b"), "InvalidArgument"),
        (rule(""), "InvalidRequest"),
        (rule("<HttpRedirectCode>300</HttpRedirectCode>"), "InvalidRequest"),
        (rule("<ReplaceKeyWith>a</ReplaceKeyWith><ReplaceKeyPrefixWith>b</ReplaceKeyPrefixWith>"), "InvalidRequest"),
        (rule("<HostName>a</HostName>", count=51), "InvalidRequest"),
    ],
    ids=range(12),
)
def test_an_invalid_configuration_gets_the_error_of_s3(inner, code):
    with pytest.raises(Refused) as raised:
        parsed(inner)
    assert raised.value.code == code
