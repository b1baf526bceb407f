"""Authentication of nodes: handshake, certificates, key files."""

import json
import os
import ssl
import stat
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
import trio

from cluster.config import CHUNK_DAEMON, ApiConfig, ChunkdConfig, Config, MemberConfig, TcpAddress
from cluster.errors import Refused, Unavailable
from cluster.identity import (
    NodeIdentity,
    import_cluster_key,
    import_credentials,
    load_identity,
    load_tls_identity,
    make_ca,
    make_cluster_key,
    make_node_certificate,
    make_root_key_file,
    operator_identity,
    peer_name,
    read_cluster_key,
    read_credentials,
)
from cluster.rpc.frames import HELLO_BYTES_MAX, PROTOCOL_VERSION, Kind, decode_error, encode
from cluster.rpc.handshake import Hello, client_handshake, reason_to_reject_hello, receive_frame
from cluster.rpc.server import Channel, Service, TransferPool
from cluster.rpc.sockets import dial, open_listener
from cluster.rpc.streams import Connection
from tests.cluster.rpc.connection_pair import CLUSTER, Pair, Transport, receive_some, running, short_folder, tls_folder
from tests.cluster.rpc.service import ECHO, RecordingService, soon
from tests.polling import until

HELLO = Hello(CLUSTER, "test", "mux", "client", "server")


def changed(**fields: object) -> Hello:
    return msgspec.structs.replace(HELLO, **fields)


@pytest.mark.parametrize(
    ("hello", "code", "named"),
    [
        (changed(cluster_id="other"), "WrongCluster", "other"),
        (changed(service="metaraft"), "WrongService", "metaraft"),
        (changed(expects="somebody"), "WrongName", "somebody"),
        (changed(name=""), "WrongName", "no node name"),
        (changed(protocol_min=PROTOCOL_VERSION + 1, protocol_max=9), "WrongProtocol", "2 to 9"),
        (changed(protocol_min=0, protocol_max=0), "WrongProtocol", "0 to 0"),
    ],
)
async def test_a_hello_that_does_not_match_is_refused_with_the_reason(hello: Hello, code: str, named: str) -> None:
    async with running(RecordingService().service) as pair:
        connection = await dial(pair.address, "server", pair.me)
        await connection.send_all(encode(Kind.HELLO, body=msgspec.msgpack.encode(hello)))
        frame = await receive_frame(connection, HELLO_BYTES_MAX)
        assert frame is not None
        assert frame.kind == Kind.ERROR
        error = decode_error(frame.body)
        assert (error.kind, error.code) == ("refused", code)
        assert named in error.message
        assert await receive_some(connection, 10) == b""
        connection.close()


def test_a_matching_hello_is_accepted_also_from_a_newer_node() -> None:
    me = NodeIdentity(CLUSTER, "server")
    assert reason_to_reject_hello(HELLO, "test", me, None) is None
    assert reason_to_reject_hello(changed(protocol_max=99), "test", me, "client") is None


def test_a_name_that_the_certificate_does_not_have_is_refused() -> None:
    refused = reason_to_reject_hello(HELLO, "test", NodeIdentity(CLUSTER, "server"), "another")
    assert refused is not None
    assert refused.code == "WrongName"


async def test_a_channel_to_the_wrong_cluster_never_connects_and_says_why() -> None:
    async with running(RecordingService().service) as pair:
        channel = Channel(pair.address, "server", "test", NodeIdentity("other", "client"), pair.limits, pair.timings)
        pair.nursery.start_soon(channel.run)
        await until(lambda: channel.failure is not None)
        assert not channel.connected
        assert "cluster-1" in str(channel.failure)
        with pytest.raises(Unavailable, match="cluster-1"):
            await channel.call(ECHO, b"", deadline=soon())


async def test_a_pool_to_the_wrong_service_is_refused() -> None:
    async with running(RecordingService().service) as pair:
        pool = TransferPool(pair.address, "server", "chunkd", pair.me, pair.limits, pair.timings)
        with pytest.raises(Refused, match="serves test"):
            await pool.open().__aenter__()
        pool.close()


@pytest.mark.parametrize(
    "poison", [b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", bytes(64), b"\xff" * 64, encode(Kind.REQUEST, 1, 1, b"x")]
)
async def test_a_client_without_a_hello_gets_the_reason_and_is_disconnected(poison: bytes) -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        connection = await dial(pair.address, "server", pair.me)
        await connection.send_all(poison)
        with trio.fail_after(5):
            frame = await receive_frame(connection, HELLO_BYTES_MAX)
            assert frame is not None
            assert decode_error(frame.body).code == "BadHello"
            assert not await closed(connection)
        connection.close()
        assert world.peers == []


async def closed(connection: Connection) -> bytes:
    """The bytes before the end of the stream."""
    try:
        return await receive_some(connection, 100)
    except trio.BrokenResourceError:
        return b""


async def test_a_client_of_a_newer_protocol_gets_the_supported_version() -> None:
    async with running(RecordingService().service) as pair:
        connection = await dial(pair.address, "server", pair.me)
        hello = bytearray(encode(Kind.HELLO, body=msgspec.msgpack.encode(HELLO)))
        hello[4] = PROTOCOL_VERSION + 1
        await connection.send_all(hello)
        frame = await receive_frame(connection, HELLO_BYTES_MAX)
        assert frame is not None
        assert "protocol version 2" in decode_error(frame.body).message
        connection.close()


async def test_a_silent_client_is_disconnected(autojump_clock: object) -> None:
    async with running(RecordingService().service) as pair:
        connection = await dial(pair.address, "server", pair.me)
        assert await receive_some(connection, 100) == b""
        assert trio.current_time() > 0
        connection.close()


# ---- TLS


async def attempt(pair: Pair, me: NodeIdentity, peer: str = "server") -> Exception | None:
    """The error that a client with this identity gets."""
    try:
        connection = await dial(pair.address, peer, me)
        try:
            await client_handshake(connection, "test", "mux", peer, me)
        finally:
            connection.close()
    except (Refused, Unavailable) as error:
        return error
    return None


async def test_peers_of_one_cluster_use_tls_1_3() -> None:
    async with running(RecordingService().service, "tls") as pair:
        assert await attempt(pair, pair.me) is None
        for context in (pair.me.client_context, pair.me.server_context):
            assert context is not None
            assert context.minimum_version == ssl.TLSVersion.TLSv1_3
            assert context.verify_mode == ssl.CERT_REQUIRED
            assert context.verify_flags & ssl.VERIFY_X509_STRICT


def test_replaced_certificates_are_used_once_they_fit_together(capsys: pytest.CaptureFixture[str]) -> None:
    with short_folder() as folder:
        make_ca(folder, CLUSTER)
        make_node_certificate(folder, "node")
        first = load_tls_identity(folder, CLUSTER, "node")
        assert first.with_current_keys() is first
        old_key = (folder / "node.key").read_bytes()
        make_node_certificate(folder, "node", renew=True)
        new_key = (folder / "node.key").read_bytes()
        (folder / "node.key").write_bytes(old_key)
        assert first.with_current_keys() is first
        assert "certificate_not_renewed" in capsys.readouterr().err
        (folder / "node.key").write_bytes(new_key)
        second = first.with_current_keys()
        assert second.server_context not in (None, first.server_context)
        assert second.client_context not in (None, first.client_context)
        assert first.with_current_keys().server_context is second.server_context


async def test_a_server_with_another_name_than_dialled_is_refused() -> None:
    async with running(RecordingService().service, "tls") as pair:
        error = await attempt(pair, pair.me, "another")
        assert isinstance(error, Unavailable)
        assert "certificate" in error.message


async def test_a_client_cannot_use_another_name_than_its_certificates() -> None:
    async with running(RecordingService().service, "tls") as pair:
        liar = NodeIdentity(CLUSTER, "meta-1", pair.me.server_context, pair.me.client_context)
        error = await attempt(pair, liar)
        assert isinstance(error, Refused)
        assert error.code == "WrongName"


@pytest.mark.parametrize(
    ("transport", "certified", "stated", "role"),
    [("unix", "", "api", "api"), ("tls", CHUNK_DAEMON, "api", CHUNK_DAEMON), ("tls", "", "api", "")],
)
async def test_the_role_of_a_peer_is_that_of_its_certificate(
    transport: Transport, certified: str, stated: str, role: str
) -> None:
    roles: list[str] = []
    service = Service("test", on_peer=lambda peer, _up: roles.append(peer.role))
    async with running(service, transport) as pair:
        me = pair.me
        if transport == "tls":
            name = f"client-{certified}0"
            make_node_certificate(Path(tls_folder().name), name, certified)
            me = load_tls_identity(Path(tls_folder().name), CLUSTER, name)
        channel = Channel(pair.address, "server", "test", replace(me, role=stated), pair.limits, pair.timings)
        pair.nursery.start_soon(channel.run)
        await channel.wait_connected()
        assert roles == [role]


async def test_tcp_without_certificates_is_refused_on_both_sides() -> None:
    me = NodeIdentity(CLUSTER, "server")
    with pytest.raises(Refused, match="without TLS"):
        await dial(TcpAddress("127.0.0.1", 1), "peer", me)
    with pytest.raises(Refused, match="without TLS"):
        await open_listener(TcpAddress("127.0.0.1", 0), me).__aenter__()


def test_the_name_of_a_peer_is_the_one_dns_name_of_its_certificate() -> None:
    with short_folder() as folder:
        make_ca(folder, CLUSTER)
        make_node_certificate(folder, "node-7")
        for name, expected in (("node-7", "node-7"), ("ca", None)):
            der = ssl.PEM_cert_to_DER_cert((folder / f"{name}.pem").read_text())
            if expected is None:
                with pytest.raises(Refused):
                    peer_name(der)
            else:
                assert peer_name(der) == expected
    with pytest.raises(Refused):
        peer_name(None)


def test_keys_are_private_and_created_once() -> None:
    with short_folder() as folder:
        make_ca(folder, CLUSTER)
        make_node_certificate(folder, "n1")
        before = {file.name: file.read_bytes() for file in folder.iterdir()}
        assert set(before) == {"ca.pem", "ca.key", "n1.pem", "n1.key"}
        for name in ("ca.key", "n1.key"):
            assert stat.S_IMODE((folder / name).stat().st_mode) == 0o600
        make_ca(folder, CLUSTER)
        make_node_certificate(folder, "n1")
        assert {file.name: file.read_bytes() for file in folder.iterdir()} == before


@pytest.mark.parametrize("name", ["", "../x", "a b", "a.b", "x" * 64, "ä", "a/b", "*"])
def test_only_host_labels_get_certificates(name: str) -> None:
    with short_folder() as folder:
        make_ca(folder, CLUSTER)
        with pytest.raises(Refused, match="cannot issue a certificate"):
            make_node_certificate(folder, name)


def test_missing_keys_and_keys_that_others_can_read_are_refused() -> None:
    with short_folder() as folder:
        with pytest.raises(Refused, match="cannot be used"):
            load_tls_identity(folder, CLUSTER, "n1")
        with pytest.raises(Refused, match=r"ca\.pem"):
            make_node_certificate(folder, "n1")
        make_ca(folder, CLUSTER)
        make_node_certificate(folder, "n1")
        (folder / "n1.key").chmod(0o640)
        with pytest.raises(Refused, match="0600"):
            load_tls_identity(folder, CLUSTER, "n1")


def test_an_identity_needs_tls_files_only_if_a_node_uses_tcp() -> None:
    def config(listen: str, dialled: str = "") -> Config:
        node = ChunkdConfig(name="n1", disk_id="00", listen=listen, dial=dialled, directory="d")
        return Config(format=1, cluster_id=CLUSTER, chunkd=(node,), base="/nowhere")

    assert load_identity(config("unix:/tmp/x"), "n1").server_context is None
    for listen, dialled in (("tcp:127.0.0.1:1", ""), ("unix:/tmp/x", "tcp:h:1")):
        with pytest.raises(Refused, match="/nowhere/tls"):
            load_identity(config(listen, dialled), "n1")


# ---- the root key


def test_a_command_uses_the_identity_of_a_node_of_its_host_and_without_tcp_the_operators(tmp_path: Path) -> None:
    member = MemberConfig(name="m", slot=1, incarnation="00", listen="unix:m", directory="m")
    chunkd = ChunkdConfig(name="c", disk_id="00", listen="unix:c", directory="c")
    api = ApiConfig(name="a")
    config = Config(format=1, cluster_id=CLUSTER, member=(member,), chunkd=(chunkd,), api=(api,), base=str(tmp_path))
    assert operator_identity(config) == NodeIdentity(CLUSTER, "operator")
    config = msgspec.structs.replace(config, member=(msgspec.structs.replace(member, listen="tcp:127.0.0.1:1"),))
    with pytest.raises(Refused, match="contains no node keys"):
        operator_identity(config)
    make_ca(tmp_path / "tls", CLUSTER)
    make_node_certificate(tmp_path / "tls", "c")
    found = operator_identity(config)
    assert (found.name, found.client_context is not None) == ("c", True)
    make_node_certificate(tmp_path / "tls", "a")
    assert operator_identity(config).name == "a"
    make_node_certificate(tmp_path / "tls", "m")
    assert operator_identity(config).name == "m"


def test_imported_keys_never_replace_others(tmp_path: Path) -> None:
    for name in ("old", "other"):
        make_cluster_key(tmp_path / f"{name}.key")
        make_root_key_file(tmp_path / f"{name}.json")
    for _ in range(2):
        import_cluster_key(tmp_path / "old.key", tmp_path / "cluster.key")
        import_credentials(tmp_path / "old.json", tmp_path / "credentials.json")
    for file in ("cluster.key", "credentials.json"):
        assert stat.S_IMODE((tmp_path / file).stat().st_mode) == 0o600
    assert read_cluster_key(tmp_path / "cluster.key") == read_cluster_key(tmp_path / "old.key")
    assert read_credentials(tmp_path / "credentials.json") == read_credentials(tmp_path / "old.json")
    with pytest.raises(Refused, match="different cluster keys"):
        import_cluster_key(tmp_path / "other.key", tmp_path / "cluster.key")
    with pytest.raises(Refused, match="different root keys"):
        import_credentials(tmp_path / "other.json", tmp_path / "credentials.json")
    with pytest.raises(Refused, match="is missing"):
        import_cluster_key(tmp_path / "none", tmp_path / "new.key")


def test_the_root_key_is_random_private_and_never_replaced(tmp_path: Path) -> None:
    path = tmp_path / "credentials.json"
    made = make_root_key_file(path)
    assert read_credentials(path) == made
    assert set(json.loads(path.read_text())) == {"access_key", "secret_key"}
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert made.secret_key not in repr(made)
    assert len(made.access_key) == 20
    assert len(made.secret_key) == 40
    with pytest.raises(Refused, match="already"):
        make_root_key_file(path)
    assert make_root_key_file(tmp_path / "other.json") != made
    assert sorted(os.listdir(tmp_path)) == ["credentials.json", "other.json"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"access_key": "a"}', '{"access_key": 1, "secret_key": "s3cr3t"}'])
def test_a_bad_file_of_the_root_key_is_refused_without_showing_it(tmp_path: Path, text: str) -> None:
    path = tmp_path / "credentials.json"
    path.write_text(text)
    path.chmod(0o600)
    with pytest.raises(Refused) as caught:
        read_credentials(path)
    assert caught.value.code == "NoKeys"
    assert "s3cr3t" not in caught.value.message


def test_a_root_key_that_others_can_read_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "credentials.json"
    make_root_key_file(path)
    path.chmod(0o644)
    with pytest.raises(Refused, match="0600"):
        read_credentials(path)
    with pytest.raises(Refused, match="cannot be read"):
        read_credentials(tmp_path / "none.json")


# ---- the cluster key


def test_the_cluster_key_is_random_private_and_never_replaced(tmp_path: Path) -> None:
    path, other = tmp_path / "cluster.key", tmp_path / "other.key"
    make_cluster_key(path)
    make_cluster_key(other)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert path.read_text() == read_cluster_key(path).hex() + "\n"
    assert len(read_cluster_key(path)) == 32
    assert read_cluster_key(path) != read_cluster_key(other)
    with pytest.raises(Refused, match="already"):
        make_cluster_key(path)
    assert sorted(os.listdir(tmp_path)) == ["cluster.key", "other.key"]


@pytest.mark.parametrize("text", ["", "5ec2e7" * 10, "5ec2e7" * 11, "5ec2e7zz" * 8, "5ec2e7é", "\xff5ec2e7", "\0" * 64])
def test_a_bad_file_of_the_cluster_key_is_refused_without_showing_it(tmp_path: Path, text: str) -> None:
    path = tmp_path / "cluster.key"
    path.write_text(text, encoding="latin-1")
    path.chmod(0o600)
    with pytest.raises(Refused, match="64 hex digits") as caught:
        read_cluster_key(path)
    assert caught.value.code == "NoClusterKey"
    assert "5ec2e7" not in caught.value.message


def test_a_cluster_key_that_others_can_read_or_that_is_missing_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"
    with pytest.raises(Refused, match="missing"):
        read_cluster_key(path)
    make_cluster_key(path)
    path.chmod(0o640)
    with pytest.raises(Refused, match="0600"):
        read_cluster_key(path)
    with pytest.raises(Refused, match="cannot be read"):
        read_cluster_key(path / "below")
