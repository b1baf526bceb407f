"""The links of edges and standbys are encrypted without a certificate, and only an old token continues in plain."""

import json
import ssl
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio
from msgspec.structs import replace

from api.edge.upstream import hosts
from api.operator.standby import link
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import TOKEN_PREFIX, Hello, PrimaryIdentity, parse_standby_token
from api.protocols.origin import link_tls, registry
from api.protocols.origin.token import parse_token
from api.runtime.server.connection_limits import tls_context
from cluster.errors import Refused, Unavailable
from cluster.limits import KIB
from tests.api.edge.running_edge import OriginHost, allow_everybody, running_edge
from tests.api.whole_cluster import running_cluster
from tests.clients.brokers.servers import certificate
from tests.polling import TIMEOUT_S, until
from tests.relay import Relay

pytestmark = pytest.mark.slow

DATA = Random(1).randbytes(300 * KIB)
SAMPLE = DATA[1000:1032]


@pytest.fixture(autouse=True)
def loopback_is_a_network(monkeypatch):
    monkeypatch.setattr(link_tls, "is_loopback", lambda _host: False)


@asynccontextmanager
async def relayed_cluster(origin_tls=None, **options):
    async with running_cluster() as cluster, trio.open_nursery() as nursery:
        host = await OriginHost(cluster, nursery, origin_tls).start()
        yield cluster, await Relay(int(host.address.rpartition(":")[2]), **options).start(nursery)
        nursery.cancel_scope.cancel()


async def operator(cluster, method, path, body=None):
    encoded, headers = body and json.dumps(body).encode(), {"content-type": "application/json"}
    response = await cluster.call(method, path, encoded, headers, app=cluster.apps.operator)
    assert response.status < 300, response.body
    return response.json if response.body else None


async def edge_token(cluster, url, **changes):
    added = await operator(cluster, "POST", "/edges", {"name": "near", "origins": [url]})
    return replace(parse_token(added["token"]), **changes)


async def standby_token(cluster, url, **changes):
    added = await operator(cluster, "POST", "/standbys", {"name": "far", "urls": [url]})
    return replace(parse_standby_token(added["token"]), **changes)


async def say_hello(token, own_cluster_id=""):
    async with PrimaryLink(token.to_text(TOKEN_PREFIX), own_cluster_id=own_cluster_id) as primary:
        await primary.call(Hello(), PrimaryIdentity, with_token=True)
        return primary


async def write_and_read(edge):
    assert (await edge.call("PUT", "/objects/a", DATA)).status < 300
    assert (await edge.get("/objects/a")).body == DATA


async def wait_for_edge_report(cluster, *, is_plain):
    with trio.fail_after(TIMEOUT_S):
        while True:
            [edge] = (await operator(cluster, "GET", "/edges"))["edges"]
            if (edge["state"], edge["address"], edge["is_plain"]) == ("up", "127.0.0.1", is_plain):
                return (await operator(cluster, "GET", "/status"))["reasons"]
            await trio.sleep(0.05)


async def test_a_capture_has_no_object_and_no_secret_although_the_cluster_has_no_certificate(tmp_path):
    async with relayed_cluster() as (cluster, relay):
        tokens = await edge_token(cluster, relay.url), await standby_token(cluster, relay.url)
        assert not (await say_hello(tokens[1])).is_plain
        async with running_edge(cluster, tmp_path, hosts=0, token=tokens[0]) as edge:
            await write_and_read(edge)
            await wait_for_edge_report(cluster, is_plain=False)
    assert len(relay.captured) > 2 * len(DATA)
    assert not [one for one in (SAMPLE, b"HTTP/1.1", *(one.secret.encode() for one in tokens)) if one in relay.captured]


async def test_loopback_stays_plain_and_is_no_problem(tmp_path, monkeypatch):
    monkeypatch.undo()
    async with relayed_cluster() as (cluster, relay):
        token = await edge_token(cluster, relay.url)
        async with running_edge(cluster, tmp_path, hosts=0, token=token) as edge:
            await write_and_read(edge)
            await wait_for_edge_report(cluster, is_plain=False)
    assert SAMPLE in relay.captured


async def test_a_new_token_sends_nothing_to_a_peer_without_tls(tmp_path):
    async with relayed_cluster(refuses_tls=True) as (cluster, relay):
        with pytest.raises(Unavailable, match="use its https URL"):
            await say_hello(await standby_token(cluster, relay.url))
        async with running_edge(cluster, tmp_path, hosts=0, token=await edge_token(cluster, relay.url)) as edge:
            assert (await edge.call("PUT", "/objects/a", b"a")).json["code"] == "OriginUnreachable"
            assert "use its https URL" in edge.upstream.hosts[0].failure
    assert not relay.captured


async def test_an_old_edge_token_works_in_plain_as_a_problem_until_the_peer_has_tls(tmp_path, monkeypatch):
    monkeypatch.setattr(hosts, "PLAIN_S", 0)
    monkeypatch.setattr(registry, "REPORT_S", 0)
    async with relayed_cluster(refuses_tls=True) as (cluster, relay):
        token = await edge_token(cluster, relay.url, requires_tls=False)
        async with running_edge(cluster, tmp_path, hosts=0, token=token) as edge:
            await write_and_read(edge)
            assert "the link of the edge near is not encrypted" in str(
                await wait_for_edge_report(cluster, is_plain=True)
            )
            assert SAMPLE in relay.captured
            relay.refuses_tls = False
            await write_and_read(edge)
            assert "not encrypted" not in str(await wait_for_edge_report(cluster, is_plain=False))
            relay.captured.clear()
            await write_and_read(edge)
    assert SAMPLE not in relay.captured


async def test_an_old_standby_token_works_in_plain_until_the_peer_has_tls(monkeypatch):
    monkeypatch.setattr(link, "PLAIN_S", 0)
    async with relayed_cluster(refuses_tls=True) as (cluster, relay):
        token = await standby_token(cluster, relay.url, requires_tls=False)
        async with PrimaryLink(token.to_text(TOKEN_PREFIX)) as primary:
            for relay.refuses_tls in (True, False):
                relay.captured.clear()
                await primary.call(Hello(), PrimaryIdentity, with_token=True)
                assert primary.is_plain == (token.secret.encode() in relay.captured) == relay.refuses_tls


@pytest.mark.parametrize("requires_tls", [True, False])
async def test_a_refused_key_is_explained_and_never_leads_to_plain_http(tmp_path, requires_tls):
    async with relayed_cluster() as (cluster, relay):
        standby = await standby_token(cluster, relay.url, requires_tls=requires_tls)
        with pytest.raises(Unavailable, match="leads to the standby itself"):
            await say_hello(standby, (await operator(cluster, "GET", "/status"))["cluster_id"])
        await say_hello(standby)
        await operator(cluster, "DELETE", "/standbys/far")
        for token in (standby, replace(standby, secret="other"), standby):  # the first key is still remembered
            with pytest.raises(Refused, match="was removed"):
                await say_hello(token)
        wrong = await edge_token(cluster, relay.url, secret="other", requires_tls=requires_tls)
        async with running_edge(cluster, tmp_path, hosts=0, token=wrong) as edge:
            assert (await edge.get("/objects/a")).json["code"] == "EdgeRefused"
            await until(lambda: "trilith edge add" in edge.upstream.hosts[0].failure)
    assert b"HTTP/1.1" not in relay.captured


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_link_does_not_depend_on_the_certificate_of_the_port(tmp_path, scheme):
    certificate(tmp_path, "renewed")
    async with relayed_cluster(tls_context(str(tmp_path / "renewed.pem"), "")) as (cluster, relay):
        url = relay.url.replace("http", scheme)
        await say_hello(await standby_token(cluster, url))
        async with running_edge(cluster, tmp_path, hosts=0, token=await edge_token(cluster, url)) as edge:
            await write_and_read(edge)


async def test_a_proxy_that_terminates_tls_needs_a_trusted_certificate_and_is_no_problem(tmp_path):
    pem = certificate(tmp_path, "proxy")
    async with relayed_cluster(tls=tls_context(str(tmp_path / "proxy.pem"), "")) as (cluster, relay):
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            await say_hello(standby := await standby_token(cluster, relay.url))
        assert not (await say_hello(replace(standby, certificates=pem))).is_plain
        token = await edge_token(cluster, relay.url, certificates=pem)
        async with running_edge(cluster, tmp_path, hosts=0, token=token) as edge:
            await write_and_read(edge)
            await wait_for_edge_report(cluster, is_plain=False)


@pytest.mark.parametrize("has_tls", [False, True])
async def test_secure_transport_is_that_of_the_client_and_not_of_the_link(tmp_path, has_tls):
    trust = ssl.create_default_context(cadata=certificate(tmp_path, "edge"))
    trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
    options = {"tls": tls_context(str(tmp_path / "edge.pem"), ""), "trust": trust} if has_tls else {}
    async with running_cluster() as cluster, running_edge(cluster, tmp_path, **options) as edge:
        await cluster.put("/objects/a", b"a")
        for condition, is_allowed in (
            ({"Bool": {"aws:SecureTransport": "true"}}, has_tls),
            ({"Bool": {"aws:SecureTransport": "false"}}, not has_tls),
            ({"NumericGreaterThan": {"s3:TlsVersion": "1.1"}}, has_tls),
        ):
            await allow_everybody(cluster, condition)
            assert (await edge.call("GET", "/default/a", key=None)).status == (200 if is_allowed else 403)
