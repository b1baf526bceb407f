"""The webhook's sender against servers that respond in every way."""

import ssl
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import pytest
import trio

from api.core.events.senders import Destination, Message, webhook
from chaos.harness.webhook import Webhook
from cluster.errors import Unavailable
from tests.api.client.certificates import plain_certificates

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
MESSAGE = Message("msg_p5jXN8AQM9LWM0D4loKWxJek", "b/k", b'{"test": 2432232314}')
OK = b"HTTP/1.1 200 OK\r\n"
CLOSE = None


@asynccontextmanager
async def scripted(*pieces, context=None):
    """A server that sends the pieces after each request. Gives its destination, and the list of its connections."""
    connections = []

    async def serve(stream):
        connections.append(stream)
        stream = trio.SSLStream(stream, context, server_side=True) if context else stream
        with suppress(trio.BrokenResourceError):
            async for received in stream:
                for piece in pieces if received.endswith(MESSAGE.body) else ():
                    if piece is CLOSE:
                        return
                    await stream.send_all(piece)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"http{'s' if context else ''}://localhost:{listener.socket.getsockname()[1]}/secret-path"
        yield Destination(url, signing_secret=SECRET), connections
        nursery.cancel_scope.cancel()


async def failure(destination):
    async with webhook.connect(destination) as sender:
        with pytest.raises(Unavailable) as raised:
            await sender.send(MESSAGE)
    assert "secret-path" not in raised.value.message
    return raised.value.message


async def test_the_signature_is_that_of_the_example_of_standard_webhooks(nursery, monkeypatch):
    taken = []
    server = Webhook(lambda posted: taken.append(posted) or 200)
    await nursery.start(server.run)
    monkeypatch.setattr(time, "time", lambda: 1614265330.5)
    async with webhook.connect(Destination(server.url, signing_secret=SECRET)) as sender:
        await sender.send(MESSAGE)
    assert taken[0].body == MESSAGE.body
    assert taken[0].headers["webhook-signature"] == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


@pytest.mark.parametrize(
    ("pieces", "connections"),
    [
        ((b"HTTP/1.1 204 No Content\r\n\r\n",), 1),
        ((OK, b"Content-Length: 2\r\n\r\n", b"ok"), 1),
        ((b"HTTP/1.1 103 Early Hints\r\n\r\n", OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n", b"0\r\n\r\n"), 1),
        ((b"HTTP/1.0 200 OK\r\n\r\n", b"until the end", CLOSE), 3),
        ((OK + b"Content-Length: 0\r\n\r\n", CLOSE), 3),
        ((OK + b"Content-Length: 9\r\n\r\n", CLOSE), 3),
        ((OK + b"Content-Length: 1000000000\r\n\r\n", bytes(200_000)), 3),
        ((OK + b"Content-Length: 0\r\n\r\nstray bytes",), 3),
    ],
)
async def test_a_status_2xx_acknowledges_whatever_follows(pieces, connections):
    async with scripted(*pieces) as (destination, opened), webhook.connect(destination) as sender:
        for _ in range(3):
            await sender.send(MESSAGE)
        assert len(opened) == connections


@pytest.mark.parametrize(
    ("pieces", "reason"),
    [
        ((b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n",), "status 500"),
        ((b"HTTP/1.1 307 There\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n",), "redirects are not followed"),
        ((b"HTTP/1.1 100 Continue\r\n\r\n", CLOSE), "closed without a response"),
        ((OK, CLOSE), "closed without a response"),
        ((b"SSH-2.0\r\n\r\n",), "not HTTP"),
        ((OK, b"A: " + b"b" * 200_000), "not HTTP"),
    ],
)
async def test_anything_else_is_a_failure_with_its_reason(pieces, reason):
    async with scripted(*pieces) as (destination, opened):
        assert reason in await failure(destination)
        assert len(opened) == 1


async def test_a_silent_webhook_times_out(monkeypatch):
    monkeypatch.setattr(webhook, "RESPONSE_TIMEOUT_S", 0.05)
    async with scripted() as (destination, _):
        assert "did not respond" in await failure(destination)


async def test_tls_verifies_the_server_and_presents_the_certificate(tmp_path):
    context, ca_cert = plain_certificates(tmp_path)
    ca, both = ca_cert.read_text(), (tmp_path / "both.pem").read_text()
    context.load_verify_locations(cadata=ca)
    context.verify_mode = ssl.CERT_REQUIRED
    async with scripted(OK + b"Content-Length: 0\r\n\r\n", context=context) as (plain, opened):
        async with webhook.connect(trusted := replace(plain, ca=ca, certificate=both)) as sender:
            for _ in range(2):
                await sender.send(MESSAGE)
        assert len(opened) == 1
        assert "CERTIFICATE_VERIFY_FAILED" in await failure(plain)
        assert "mismatch" in await failure(replace(trusted, url=plain.url.replace("localhost", "127.0.0.1")))
        await failure(replace(plain, ca=ca))
