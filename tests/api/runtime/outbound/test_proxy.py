"""The section `[outbound]` leads each kind of outside service through one proxy."""

import pytest
import trio

from api.core.events.senders import Destination, Message, webhook
from api.runtime.outbound.http import ExternalHttpClient
from api.runtime.outbound.tunnel import HEAD_BYTES_MAX, open_stream
from api.runtime.server.audit_log import _post_to_webhook
from cluster import outside_proxy
from cluster.outside_proxy import OutboundConfig
from cluster.tracing.exporter import _make_session
from tests.api.client.http_script import answering, scripted
from tests.polling import TIMEOUT_S


@pytest.fixture
def use(monkeypatch):
    def use(server, *no_proxy):
        settings = OutboundConfig(proxy=f"http://a%40b:c@127.0.0.1:{server.port}", no_proxy=no_proxy)
        monkeypatch.setattr(outside_proxy, "_settings", settings)

    return use


async def vault_or_issuer(url):
    async with ExternalHttpClient(TIMEOUT_S) as service:
        await service.call(url, {})


async def audit(url):
    await _post_to_webhook(url, b"{}\n")


async def event(url):
    async with webhook.connect(Destination(url, signing_secret=webhook.new_signing_secret())) as sender:
        await sender.send(Message("1", "a/b", b"{}"))


async def trace(url):
    with _make_session() as session:
        await trio.to_thread.run_sync(session.post, url, b"span")


@pytest.mark.parametrize("call", [vault_or_issuer, audit, event, trace])
async def test_a_service_is_reached_through_the_proxy_unless_it_is_exempt(use, monkeypatch, call):
    with scripted(answering(200), answering(200)) as server:
        url = f"{server.endpoint}/in"
        monkeypatch.setenv("http_proxy", server.endpoint)
        for no_proxy in ("10.0.0.0/8", "127.0.0.0/8"):
            use(server, no_proxy)
            await call(url)
    seen = [(one.target, one.header("Proxy-Authorization") or "") for one in server.seen]
    assert seen == [(url, "Basic YUBiOmM="), ("/in", "")]


async def test_a_tunnel_keeps_the_servers_greeting_and_names_a_refusal(use):
    def sending(data):
        return lambda sock, _seen: sock.sendall(data)

    responses = (b"HTTP/1.1 200 OK\r\n\r\nINFO", b"HTTP/1.1 407 No\r\n\r\n", b"", bytes(HEAD_BYTES_MAX + 1))
    with scripted(*map(sending, responses)) as proxy:
        use(proxy)
        async with await open_stream("localhost", proxy.port) as stream:
            assert await stream.receive_some() == b"INFO"
        for reason in ("407", "no response", "no response"):
            with pytest.raises(OSError, match=f"the proxy has refused the connection: {reason}"):
                await open_stream("localhost", proxy.port)
    assert proxy.seen[0].head.startswith(b"CONNECT localhost:%d " % proxy.port)
    assert proxy.seen[0].header("Proxy-Authorization") == "Basic YUBiOmM="


@pytest.mark.parametrize("address", ["socks5://u:hunter2@a.test", "u:hunter2@a.test:1", "http://u:hunter2@a.test:x"])
def test_another_kind_of_proxy_is_refused_without_its_password(address):
    assert OutboundConfig(proxy=address).invalid() == "outbound.proxy must be like http://[USER:PASSWORD@]HOST:PORT"
