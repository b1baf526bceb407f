"""The examples of docs/access/sharing.md: nginx as a shared cache, and the webhook that purges a CDN."""

import json
import subprocess
import sys
from functools import partial

import pytest
import trio

from cluster.ports import free_loopback_ports
from tests.api.core.events.notifications.site import running_site
from tests.clients.proxies import REPOSITORY, bucket, is_listening, proxied, running_proxy  # noqa: F401
from tests.driver import Http
from tests.polling import block_until, until
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

CORS = b"<CORSConfiguration><CORSRule><AllowedOrigin>https://a.test</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"


@pytest.fixture(scope="module")
def proxy(proxied):  # noqa: F811
    with running_proxy("nginx-cache.conf", proxied) as running:
        yield running


def test_nginx_shares_public_responses_and_no_others(proxy, bucket):  # noqa: F811
    name, origin = bucket.rpartition("/")[2], Http(proxy.store.roles.access())
    read = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    office = {"Resource": f"arn:aws:s3:::{name}/office", "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.9"}}}
    policy = {"Statement": [read | {"Resource": f"arn:aws:s3:::{name}/open/*"}, read | office]}
    content = random_bytes(300_000)

    def get(key, method="GET", **headers):
        named = {header.replace("_", "-"): value for header, value in headers.items()}
        status, found, body = proxy.send(method, f"{bucket}/{key}", headers=named)
        return status, found["x-cache"], found["access-control-allow-origin"], body

    assert origin("PUT", f"/buckets/{name}/policy", json.dumps(policy).encode()).status == 204
    assert origin("PUT", f"/buckets/{name}/caching", b'{"cache_control": "public, max-age=3600"}').status == 200
    assert proxy.signed("PUT", f"{bucket}?cors", CORS + b"</CORSRule></CORSConfiguration>")[0] == 200
    for key, lifetime in (("open/a", None), ("open/brief", 1), ("office", 3600), ("secret", 3600)):
        headers = {"Cache-Control": f"public, max-age={lifetime}"} if lifetime else {}
        assert proxy.signed("PUT", f"{bucket}/{key}", content, headers)[0] == 200

    assert [get("open/a") for _ in "12"] == [(200, "MISS", None, content), (200, "HIT", None, content)]
    assert get("open/a", range="bytes=5-9") == (206, "HIT", None, content[5:10])
    assert get("open/a", range="bytes=5-9", if_range='"old"') == (200, "HIT", None, content)
    for _ in "12":
        assert get("open/a", origin="https://a.test")[2] == "https://a.test"
        assert get("open/a", origin="https://b.test")[2] is get("open/a")[2] is None

    assert block_until(lambda: get("open/brief"), lambda got: got[1] == "REVALIDATED")[3] == content
    assert proxy.signed("PUT", f"{bucket}/open/brief", b"new")[0] == 200
    block_until(lambda: get("open/brief")[3] == b"new")

    assert [get("office")[:2] for _ in "12"] == [(200, "MISS")] * 2
    link = proxy.presign("GET", f"{bucket}/secret")
    assert proxy.signed("GET", f"{bucket}/secret", headers={"Range": "bytes=0-1"})[2] == content[:2]
    assert (proxy.signed("HEAD", f"{bucket}/secret")[0], proxy.send("GET", link)[2]) == (200, content)
    assert get("secret")[0] == 403
    assert proxy.signed("DELETE", f"{bucket}/secret")[0] == 204
    assert proxy.send("GET", link)[0] == 404


async def test_the_webhook_purges_each_changed_object_even_if_the_cdn_fails_at_first():
    (port,) = free_loopback_ports(1)
    async with running_site() as site:
        cdn, added = site.inbox, await site.json("target", "add", "cdn", f"http://127.0.0.1:{port}/")
        settings = {"SITE_URL": "https://cdn.test/", "PURGE_URL": cdn.url, "PURGE_TOKEN": "t0"}
        line = [sys.executable, REPOSITORY / "docs/examples/purge_cdn.py", "127.0.0.1", str(port)]
        environment = settings | {"SIGNING_SECRET": added["signing_secret"]}
        run = partial(trio.run_process, line, env=environment, check=False, stderr=subprocess.DEVNULL)
        await site.nursery.start(run)
        await until(lambda: is_listening(port))
        await site.trilith("notification", "add", "default", "cdn")

        cdn.is_down = True
        await site.cluster.put("/objects/a%20b%2B/index.html")
        await until(lambda: site.json("target", "ls"), lambda found: found["targets"][0]["buckets"][0]["failing"])
        cdn.is_down = False
        await until(lambda: cdn.taken)
        (purge,) = cdn.taken
        assert purge.headers["authorization"] == "Bearer t0"
        assert json.loads(purge.body) == {
            "files": ["https://cdn.test/a%20b%2B/index.html", "https://cdn.test/a%20b%2B/"]
        }

        await site.trilith("target", "set", "cdn", "--signing-secret-file", "")
        assert "401" in (await site.trilith("target", "test", "cdn", code=5)).stderr
