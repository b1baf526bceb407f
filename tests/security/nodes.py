"""A chunk daemon and a metadata member that listen on TCP, and peers with and without keys of their cluster."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import msgspec
import trio

from chunkd.protocol.messages import Method as ChunkMethod
from chunkd.server import ChunkServer
from cluster.config import Address, Config, TcpAddress
from cluster.errors import Refused, Unavailable
from cluster.identity import NodeIdentity, load_identity, load_tls_identity, make_ca, make_node_certificate
from cluster.rpc.frames import Kind, encode
from cluster.rpc.handshake import Hello
from cluster.rpc.sockets import dial
from metaraft.protocol.messages import SERVICE
from metaraft.protocol.messages import Method as MemberMethod
from metaraft.server.member import Member
from metaraft.storage.member_folder import create_member_files
from tests.chunkd.daemon import make_config, node_store
from tests.cluster.rpc.connection_pair import receive_some
from tests.disk import FaultyDisk

METHODS = {"chunkd": tuple(ChunkMethod), SERVICE: tuple(MemberMethod)}
"""All methods of each service."""


@dataclass(frozen=True)
class Node:
    """A running node."""

    service: str
    name: str
    address: Address


@dataclass(frozen=True)
class Nodes:
    """One node of each kind. `disk` is that of the chunk daemon."""

    config: Config
    nodes: tuple[Node, Node]
    disk: FaultyDisk


@asynccontextmanager
async def tls_nodes(root: Path) -> AsyncIterator[Nodes]:
    """Run both until the context ends. The folder `tls` has their keys and those of `api-1`."""
    made = make_config(root)
    member = msgspec.structs.replace(made.member[0], listen="tcp:127.0.0.1:0")
    daemon = msgspec.structs.replace(made.chunkd[0], listen="tcp:127.0.0.1:0")
    limits = msgspec.structs.replace(made.limits, map_bytes=1 << 26, free_bytes_min=0, free_percent_min=0)
    config = msgspec.structs.replace(made, member=(member,), chunkd=(daemon,), limits=limits)
    make_ca(root / "tls", config.cluster_id)
    for name, role in ((member.name, "metaraft"), (daemon.name, "chunkd"), ("api-1", "api")):
        make_node_certificate(root / "tls", name, role)
    create_member_files(config, member)
    disk = FaultyDisk()
    with (
        node_store(config, made.chunkd[0], disk) as store,
        closing(Member(config, member, load_identity(config, member.name))) as served,
    ):
        async with trio.open_nursery() as nursery:
            chunks = ChunkServer(store, daemon, config, load_identity(config, daemon.name))
            yield Nodes(
                config,
                (
                    Node("chunkd", daemon.name, await nursery.start(chunks.run)),
                    Node(SERVICE, member.name, await nursery.start(served.run)),
                ),
                disk,
            )
            nursery.cancel_scope.cancel()


def strangers(folder: Path, config: Config) -> dict[str, NodeIdentity]:
    """Peers that claim to be `api-1` and accept any server, but have no keys of the cluster."""
    make_ca(folder, config.cluster_id)
    make_node_certificate(folder, "api-1", "api")
    other = load_tls_identity(folder, config.cluster_id, "api-1").client_context
    without = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    found = {}
    for name, context in (("another cluster's key", other), ("no certificate", without)):
        assert context is not None
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        found[name] = NodeIdentity(config.cluster_id, "api-1", None, context)
    return found


def request(node: Node, method: int, config: Config) -> bytes:
    """What a peer sends to call a method: the handshake and an empty request."""
    hello = Hello(config.cluster_id, node.service, "mux", "api-1", node.name, trace_contexts=True)
    return encode(Kind.HELLO, body=msgspec.msgpack.encode(hello)) + encode(Kind.REQUEST, method, 1, remaining_ms=10_000)


async def response(node: Node, me: NodeIdentity | None, sent: bytes) -> bytes:
    """The first bytes that a node responds with, after decryption; empty if it closes the connection. Without an
    identity the connection is not encrypted."""
    with trio.fail_after(30):
        try:
            return await (_plain_response(node, sent) if me is None else _response(node, me, sent))
        except Refused, Unavailable, trio.BrokenResourceError:
            return b""


async def _plain_response(node: Node, sent: bytes) -> bytes:
    assert isinstance(node.address, TcpAddress)
    async with await trio.open_tcp_stream(node.address.host, node.address.port) as stream:
        await stream.send_all(sent)
        return bytes(await stream.receive_some())


async def _response(node: Node, me: NodeIdentity, sent: bytes) -> bytes:
    connection = await dial(node.address, node.name, me)
    try:
        await connection.send_all(sent)
        return await receive_some(connection, 1000)
    finally:
        connection.close()
