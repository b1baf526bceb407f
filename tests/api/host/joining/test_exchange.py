"""Tokens, and the exchange between a joining host and an invitation, on loopback."""

import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import msgspec
import pytest
import trio

from api.host.joining import exchange
from api.host.joining.exchange import InvitationServer, connect_to_invitation, fingerprint, make_tls_context
from api.host.joining.protocol import (
    NONCE_BYTES,
    REQUEST_BYTES_MAX,
    Acknowledged,
    JoinCompleted,
    JoinToken,
    Request,
    Response,
    decode_token,
    encode_token,
    sign_request,
    verify_request,
)
from cluster.errors import Refused, Unavailable
from cluster.identity import make_self_signed_certificate
from cluster.ports import free_loopback_ports
from tests.api.refusals import raises_code
from tests.polling import until
from tests.seeded import random_bytes

TOKEN = JoinToken("10.0.0.1", 9014, b"c" * 32, b"s" * 16, 2_000_000_000)
NONCE = b"n" * NONCE_BYTES


def test_a_token_has_all_that_a_host_needs_and_hides_its_secret() -> None:
    text = encode_token(TOKEN)
    assert decode_token(text) == TOKEN
    assert text.replace("-", "").replace("_", "").replace(".", "").isalnum()
    assert "ssss" not in repr(TOKEN)


@pytest.mark.parametrize(
    "change",
    [
        lambda text: "",
        lambda text: text[:-1],
        lambda text: text[:20] + "x" + text[21:],
        lambda text: text + "A",
        lambda text: text[:30] + "ü" + text[31:],
        lambda text: text.replace("trilith1", "trilith2"),
        lambda text: "trilith1.",
    ],
)
def test_a_mistyped_token_is_refused(change: object) -> None:
    with raises_code(Refused, "BadToken"):
        decode_token(change(encode_token(TOKEN)))  # type: ignore[operator]


def test_a_request_is_accepted_once_and_unchanged() -> None:
    sealed = sign_request(TOKEN, NONCE, JoinCompleted("10.0.0.2"))
    assert verify_request(TOKEN, NONCE, sealed) == JoinCompleted("10.0.0.2")
    other_secret = msgspec.structs.replace(TOKEN, secret=b"t" * 16)
    other_invitation = msgspec.structs.replace(TOKEN, certificate=b"d" * 32)
    for token, nonce, message in (
        (TOKEN, b"m" * NONCE_BYTES, sealed),
        (TOKEN, NONCE, sealed.replace(b"10.0.0.2", b"10.0.0.3")),
        (TOKEN, NONCE, b""),
        (other_secret, NONCE, sealed),
        (other_invitation, NONCE, sealed),
    ):
        with raises_code(Refused, "BadToken"):
            verify_request(token, nonce, message)


class Invited:
    """An invitation that notes the requests."""

    def __init__(self) -> None:
        certificate, key = make_self_signed_certificate("invitation")
        context = make_tls_context(certificate, key)
        self.token = JoinToken("127.0.0.1", 0, fingerprint(certificate), random_bytes(16), int(time.time()) + 3600)
        self.requests: list[Request] = []
        self.complete = trio.Event()
        self.server = InvitationServer(self.token, context, self.respond)

    async def respond(self, request: Request) -> Response:
        self.requests.append(request)
        if request == JoinCompleted("refused"):
            raise Refused("HostKnown", "it is known")
        return Acknowledged()

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.token = msgspec.structs.replace(self.token, port=listener.socket.getsockname()[1])
        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(self.server.run, listener, self.complete)
            yield
            nursery.cancel_scope.cancel()


async def ask(token: JoinToken, host: str = "10.0.0.2") -> Response:
    async with connect_to_invitation(token) as connection:
        assert connection.address == "127.0.0.1"
        return await connection.request(JoinCompleted(host))


async def test_a_host_with_the_token_is_served_and_learns_why_it_is_refused() -> None:
    invited = Invited()
    async with invited.running():
        assert await ask(invited.token) == Acknowledged()
        with pytest.raises(Refused, match="it is known"):
            await ask(invited.token, "refused")
    assert invited.requests == [JoinCompleted("10.0.0.2"), JoinCompleted("refused")]


async def test_nothing_is_sent_to_a_server_with_another_certificate() -> None:
    wrong = Invited()
    async with wrong.running():
        token = msgspec.structs.replace(Invited().token, port=wrong.token.port)
        with pytest.raises(Refused) as refused:
            await ask(token)
    assert (refused.value.code, wrong.requests) == ("OtherInvitation", [])


async def test_an_invitation_ends_after_too_many_wrong_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "WRONG_SECRETS_MAX", 3)
    invited = Invited()
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    token = msgspec.structs.replace(invited.token, port=listener.socket.getsockname()[1], secret=b"guess" * 4)

    async def guess() -> None:
        for _ in range(3):
            with pytest.raises((Refused, Unavailable)):
                await ask(token)

    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(guess)
        with pytest.raises(Refused) as ended:
            await invited.server.run(listener, invited.complete)
    assert (ended.value.code, invited.requests) == ("TooManyAttempts", [])


async def test_the_last_response_arrives_before_the_invitation_ends() -> None:
    invited = Invited()

    async def respond(_request: Request) -> Response:
        invited.complete.set()
        return Acknowledged()

    invited.server._respond = respond  # type: ignore[method-assign]
    async with invited.running():
        assert await ask(invited.token) == Acknowledged()


@pytest.mark.parametrize(("age_s", "text"), [(-3600, "ConnectionRefusedError|OSError"), (60, "has expired")])
async def test_a_host_learns_that_there_is_no_invitation_any_more(age_s: int, text: str) -> None:
    [port] = free_loopback_ports(1)
    token = msgspec.structs.replace(TOKEN, host="127.0.0.1", port=port, expires_s=int(time.time()) - age_s)
    with raises_code(Unavailable, "NoInvitation", match=text):
        await ask(token)


async def drain(stream: trio.abc.ReceiveStream) -> None:
    """Read until the other side closes the connection."""
    with trio.fail_after(5):
        while await stream.receive_some():
            pass


async def test_clients_that_send_too_much_or_something_else_are_disconnected() -> None:
    invited = Invited()
    async with invited.running():
        async with await trio.open_tcp_stream("127.0.0.1", invited.token.port) as plain:
            await plain.send_all(b"GET / HTTP/1.1\r\n\r\n")
            await drain(plain)
        async with connect_to_invitation(invited.token) as connection:
            await connection._stream.send_all((REQUEST_BYTES_MAX + 33).to_bytes(4, "big"))
            with pytest.raises(trio.BrokenResourceError):
                await drain(connection._stream)
        assert await ask(invited.token) == Acknowledged()


async def test_connections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "CONNECTIONS_MAX", 1)
    invited = Invited()
    async with invited.running():
        async with connect_to_invitation(invited.token):
            with pytest.raises(Unavailable):
                await ask(invited.token)
        await until(lambda: not invited.server._connections, timeout_s=exchange.REQUEST_TIMEOUT_S / 2)
        assert await ask(invited.token) == Acknowledged()
