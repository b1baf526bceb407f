"""How an edge chooses and uses the hosts of its origin."""

import pytest
import trio

from api.edge.server import metrics
from api.edge.upstream.hosts import Upstream
from api.protocols.origin import calls
from api.protocols.origin.link_tls import LinkTls
from api.protocols.origin.token import EdgeToken
from cluster.local.public import CA_URL_PATH
from tests.api.edge.running_edge import OriginHost, running_edge
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.polling import until


async def test_an_edge_follows_the_hosts_of_its_cluster(tmp_path, monkeypatch):
    names = ["127.0.0.1", "127.0.0.2"]
    monkeypatch.setattr(calls, "disks_in_use", lambda _space: names)
    monkeypatch.setattr(calls, "host_of_disk", str)
    monkeypatch.setattr(metrics, "IDLE_REPORT_S", 0)
    async with running_cluster() as cluster, trio.open_nursery() as nursery:
        listening, learn, added = trio.Event(), Upstream.update_hosts, OriginHost(cluster, nursery)
        monkeypatch.setattr(Upstream, "update_hosts", lambda *given: listening.is_set() and learn(*given))
        monkeypatch.setattr(metrics, "REPORT_S", 1)
        async with running_edge(cluster, tmp_path) as edge:
            added.address = f"127.0.0.2:{edge.hosts[0].address.rpartition(':')[2]}"
            await added.start()
            listening.set()
            await until(lambda: [host.failure for host in edge.upstream.hosts] == ["", ""])
            await edge.hosts[0].kill()
            assert (await edge.call("PUT", "/objects/a", b"a")).status == 201
            await edge.hosts[0].start()
            names.pop()
            await until(lambda: [host.url for host in edge.upstream.hosts] == [edge.hosts[0].url])
        await added.kill()


@pytest.mark.parametrize(("name", "is_fixed"), [("127.0.0.1", True), ("127.0.0.3", False)])
async def test_chosen_addresses_and_a_load_balancer_are_kept(name, is_fixed):
    token = EdgeToken("near", "", (f"http://{name}:1",))
    upstream = Upstream(token.origins, "", LinkTls(token, "edge", b""), is_fixed=is_fixed)
    async with trio.open_nursery() as upstream._nursery:
        upstream.update_hosts(["127.0.0.1", "127.0.0.2"])
        upstream._nursery.cancel_scope.cancel()
    assert [host.name for host in upstream.hosts] == [name]


async def test_a_client_neither_closes_the_connections_to_the_origin_nor_makes_the_edge_unhealthy(tmp_path):
    seen = []

    async def origin(scope, receive, send):
        if scope["raw_path"].endswith(b"/a"):
            seen.append(dict(scope["headers"]).get(b"connection"))
        await cluster.apps.object(scope, receive, send)

    async with running_cluster() as cluster, running_edge(cluster, tmp_path, origin_app=origin) as edge:
        assert (await edge.get("/objects/a", connection="close, x-trilith-edge")).status == 404
        signed = await Client(edge, ACCESS, SECRET)("GET", "/default/a", headers={"connection": "close"})
        assert (signed.code, seen[0]) == ("NoSuchKey", None)
        for method, path in (
            ("GET", "/minio/health/live?probe"),
            ("OPTIONS", "/minio/health/live"),
            ("GET", CA_URL_PATH),
        ):
            got, direct = await edge.call(method, path, key=None), await cluster.call(method, path, key=None)
            assert (got.status, edge.upstream.refusal) == (direct.status, ""), path


async def test_a_write_that_needs_no_body_is_not_repeated_on_another_host(tmp_path):
    writes = []

    async def origin(scope, receive, send):
        if scope["raw_path"] == b"/objects/a":
            writes.append(scope["method"])  # and the connection closes without a response
        else:
            await cluster.apps.object(scope, receive, send)

    async with running_cluster() as cluster, running_edge(cluster, tmp_path, hosts=2, origin_app=origin) as edge:
        for method, headers in (("DELETE", {}), ("PUT", {"x-copy-source": "/objects/b"})):
            got = await edge.call(method, "/objects/a", b"unread", {"expect": "100-continue", **headers})
            assert got.json["code"] == "OutcomeUnknown"
        assert writes == ["DELETE", "PUT"]
