"""Invitations by a secret that the hosts have, and the command line of `trilith autojoin`."""

import ssl
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from api.host.joining.exchange import InvitationServer, connect_to_invitation, make_tls_context
from api.host.joining.protocol import Acknowledged, JoinCompleted, JoinToken, Request, Response
from api.host.joining.shared_secret import derive_shared_token, read_secret
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.local.listed_hosts import read_hosts
from cluster.ports import INVITATION_PORT, require_reachable_name
from tests.api.refusals import raises_code

SECRET = b"0123456789abcdef0123456789abcdef"


def test_both_sides_derive_the_same_token() -> None:
    token, certificate, key = derive_shared_token(SECRET, "host-1")
    assert (token, certificate, key) == derive_shared_token(SECRET, "host-1")
    assert (token.host, token.port) == ("host-1", INVITATION_PORT)
    other, *_ = derive_shared_token(SECRET[:-1] + b"0", "host-1")
    assert token.certificate != other.certificate
    assert token.secret != other.secret
    assert isinstance(make_tls_context(certificate, key), ssl.SSLContext)


@pytest.mark.parametrize(
    ("content", "expected"),
    [(SECRET + b"\n", SECRET), (b"\xef\xbb\xbf" + SECRET + b"\r\n", SECRET), (b"secret", None), (b"\xff" * 40, None)],
)
def test_a_secret_is_read_as_editors_save_it(tmp_path: Path, content: bytes, expected: bytes | None) -> None:
    file = tmp_path / "secret"
    file.write_bytes(content)
    if expected is not None:
        assert read_secret(file) == expected
        return
    with raises_code(Refused, "BadSecret"):
        read_secret(file)


async def test_a_host_with_the_secret_is_served() -> None:
    token, certificate, key = derive_shared_token(SECRET, "127.0.0.1")
    requests: list[Request] = []

    async def respond(request: Request) -> Response:
        requests.append(request)
        return Acknowledged()

    server = InvitationServer(token, make_tls_context(certificate, key), respond)
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(server.run, listener, trio.Event())
        known, *_ = derive_shared_token(SECRET, "127.0.0.1")
        async with connect_to_invitation(_at(known, port)) as connection:
            assert await connection.request(JoinCompleted("10.0.0.2")) == Acknowledged()
        guessed, *_ = derive_shared_token(SECRET[::-1], "127.0.0.1")
        with raises_code(Refused, "OtherInvitation"):
            async with connect_to_invitation(_at(guessed, port)):
                pass
        nursery.cancel_scope.cancel()
    assert requests == [JoinCompleted("10.0.0.2")]


def _at(token: JoinToken, port: int) -> JoinToken:
    return msgspec.structs.replace(token, port=port)


def test_a_name_that_means_loopback_is_refused() -> None:
    with raises_code(Refused, "BadAddress"):
        require_reachable_name("localhost")
    require_reachable_name("10.0.0.1")


def test_the_list_of_hosts_can_be_a_file(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("host-1\r\nhost-2, host-3\n")
    assert read_hosts(str(tmp_path / "hosts")) == read_hosts("host-1,host-2, host-3") == ["host-1", "host-2", "host-3"]


@pytest.mark.parametrize(
    ("hosts", "secret", "code"),
    [
        ("a,a", SECRET, "BadHosts"),
        (" , ", SECRET, "BadHosts"),
        ("./missing", SECRET, "BadHosts"),
        ("a,b", b"x", "BadSecret"),
    ],
)
def test_a_wrong_list_or_secret_is_refused_before_anything_starts(
    tmp_path: Path, hosts: str, secret: bytes, code: str
) -> None:
    (tmp_path / "secret").write_bytes(secret)
    folder = tmp_path / "data"
    done = CliRunner().invoke(
        main, ["autojoin", str(folder), "--hosts", hosts, "--secret-file", str(tmp_path / "secret")]
    )
    assert (done.exit_code, code in done.output) == (CommandExit.REFUSED, True), done.output
    assert not folder.exists()
