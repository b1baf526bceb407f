"""The command signs its requests: no secret is on the wire, and nothing can be changed on the way."""

import base64
import io
import json
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from cluster.errors import Refused
from tests.api.cli.served import commands
from tests.api.client.http_script import answering, error, scripted
from tests.api.served_cluster import served
from tests.api.whole_cluster import SECRET, running_cluster
from tests.seeded import random_bytes
from trilith._client import signing
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings

OBJECT = "/buckets/default/objects/a"
ASKS_FOR_SECRET = answering(
    401, error("InvalidCredentials"), headers='WWW-Authenticate: Bearer realm="trilith"\r\nConnection: close\r\n'
)


@asynccontextmanager
async def relayed(endpoint, capture, change=bytes):
    """The URL of a relay, which appends both directions to `capture`, and passes requests through `change`."""

    async def copy(source, sink, change):
        with suppress(trio.BrokenResourceError):
            async for piece in source:
                capture.extend(piece)
                await sink.send_all(change(piece))
            await sink.send_eof()

    async def relay(near):
        port = int(endpoint.rpartition(":")[2])
        async with await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as both:
            both.start_soon(copy, near, far, change)
            both.start_soon(copy, far, near, bytes)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, relay, 0, host="127.0.0.1"))
        yield f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


async def call(access, method, content=None, **options):
    def send():
        with HttpClient(access, attempts=1) as client:
            body = None if content is None else lambda: io.BytesIO(content)
            return client.call(method, OBJECT, body=body, **options).body()

    return await trio.to_thread.run_sync(send)


async def test_a_capture_of_the_commands_has_no_secret(tmp_path):
    capture, file, key = bytearray(), tmp_path / "file", tmp_path / "key"
    file.write_bytes(random_bytes(100_000))
    key.write_bytes(bytes(range(32)))
    async with (
        commands() as (trilith, cluster),
        served(cluster, operator=True) as access,
        relayed(trilith.environment["AWS_ENDPOINT_URL"], capture) as objects,
        relayed(access.endpoint, capture) as operator,
    ):
        await trilith("put", str(file), "default/a ü+%2F", "--customer-key", str(key), "--endpoint", objects)
        await trilith("ls", "default/a ü", "--partial-name", "--endpoint", objects)
        user = await trilith("user", "add", "ann", "--json", "--endpoint", operator)
        edge = await trilith("edge", "add", "far", "--origin", objects, "--json", "--endpoint", operator)
    assert all(line in capture for line in (b"PUT /buckets/", b"-customer-key:", b"POST /users", b"POST /edges"))
    texts = (SECRET, json.loads(user.stdout)["secret_key"], json.loads(edge.stdout)["token"])
    for secret in (*map(str.encode, texts), key.read_bytes(), file.read_bytes()[:30]):
        assert not any(form in capture for form in (secret, base64.b64encode(secret), secret.hex().encode()))


async def test_a_request_that_was_changed_on_its_way_has_no_effect():
    changes = [
        (b"PUT ", b"DELETE ", "InvalidCredentials"),
        (b"objects/a", b"objects/b", "InvalidCredentials"),
        (b"objects/a", b"objects/a?version=null", "InvalidCredentials"),
        (b"idempotency-key: ", b"idempotency-key: 0", "InvalidCredentials"),
        (b":encrypted:", b":plain:", "InvalidCredentials"),
        (b":encrypted:", b":", "InvalidCredentials"),
        *((b"Length: 19", b"Length: %d" % length, "BadDigest") for length in (0, 16, 18)),
        (b"\r\n\r\n", b"\r\n\r\nx", "BadDigest"),
    ]
    async with running_cluster() as cluster, served(cluster) as access:

        async def put(old, new):
            async with relayed(access.endpoint, bytearray(), lambda piece: piece.replace(old, new)) as url:
                try:
                    await call(replace(access, endpoint=url), "PUT", b"new", size=3)
                except Refused as refusal:
                    return refusal.code

        await call(access, "PUT", b"")  # chunked, with only the tag
        for old, new, code in changes:
            assert await put(old, new) == code, new
        assert await call(access, "GET") == b""
        assert await put(b"Host: ", b"x-copy-source: default/a\r\nHost: proxy\r\nX-Forwarded-Host: ") is None
        assert await call(access, "GET") == b"new"


@pytest.mark.parametrize(("method", "content"), [("PUT", b"old"), ("DELETE", None), ("GET", None)])
async def test_a_recorded_request_cannot_be_sent_again(method, content):
    async with running_cluster() as cluster, served(cluster) as access:
        await call(access, "PUT", b"first")
        async with relayed(access.endpoint, capture := bytearray()) as url:
            await call(replace(access, endpoint=url), method, content)
        await call(access, "PUT", b"later")
        async with await trio.open_tcp_stream("127.0.0.1", int(access.endpoint.rpartition(":")[2])) as stream:
            await stream.send_all(capture[: capture.index(b"HTTP/1.1 20")])
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 4")
        assert await call(access, "GET") == b"later"


async def test_the_command_signs_again_if_its_signature_has_been_used(monkeypatch):
    nonces = iter(["0" * 32, "0" * 32, "1" * 32])
    monkeypatch.setattr(signing, "secrets", SimpleNamespace(token_hex=lambda _size: next(nonces)))
    async with running_cluster() as cluster, served(cluster) as access:
        await call(access, "PUT", b"first")
        await call(access, "PUT", b"second")
        assert [*nonces] == []


async def test_an_old_signature_is_refused_and_a_client_with_a_wrong_clock_adapts(monkeypatch):
    monkeypatch.setattr(signing, "time", SimpleNamespace(time=lambda: time.time() - 3600))
    async with running_cluster() as cluster, served(cluster) as access:
        with pytest.raises(Refused) as raised:
            await call(access, "PUT", b"once", repeatable=False)
        assert raised.value.code == "RequestTimeTooSkewed"
        await call(access, "PUT", b"again")
        assert await call(access, "GET") == b"again"


def test_a_server_that_asks_for_the_secret_does_not_get_it():
    with scripted(ASKS_FOR_SECRET) as script, HttpClient(ConnectionSettings(script.endpoint, "AK", "SK")) as client:
        with pytest.raises(Refused):
            client.call("GET", "/buckets")
        assert [seen.signed_with for seen in script.seen] == ["AK:SK"]
