"""The source of an import is reached through the proxy that the usual variables name."""

import os

import pytest

from api.migration.importing.source import SourceClient
from cluster.errors import Refused
from cluster.outside_proxy import environment_proxy_for_url
from tests.api.client.certificates import plain_certificates
from tests.api.client.http_script import answering, scripted
from trilith._client.settings import ConnectionSettings


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch):
    for name in os.environ:
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("no_proxy", "endpoint", "is_direct"),
    [
        ("", "http://s3.a.test", False),
        ("*", "http://s3.a.test", True),
        ("b.test, .A.test", "http://s3.a.test", True),
        ("a.test", "http://s3.aa.test", False),
        ("a.test:9000", "http://a.test:9000", True),
        ("a.test:9000", "http://a.test:9001", False),
        ("10.0.0.0/8", "http://10.1.2.3:9000", True),
        ("10.0.0.0/8", "http://11.1.2.3:9000", False),
        ("::1", "http://[::1]:9000", True),
        ("", "https://s3.a.test", True),
    ],
)
def test_no_proxy_exempts_hosts_domains_and_networks(monkeypatch, no_proxy, endpoint, is_direct):
    monkeypatch.setenv("HTTP_PROXY", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert environment_proxy_for_url(endpoint) == (None if is_direct else ("proxy.test", 3128, {}))


@pytest.mark.parametrize("address", ["socks5://u:hidden@proxy.test", "http://u:hidden@proxy.test:x"])
def test_another_kind_of_proxy_is_refused_without_its_password(monkeypatch, address):
    monkeypatch.setenv("all_proxy", address)
    with pytest.raises(Refused) as refused:
        environment_proxy_for_url("https://a.test")
    assert (refused.value.code, "hidden" in refused.value.message) == ("BadProxy", False)


def test_a_plain_request_names_the_source_to_the_proxy(monkeypatch):
    with scripted(answering(200, b"1")) as proxy:
        monkeypatch.setenv("http_proxy", f"http://a%40b:c@127.0.0.1:{proxy.port}")
        with SourceClient(ConnectionSettings(f"http://localhost:{proxy.port}", "AK", "SK")) as client:
            assert client.call("GET", "/box/a").body() == b"1"
    (seen,) = proxy.seen
    assert (seen.target, seen.header("Host")) == (f"http://localhost:{proxy.port}/box/a", f"localhost:{proxy.port}")
    assert seen.header("Proxy-Authorization") == "Basic YUBiOmM="


def test_https_goes_through_a_tunnel_and_verifies_the_source(monkeypatch, tmp_path):
    context, ca_cert = plain_certificates(tmp_path)
    inside = []

    def tunnel(sock, seen):
        sock.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        with context.wrap_socket(sock, server_side=True) as secure:
            inside.append(secure.recv(65536))
            answering(200, b"1", read=False)(secure, seen)

    with scripted(tunnel) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", f"http://a:b@127.0.0.1:{proxy.port}")
        with SourceClient(ConnectionSettings(f"https://localhost:{proxy.port}", "AK", "SK", str(ca_cert))) as client:
            assert client.call("GET", "/box/a").body() == b"1"
    assert proxy.seen[0].head.startswith(b"CONNECT localhost:%d " % proxy.port)
    assert proxy.seen[0].header("Proxy-Authorization") == "Basic YTpi"
    assert inside[0].startswith(b"GET /box/a ")
    assert b"Proxy" not in inside[0]
