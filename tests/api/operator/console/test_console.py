"""The console's gate: the permissions of the key, protection against other sites, and no active content on its
origin."""

import re
from urllib.parse import urljoin, urlsplit

import pytest

from api.operator.console.traffic import response_time_quantile
from cluster.config import S3Config
from tests.api.operator.console.signed_in import Browser, signed_in
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster

PAGE = b"<script>alert(1)</script>"


async def test_browsers_are_led_to_the_console_and_get_its_files() -> None:
    async with running_cluster() as cluster:
        browser = Browser(cluster)
        for path in ("/", "/console"):
            answer = await browser.visit("GET", path)
            assert (answer.status, answer.headers["location"]) == (302, "/console/")
        page = await browser.visit("GET", "/console/")
        assert page.body.startswith(b"<!doctype html>")
        assert page.headers["content-type"] == "text/html; charset=utf-8"
        etag = {"if-none-match": page.headers["etag"]}
        assert (await browser.visit("GET", "/console/", **etag)).status == 304
        for path in ("/console/../api/app.py", "/console/console.py", "/consolex", "/console//etc/passwd"):
            refused(await browser.visit("GET", path), 404, "NoSuchPath")
        refused(await browser.visit("POST", "/console/", b"x"), 405, "MethodNotAllowed")


async def test_the_console_works_below_the_configured_path_and_at_its_own_port() -> None:
    async with running_cluster(chunkds=0, s3=S3Config(console_url="https://example.com/minio/ui")) as cluster:
        proxied, direct, below = Browser(cluster, "example.com"), Browser(cluster), "/minio/ui/console/"
        assert (await proxied.visit("GET", "/login")).headers["location"] == below
        assert (await direct.visit("GET", "/browser/a/b")).headers["location"] == "../../console/#/buckets/a"
        assert f"Path={below};" in (await proxied.sign_in()).headers["set-cookie"]
        key = {"access_key": ACCESS, "secret_key": SECRET}
        for path in (below, "/console/"):
            answer = await direct.call("POST", "/session", key, x_console=path, origin="https://example.com")
            assert {f"Path={path}", "Secure"} <= {*answer.headers["set-cookie"].split("; ")}
        answer = await proxied.call("POST", "/session", key, x_console="/other/console/", origin="https://example.com")
        assert answer.json["message"].endswith("MINIO_BROWSER_REDIRECT_URL to https://example.com/other/")
        assert "set-cookie" not in answer.headers


async def test_a_session_is_offered_the_pages_that_it_may_use() -> None:
    async with running_cluster(chunkds=0) as cluster:
        own = allow("ListBucket", "default", StringLike={"s3:prefix": "own/*"})
        key, browser = await user(cluster, "ann", own, allow("GetBucketCORS", "default")), Browser(cluster)
        await browser.sign_in(key.access, key.secret)
        for prefix, pages in (("", ["settings"]), ("own/", ["search", "changes", "settings"])):
            assert (await browser.call("GET", f"/offers?bucket=default&prefix={prefix}")).json["pages"] == pages


async def test_requests_from_pages_of_other_sites_are_refused() -> None:
    async with signed_in() as (_, browser):
        cookie = {"cookie": browser.cookie}
        for method in ("GET", "DELETE", "PUT", "POST", "OPTIONS"):
            refused(await browser.visit(method, "/console/api/rest/buckets/default", **cookie), 403, "AccessDenied")
        for site in ("cross-site", "same-site", "none"):  # another port of this host is the same site
            refused(await browser.call("GET", "/session", sec_fetch_site=site), 403, "AccessDenied")
        assert (await browser.call("GET", "/session", sec_fetch_site="same-origin")).status == 200


async def test_a_session_may_do_what_its_key_may() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        root, ann = Browser(cluster), Browser(cluster)
        await root.sign_in()
        await ann.sign_in("ANNKEY", ANN_SECRET)
        assert (await ann.call("PUT", "/rest/buckets/anns")).status == 201
        assert [each["name"] for each in (await ann.call("GET", "/rest/buckets")).json["buckets"]] == ["anns"]
        refused(await ann.call("GET", "/rest/buckets/default/objects"), 403, "AccessDenied")
        refused(await ann.call("PUT", "/s3/default?cors", {"CORSRule": []}), 403, "AccessDenied")
        for path in ("/operator/status", "/operator/users", "/operator/traffic", "/operator/events"):
            refused(await ann.call("GET", path), 403, "AccessDenied")
            assert (await root.call("GET", path)).status == 200
        policies = {"Action": "ListPolicies", "Scope": "Local"}
        assert (await root.call("POST", "/iam", policies)).json["Policies"] == ""
        refused(await ann.call("POST", "/iam", {"Action": "GetUser", "UserName": "bob"}), 404, "NoSuchEntity")
        forged = {"authorization": "Bearer ANNKEY:wrong"}
        assert (await root.call("GET", "/operator/status", **forged)).status == 200  # only the session counts


async def test_content_is_reached_by_links_to_the_object_port_alone() -> None:
    async with signed_in(s3=S3Config(domains=())) as (cluster, browser):
        key = "a/../b%20c?.html"
        path = "/rest/buckets/default/objects/a/../b%2520c%3F.html"
        assert (await browser.call("PUT", path, PAGE, content_type="text/html")).status == 201
        for method, target in (("GET", path), ("GET", f"{path}?version=null"), ("GET", "/rest/objects/x")):
            refused(await browser.call(method, target), 400, "InvalidArgument")
        for target in (path.replace("/rest", "/s3"), "/s3/default/x?versionId=1", "/s3/default?list-type=2"):
            refused(await browser.call("GET", target), 404, "NoSuchPath")
        assert (await browser.call("GET", f"{path}?metadata")).json["size"] == len(PAGE)

        wanted = {"bucket": "default", "key": key, "save_as": "ü.html", "content_type": "text/plain; charset=utf-8"}
        url = urlsplit((await browser.call("POST", "/links", wanted)).json["url"])
        assert (url.scheme, url.netloc) == ("http", "console.example:9000")
        host = {"host": url.netloc}
        answer = await cluster.call("GET", f"{url.path}?{url.query}", headers=host, key=None)
        assert (answer.status, answer.body) == (200, PAGE)
        assert answer.headers["content-type"] == "text/plain; charset=utf-8"
        assert answer.headers["content-disposition"] == "attachment; filename*=UTF-8''%C3%BC.html"
        changed = url.query.replace("plain", "html")
        assert (await cluster.call("GET", f"{url.path}?{changed}", headers=host, key=None)).status == 403
        for wrong in ({"expires_s": 604801}, {"content_type": "text/html\r\nx: y"}, {"key": ""}):
            assert (await browser.call("POST", "/links", wanted | wrong)).status == 400


async def test_links_and_previews_use_the_configured_address() -> None:
    async with running_cluster(s3=S3Config(public_url="https://s3.example.com")) as cluster:
        browser = Browser(cluster, "x; script-src *")
        page = await browser.visit("GET", "/console/")
        assert "frame-src 'self' https://s3.example.com;" in page.headers["content-security-policy"]
        await browser.sign_in()
        url = (await browser.call("POST", "/links", {"bucket": "default", "key": "a"})).json["url"]
        assert url.startswith("https://s3.example.com/default/a?X-Amz-Algorithm=")
        expected = {"url": "https://s3.example.com", "region": "us-east-1", "origins": ["https://s3.example.com"]}
        assert (await browser.call("GET", "/endpoint")).json.items() >= (expected | {"is_public": True}).items()


async def test_a_browser_at_the_operator_port_may_fetch_objects_from_the_same_host() -> None:
    async with running_cluster(chunkds=1, s3=S3Config(public_url="https://s3.example.com")) as cluster:
        browser, link = Browser(cluster, "127.0.0.1:9001"), {"bucket": "default", "key": "a"}
        await browser.sign_in()
        near, public = (await browser.call("GET", "/endpoint")).json["origins"]
        assert (near, public) == ("http://127.0.0.1:9000", "https://s3.example.com")
        assert (await browser.call("POST", "/links", link | {"origin": near})).json["url"].startswith(near)
        assert (await browser.call("POST", "/links", link)).json["url"].startswith(public)
        assert (await browser.call("POST", "/links", link | {"origin": "http://other.example"})).status == 400


async def test_behind_a_proxy_the_console_relays_objects_in_a_sandbox() -> None:
    async with running_cluster() as cluster:
        browser, text, unknown = (
            Browser(cluster, "console.example"),
            "text/plain; charset=utf-8",
            "application/octet-stream",
        )
        await browser.sign_in()

        async def get(url: str, **headers: str):
            return await cluster.call("GET", url, None, headers, key=None, app=cluster.apps.operator)

        url = (await browser.call("POST", "/links", {"bucket": "default", "key": "a/../ü"})).json["url"]
        active = ("text/html", "text/javascript", "text/css", "image/png,text/javascript")
        for stored, served in (dict.fromkeys(active, unknown) | {"image/svg+xml": "image/svg+xml", text: text}).items():
            path = "/rest/buckets/default/objects/a/../%C3%BC"
            await browser.call("PUT", path, PAGE, content_type=stored, content_disposition="inline")
            answer = await get(url)
            assert (answer.body, answer.headers["content-type"]) == (PAGE, served)
            assert answer.headers.get("content-disposition") == (None if stored == text else "attachment")
            assert answer.headers["content-security-policy"].startswith("sandbox; default-src 'none';")
            assert answer.headers["x-content-type-options"] == "nosniff"
        assert (await get(url, range="bytes=1-6")).body == b"script"
        for changed in (url.partition("?")[0], url.replace("%BC", "%B6")):
            assert (await get(changed, cookie=browser.cookie)).status == 403


async def test_a_wrong_host_does_not_change_the_content_security_policy() -> None:
    async with running_cluster() as cluster:
        page = await Browser(cluster, "x; script-src *").visit("GET", "/console/")
        assert "frame-src 'self';" in page.headers["content-security-policy"]
        assert "*" not in page.headers["content-security-policy"]


async def test_tags_cors_rules_and_deletions_are_json() -> None:
    async with signed_in() as (_, browser):
        keys = ["a b", "<&>", "é"]
        for path in ("a%20b", "%3C&%3E", "%C3%A9"):
            assert (await browser.call("PUT", f"/rest/buckets/default/objects/{path}", b"x")).status == 201
        tags = {"TagSet": {"Tag": [{"Key": "colour", "Value": "blue"}]}}
        assert (await browser.call("PUT", "/s3/default/a%20b?tagging", tags)).status == 200
        assert (await browser.call("GET", "/s3/default/a%20b?tagging")).json == tags
        many = {"TagSet": {"Tag": [{"Key": str(number), "Value": ""} for number in range(11)]}}
        refused(await browser.call("PUT", "/s3/default/a%20b?tagging", many), 400, "InvalidTag")

        refused(await browser.call("GET", "/s3/default?cors"), 404, "NoSuchCORSConfiguration")
        rules = {"CORSRule": [{"AllowedOrigin": ["https://a.example"], "AllowedMethod": ["GET", "PUT"]}]}
        assert (await browser.call("PUT", "/s3/default?cors", rules)).status == 200
        assert (await browser.call("GET", "/s3/default?cors")).json == rules
        refused(await browser.call("PUT", "/s3/default?cors", {"a b": 1}), 400, "MalformedJSON")

        gone = {"Object": [{"Key": key} for key in keys], "Quiet": False}
        deleted = (await browser.call("POST", "/s3/default?delete", gone)).json["Deleted"]
        assert sorted(each["Key"] for each in deleted) == sorted(keys)
        assert (await browser.call("GET", "/rest/buckets/default/objects")).json["objects"] == []


async def test_an_upload_stores_no_header_that_the_browser_adds() -> None:
    async with running_cluster() as cluster:
        browser, path = Browser(cluster), "/rest/buckets/default/objects/a"
        await browser.sign_in()
        await browser.call("PUT", path, b"x", if_none_match="*", cache_control="no-cache", pragma="no-cache")
        assert (await browser.call("GET", f"{path}?metadata")).json["headers"] == {}


async def test_requests_become_samples() -> None:
    async with signed_in() as (cluster, browser):
        traffic = cluster.apps.traffic
        traffic.record_sample(1.0)
        await cluster.put("/objects/a", b"x" * 1000)
        await cluster.get("/objects/a")
        await cluster.get("/objects/a")
        await browser.call("GET", "/operator/status")  # is not one of them
        traffic.record_sample(2.0)
        found = (await browser.call("GET", "/operator/traffic?since=0")).json
        first, sample = found["samples"]
        assert (sample["requests"], sample["errors"]) == (1.5, 0.0)
        assert sample["received_bytes"] == 500
        assert sample["sent_bytes"] > 1000
        assert 0 < sample["median_ms"] <= sample["p99_ms"]
        assert 0 < sample["used_bytes"] < sample["total_bytes"]
        refused(await browser.call("GET", "/operator/traffic?since=x"), 400, "InvalidArgument")
        refused(await browser.call("POST", "/operator/traffic"), 405, "MethodNotAllowed")
        assert (await browser.call("GET", f"/operator/traffic?since={sample['at_s']}")).json["samples"] == []
        assert first["median_ms"] == 0


def test_response_times_are_interpolated_within_their_bucket() -> None:
    counts = [0] * 17
    assert response_time_quantile(counts, 0.5) == 0
    counts[1] = 4  # 1 to 2.5 ms
    assert response_time_quantile(counts, 0.5) == pytest.approx(0.00175)
    counts[16] = 4  # over 5 minutes
    assert response_time_quantile(counts, 0.99) == 300


async def test_the_console_relays_a_share_link_until_it_is_revoked() -> None:
    async with signed_in() as (cluster, browser):

        async def get(url: str):
            return await cluster.call("GET", url, key=None, app=cluster.apps.operator)

        await browser.call("PUT", "/rest/buckets/default/objects/in/page.html", PAGE, content_type="text/html")
        link = (await browser.call("POST", "/rest/buckets/default/links", {"key": "in/", "expires_s": 0})).json
        folder = f"/console/objects{link['path']}"
        [href] = re.findall('href="(.*?)"', (await get(folder)).body.decode())
        answer = await get(url := urljoin(folder, href))
        assert (answer.body, answer.headers["content-type"]) == (PAGE, "application/octet-stream")
        assert answer.headers["content-security-policy"].startswith("sandbox; default-src 'none';")
        assert (await get(url.replace("/in/", "/out/"))).status == 403
        await browser.call("DELETE", f"/rest/buckets/default/links/{link['id']}")
        assert [(await get(one)).status for one in (folder, url)] == [403, 403]
