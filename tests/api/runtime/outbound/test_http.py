"""The rules of calls to outside services: proxies, redirects, limits, and errors without secrets."""

import os
import socket
import ssl
import subprocess
import sys

import pytest
import trio

from api.protocols.iam.sts.web_identity import fetch
from api.runtime.outbound import http
from api.runtime.outbound.http import RESPONSE_BYTES_MAX, ExternalHttpClient
from api.runtime.server.audit_log import _post_to_webhook
from cluster.errors import Unavailable
from tests.api.client.certificates import plain_certificates
from tests.api.client.http_script import answering, listening_on, scripted
from tests.polling import TIMEOUT_S


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch):
    for name in os.environ:
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture
def closed():
    """A URL that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{bound.getsockname()[1]}"


async def get(url, silence_s=TIMEOUT_S, **headers):
    async with ExternalHttpClient(silence_s) as service:
        return await service.call(url, headers)


async def test_a_redirect_is_not_followed(closed):
    with scripted(answering(307, b"moved", headers=f"Location: {closed}\r\n")) as server:
        assert await get(server.endpoint) == (307, b"moved")


async def test_a_response_is_limited_unless_its_body_is_not_needed():
    largest = bytes(RESPONSE_BYTES_MAX)
    with scripted(answering(200, largest), *[answering(200, largest + b"x", length=10**9)] * 2) as server:
        assert await get(server.endpoint) == (200, largest)
        with pytest.raises(OSError, match="more than 262144 bytes"):
            await get(server.endpoint)
        await _post_to_webhook(server.endpoint, b"{}\n")


@pytest.mark.parametrize(("silence_s", "call_s"), [(100, 10**6), (10**6, 100)])
async def test_silence_and_the_whole_call_are_limited(monkeypatch, mock_clock, silence_s, call_s):
    monkeypatch.setattr(http, "CALL_S_MAX", call_s)
    token = trio.lowlevel.current_trio_token()

    def silent(sock, seen):
        token.run_sync_soon(setattr, mock_clock, "autojump_threshold", 0)
        listening_on(sock, seen)

    with scripted(silent) as server, pytest.raises(TimeoutError, match="did not respond in time"):
        await get(server.endpoint, silence_s)
    assert trio.current_time() == 100


async def test_an_error_names_its_cause_and_no_secret(closed, tmp_path):
    with pytest.raises(ConnectionRefusedError) as refused:
        await get(closed.replace("//", "//ann:hunter2@") + "/hunter2")
    with scripted(listening_on) as server, pytest.raises(OSError, match="LocalProtocolError") as malformed:
        await get(server.endpoint, token="hunter2\n")
    with pytest.raises(OSError, match="InvalidURL") as invalid:
        await get("http://127.0.0.1:hunter2/")
    assert "hunter2" not in f"{refused.value} {malformed.value} {invalid.value}"
    with pytest.raises(OSError, match="InvalidURL"):
        await get(f"http://127.0.0.1:{int(closed.rpartition(':')[2]) + 65536}/")
    context, _ = plain_certificates(tmp_path)
    with scripted(answering(200), tls=context) as server, pytest.raises(ssl.SSLCertVerificationError):
        await get(f"https://localhost:{server.port}")


@pytest.mark.parametrize("scheme", ["", "http://"])
async def test_the_audit_webhook_goes_through_the_proxy(monkeypatch, closed, scheme):
    with scripted(answering(204)) as proxy:
        monkeypatch.setenv("HTTP_PROXY", f"{scheme}a%40b:c@127.0.0.1:{proxy.port}")
        await _post_to_webhook(closed.replace("//", "//a@") + "/in?x=%2F", b"{}\n")
    [seen] = proxy.seen
    assert (seen.target, seen.body) == (f"{closed}/in?x=%2F", b"{}\n")
    assert (seen.header("Proxy-Authorization"), seen.header("Authorization")) == ("Basic YUBiOmM=", "Basic YTo=")


async def test_a_secure_audit_webhook_goes_through_a_tunnel(monkeypatch, tmp_path):
    context, ca_cert = plain_certificates(tmp_path)

    def tunnel(sock, seen):
        sock.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        with context.wrap_socket(sock, server_side=True) as secure:
            answering(204, read=False)(secure, seen)
            listening_on(secure, seen)

    with scripted(tunnel, answering(407)) as proxy:
        monkeypatch.setenv("https_proxy", proxy.endpoint)
        monkeypatch.setenv("SSL_CERT_FILE", str(ca_cert))
        await _post_to_webhook(f"https://localhost:{proxy.port}/in", b"{}\n")
        with pytest.raises(Unavailable, match="the proxy has refused the connection: 407"):
            await _post_to_webhook(f"https://localhost:{proxy.port}/in", b"{}\n")
    assert proxy.seen[0].head.startswith(b"CONNECT localhost:")
    assert proxy.seen[0].body.startswith(b"POST /in ")


async def test_an_issuer_and_an_exempt_webhook_are_reached_directly(monkeypatch, closed):
    monkeypatch.setenv("http_proxy", closed)
    monkeypatch.setenv("all_proxy", closed.replace("http", "socks5"))
    with scripted(answering(200), answering(200)) as server:
        await fetch(f"{server.endpoint}/keys")
        monkeypatch.setenv("no_proxy", "fd00::/8, 127.0.0.1")
        await _post_to_webhook(f"{server.endpoint}/in", b"{}\n")
    assert [seen.target for seen in server.seen] == ["/keys", "/in"]


@pytest.mark.exhaustive
def test_an_api_process_starts_without_the_libraries_that_it_may_never_use():
    program = "import sys, api.process; print({'httpx2', 'tomlkit', 'cryptography.exceptions'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program]) == b"set()\n"
