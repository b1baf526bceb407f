"""Between nodes: who is served, what a recorded connection is worth, and where the names of chunks lead."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import trio

from chunkd.protocol import messages
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import Method
from chunkd.store.layout import Layout
from cluster.config import TcpAddress, UnixAddress
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.identity import load_identity
from cluster.rpc import sockets
from cluster.rpc.server import Channel
from metaraft.protocol.messages import Method as MemberMethod
from metaraft.protocol.messages import encode
from metaraft.raft.membership import ReplaceVoter
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, put
from tests.cluster.rpc.connection_pair import running
from tests.cluster.rpc.service import NOTE, RecordingService
from tests.disk import FaultyDisk
from tests.polling import until
from tests.security.nodes import METHODS, Node, Nodes, request, response, strangers, tls_nodes
from tests.security.recorder import recording

# ---- certificates


async def test_s01_a_peer_with_another_key_gets_no_byte_beyond_the_tls_handshake(tmp_path: Path) -> None:
    async with tls_nodes(tmp_path) as on:
        me = load_identity(on.config, "api-1")
        for node in on.nodes:
            assert await response(node, me, request(node, 1, on.config))
            for who, stranger in strangers(tmp_path / "other", on.config).items():
                assert await response(node, stranger, request(node, 1, on.config)) == b"", (who, node)


@pytest.mark.slow
async def test_s05_no_method_of_a_node_serves_callers_without_a_certificate(tmp_path: Path) -> None:
    async with tls_nodes(tmp_path) as on:
        without = strangers(tmp_path / "other", on.config)["no certificate"]
        for node in on.nodes:
            for method in METHODS[node.service]:
                sent = request(node, method, on.config)
                assert await response(node, without, sent) == b"", method
                plain = await response(node, None, sent)
                assert plain[:1] in (b"", b"\x15"), method  # nothing but a TLS alert (RFC 8446, 5.1)


async def code(on: Nodes, node: Node, name: str, method: int, body: bytes) -> str:
    """The error that a call of the peer `name` gets."""
    me = load_identity(on.config, name)
    channel = Channel(node.address, node.name, node.service, me, on.config.limits, on.config.timings)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(channel.run)
        with trio.fail_after(30):
            await channel.wait_connected()
        try:
            await channel.call(method, body, deadline=soon())
        except TrilithError as error:
            return error.code
        finally:
            nursery.cancel_scope.cancel()
    return ""


async def test_s05_no_method_of_a_node_takes_a_url_or_talks_to_others_than_nodes(tmp_path: Path) -> None:
    received: list[bytes] = []

    async def listen(stream: trio.SocketStream) -> None:
        received.append(bytes(await stream.receive_some()))

    async with tls_nodes(tmp_path) as on, trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, listen, 0, host="127.0.0.1"))
        port = listener.socket.getsockname()[1]
        daemon_node, member = on.nodes
        for url in (
            f"http://127.0.0.1:{port}/",
            f"https://127.0.0.1:{port}",
            f"//127.0.0.1:{port}",
            "file:///etc/hosts",
        ):
            copy = messages.CopyRequest(bytes(32), "n2", 1, bytes.fromhex(on.config.chunkd[0].disk_id), url)
            assert await code(on, daemon_node, "api-1", Method.COPY_FROM, encode(copy)) == "BadAddress", url
            change = encode(ReplaceVoter(1, "1" * 32, url))
            assert await code(on, member, member.name, MemberMethod.CHANGE, change) == "BadAddress", url
        assert received == []
        copy = messages.CopyRequest(
            bytes(32), "n2", 1, bytes.fromhex(on.config.chunkd[0].disk_id), f"tcp:127.0.0.1:{port}"
        )
        assert await code(on, daemon_node, "api-1", Method.COPY_FROM, encode(copy)) == "NotConnected"
        assert received
        assert all(data[:1] == b"\x16" for data in received)  # only the first message of a TLS handshake
        nursery.cancel_scope.cancel()


# ---- recorded connections


async def test_s02_a_recorded_connection_has_no_effect_when_it_is_sent_again() -> None:
    world = RecordingService()
    async with running(world.service, "tls") as pair:
        assert isinstance(pair.address, TcpAddress)
        async with recording(pair.address) as (pair.address, recorder):
            channel = await pair.channel()
            channel.send_one_way_nowait(NOTE, b"pay")
            await world.record_came.wait()
            await recorder.replay()
            assert world.notes == [b"pay"]
            assert world.peers == [("client", True)]


@pytest.mark.parametrize("flipped", [0, 1], ids=["repeated", "changed"])
async def test_s02_a_frame_that_is_repeated_or_changed_on_its_connection_ends_it(flipped: int) -> None:
    world = RecordingService()
    async with running(world.service, "tls") as pair:
        assert isinstance(pair.address, TcpAddress)
        async with recording(pair.address) as (pair.address, recorder):
            channel = await pair.channel()
            channel.send_one_way_nowait(NOTE, b"pay")
            await world.record_came.wait()
            record = recorder.last_record()
            await recorder.send_again(record[:-1] + bytes([record[-1] ^ flipped]))
            await until(lambda: ("client", False) in world.peers)
            assert world.notes == [b"pay"]


async def test_s02_unix_sockets_serve_no_process_of_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """So nobody else can record frames there, which are not encrypted, or send them."""
    world = RecordingService()
    async with running(world.service) as pair:
        assert isinstance(pair.address, UnixAddress)
        assert Path(pair.address.path).parent.stat().st_mode & 0o077 == 0
        other = SimpleNamespace(size=12, unpack=lambda _raw: (1, os.geteuid() + 1, 1))
        monkeypatch.setattr(sockets, "_UCRED", other)
        async with await trio.open_unix_socket(pair.address.path) as stream:
            assert await stream.receive_some() == b""
        with pytest.raises(Refused) as refused:
            await sockets.dial(pair.address, "server", pair.me)
        assert refused.value.code == "WrongOwner"
        assert world.peers == []


# ---- names of chunks

TEXTS = ["../../../../../../etc/passwd", "/etc/passwd", "a\0b", "%2e%2e%2f%2e%2e%2fetc%2fpasswd", "..", ""]
NAMES: list[str | bytes] = [*TEXTS, *("ab" * 32 + "a" * more for more in (-1, 0, 1)), "../" + "a" * 29]
NAMES += [name.encode() for name in NAMES if isinstance(name, str) and len(name) != 32] + [bytes(31), bytes(33)]

BODIES: dict[Method, Callable[[str | bytes], list[object]]] = {
    Method.PUT: lambda name: [name, 1, b"", 1],
    Method.GET: lambda name: [name, 0, None, True],
    Method.PUT_SMALL: lambda name: [name, b"", 1, bytes(16), b"x"],
    Method.PUT_SHARED: lambda name: [name, b"", 1, bytes(16), b"", 0, 0, 1],
    Method.GET_SMALL: lambda name: [name, 0, None, True],
    Method.HAVE: lambda name: [[name]],
    Method.UNDELETE: lambda name: [[name]],
    Method.STAT: lambda name: [name],
    Method.RENEW: lambda name: [[name], 1],
    Method.DELETE: lambda name: [[name], 1, bytes(16)],
    Method.COPY_FROM: lambda name: [name, "n2", 1],
    Method.COPY_MANY: lambda name: [[name], "n2", 1, bytes(16), ""],
    Method.GET_MANY: lambda name: [[name]],
    Method.REPORT: lambda name: [name],
    Method.FILES: lambda name: [[name], bytes(16)],
    Method.POSITIONS: lambda name: [[name], bytes(16)],
    Method.NOTE_SHORT: lambda name: [[name], False],
    Method.NEXT_SHORT: lambda name: [[name]],
    Method.VERIFY: lambda name: [[name], bytes(16)],
    Method.INSPECT: lambda name: [[name], bytes(16)],
    Method.NOTE_READ: lambda name: [[name], bytes(16)],
}
"""The request of each method that takes the names of chunks."""


async def call(client: ChunkClient, method: Method, body: bytes) -> None:
    """Call a method with any body."""
    if method not in (Method.PUT, Method.GET, Method.GET_MANY):
        await client._channel.call(method, body, deadline=soon())
        return
    async with client._pool.open() as stream:
        await stream.send_request(method, body, remaining_s=10)
        await stream.receive_response()


async def test_s03_a_name_that_is_no_hash_is_refused_by_each_method_before_a_file_is_opened(tmp_path: Path) -> None:
    assert set(Method) - BODIES.keys() == {
        Method.LIST,
        Method.STATUS,
        Method.PRESENT,
        Method.SET_CAPACITY,
        Method.HOST_KEYS,
        Method.LOGS,
        Method.RELAY,
        Method.WORKER_REPORTS,
    }
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path), disk) as (client, _):
        disk.calls.clear()
        for method, body in BODIES.items():
            for name in NAMES:
                sent = msgspec.msgpack.encode(body(name))
                with pytest.raises(Refused) as refused:
                    await call(client, method, sent)
                assert refused.value.code == "BadRequest", (method, name)
        assert [call for call in disk.calls if call[0] != "space"] == []  # free space is measured all the time


@pytest.mark.parametrize("name", [b"", b"../" * 10 + b"xxx", b"a" * 31, b"a" * 33, b"/etc/passwd"])
def test_s03_a_name_of_another_length_never_becomes_a_path(tmp_path: Path, name: bytes) -> None:
    layout = Layout(tmp_path)
    for path in (layout.chunk_path, layout.quarantine_path):
        with pytest.raises(Refused) as refused:
            path((1, name))
        assert refused.value.code == "BadChunkId"


@pytest.mark.parametrize(
    "name", [b"../../../../../../../etc/passwd/", bytes(32), b"\n" * 32, b"%2e%2e%2f" * 3 + b"12345"]
)
def test_s03_any_32_bytes_stay_inside_the_folder(tmp_path: Path, name: bytes) -> None:
    path = Layout(tmp_path).chunk_path((1, name))
    assert path.parent.parent == tmp_path / "space-1"
    assert path.name == name.hex()


async def test_s03_a_symbolic_link_in_place_of_a_chunk_is_not_followed(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, b"data")
        file, outside = file_of(tmp_path, chunk_id), tmp_path / "outside"
        file.rename(outside)
        file.symlink_to(outside)
        for read in (lambda: get(client, chunk_id, 0, 4), lambda: client.stat(chunk_id, deadline=soon())):
            with pytest.raises(Corrupt):
                await read()
        assert await client.renew([chunk_id], 2, deadline=soon()) == [False]
        assert await client.replica_files([chunk_id], deadline=soon()) == (None,)
        assert await client.report_corrupt_replica(chunk_id, deadline=soon()) == "bad"
        assert not file.is_symlink()
        await put(client, b"data")
        assert await get(client, chunk_id, 0, 4) == b"data"
        assert outside.is_file()
