"""The handshake that opens every connection, and checks the cluster, service, mode, names and protocol versions.

The client sends a HELLO. The server responds with its own HELLO, or with an ERROR that states the mismatch and then
closes. Nothing else is read before that, and no frame longer than HELLO_BYTES_MAX.

With TLS, the end that has the newer key registry (`cluster.node_keys`) then sends it. An end checks the other's key
immediately if its own registry is at least as new, and otherwise after it has received the newer registry.
"""

from typing import Literal

import msgspec
import trio

from cluster.config import Address
from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity, peer_role
from cluster.limits import MIB, Timings
from cluster.node_keys.peer_check import PeerCheck, decode_registry, encode_registry, peer_check_for_node
from cluster.node_keys.registry import NodeKey, key_from_certificate, may_replace_registry
from cluster.rpc.frames import (
    HEADER_BYTES,
    HELLO_BYTES_MAX,
    PROTOCOL_VERSION,
    Frame,
    FrameError,
    Kind,
    decode_error,
    decode_header,
    encode,
    encode_error,
)
from cluster.rpc.sockets import dial
from cluster.rpc.streams import Connection

type Mode = Literal["mux", "transfer"]


class Hello(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=False):
    """The body of a HELLO frame, in both directions.

    `expects` is the name that the peer should have. `trace_contexts` is always set, because a node of release 0.5.0
    sends the messages of `cluster.rpc.trace_context` only then. The releases without encryption lack that field.
    `registry` is the revision of the node's key registry, or None if it exchanges none.
    """

    cluster_id: str
    service: str
    mode: Mode
    name: str
    expects: str
    protocol_min: int = PROTOCOL_VERSION
    protocol_max: int = PROTOCOL_VERSION
    role: str = ""
    trace_contexts: bool | None = None
    registry: int | None = None


_REGISTRY_BYTES_MAX = MIB

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Hello)


def reason_to_reject_hello(hello: Hello, service: str, me: NodeIdentity, certified: str | None) -> Refused | None:
    """Return the error with which a server rejects this client, or None. `certified` is the name in its certificate."""
    if not hello.protocol_min <= PROTOCOL_VERSION <= hello.protocol_max:
        return Refused(
            "WrongProtocol",
            f"{hello.name} speaks protocol {hello.protocol_min} to {hello.protocol_max}; "
            f"{me.name} speaks {PROTOCOL_VERSION}",
        )
    if hello.cluster_id != me.cluster_id:
        return Refused("WrongCluster", f"this is cluster {me.cluster_id}, not {hello.cluster_id}")
    if hello.service != service:
        return Refused("WrongService", f"{me.name} serves {service}, not {hello.service}")
    if hello.expects != me.name:
        return Refused("WrongName", f"this is node {me.name}, not {hello.expects}")
    if certified is not None and hello.name != certified:
        return Refused("WrongName", f"the peer claims to be {hello.name}, but its certificate is for {certified}")
    if not hello.name:
        return Refused("WrongName", "the peer sent no node name in its handshake")
    return None


def handshake_timeout_s(timings: Timings) -> float:
    """Return the timeout for opening a transfer connection, which is as long as the idle timeout of an open one.

    A burst of requests opens dozens of connections at the same time, while both hosts are at their busiest.
    """
    return max(timings.connect_s, timings.transfer_idle_s)


async def connect(
    address: Address, service: str, mode: Mode, peer: str, me: NodeIdentity, timeout_s: float
) -> Connection:
    """Connect to a node and perform the client's side of the handshake.

    Raises Unavailable (NotConnected) after the timeout, and the errors of `dial` and `client_handshake`.
    """
    try:
        with trio.fail_after(timeout_s):
            connection = await dial(address, peer, me)
            try:
                await client_handshake(connection, service, mode, peer, me)
            except BaseException:
                connection.close()
                raise
    except trio.TooSlowError as error:
        raise Unavailable("NotConnected", f"no connection to {peer} within {timeout_s} s") from error
    return connection


async def client_handshake(connection: Connection, service: str, mode: Mode, peer: str, me: NodeIdentity) -> None:
    """Perform the client's side of the handshake.

    Raises the server's refusal, Refused (WrongName) for an unexpected peer, Refused (LockedOut) for an untrusted key,
    and Unavailable (NotConnected) if the connection fails.
    """
    check = _KeyCheck(connection, me)
    mine = Hello(
        me.cluster_id, service, mode, me.name, peer, role=me.role, trace_contexts=True, registry=check.revision
    )
    try:
        await connection.send_all(encode(Kind.HELLO, body=_encoder.encode(mine)))
        frame = await receive_frame(connection, HELLO_BYTES_MAX)
        if frame is None:
            raise Unavailable("NotConnected", f"{peer} closed the connection before the handshake")
        if frame.kind == Kind.ERROR:
            raise decode_error(frame.body)
        theirs = _decode_hello(frame)
        check.admit_unless_peer_registry_newer(theirs)
        await check.exchange_registry(theirs)
    except (trio.BrokenResourceError, FrameError) as error:
        raise Unavailable("NotConnected", f"{peer} did not complete the handshake: {error}") from error
    if theirs.name != peer or theirs.cluster_id != me.cluster_id:
        raise Refused(
            "WrongName",
            f"expected {peer} of cluster {me.cluster_id}, but reached {theirs.name} of cluster {theirs.cluster_id}",
        )


async def server_handshake(connection: Connection, service: str, me: NodeIdentity) -> Hello | None:
    """Perform the server's side of the handshake, and return the client's HELLO.

    With TLS, its name and role are those in the certificate. Returns None if the client closed the connection or was
    refused. Raises FrameError for a malformed HELLO, Refused (LockedOut) for an untrusted key, and Unavailable
    (NotConnected) for an unconfirmed key. A refused client is sent the reason.
    """
    try:
        frame = await receive_frame(connection, HELLO_BYTES_MAX)
        if frame is None:
            return None
        hello = _decode_hello(frame)
    except FrameError as error:
        await send_refusal(connection, Refused("BadHello", f"{me.name} speaks protocol {PROTOCOL_VERSION}: {error}"))
        raise
    refused = reason_to_reject_hello(hello, service, me, connection.peer_name)
    if refused is not None:
        await send_refusal(connection, refused)
        return None
    check = _KeyCheck(connection, me, serves=True)
    try:
        check.admit_unless_peer_registry_newer(hello)
    except (Refused, Unavailable) as error:
        await send_refusal(connection, error)
        raise
    mine = Hello(
        me.cluster_id,
        service,
        hello.mode,
        me.name,
        hello.name,
        role=me.role,
        trace_contexts=True,
        registry=check.revision,
    )
    await connection.send_all(encode(Kind.HELLO, body=_encoder.encode(mine)))
    await check.exchange_registry(hello)
    if connection.certificate is None:
        return hello
    return msgspec.structs.replace(hello, role=peer_role(connection.certificate))


class _KeyCheck:
    """Checks the peer's key against the key registry during a handshake. Does nothing on a Unix socket."""

    def __init__(self, connection: Connection, me: NodeIdentity, *, serves: bool = False) -> None:
        self._connection = connection
        self._serves = serves
        self._check = None if connection.certificate is None else peer_check_for_node(me)
        self._known = None if self._check is None else self._check.current_registry()
        self.revision = None if self._known is None else self._known.revision

    def admit_unless_peer_registry_newer(self, theirs: Hello) -> None:
        """Check the peer's key, unless the peer is about to send a newer registry.

        Raises Refused (LockedOut) if the key is not trusted.
        """
        if self._check is not None and (theirs.registry or 0) <= (self.revision or 0):
            self._admit_peer_key(self._check, key_from_certificate(self._connection.certificate or b""))

    async def exchange_registry(self, theirs: Hello) -> None:
        """Send the key registry if ours is newer, or receive the peer's newer registry and then check the peer's key.

        Raises Refused (LockedOut) if the key is not trusted, and FrameError for a malformed registry.
        """
        if self._check is None or self._known is None or theirs.registry in (None, self.revision):
            return
        if (theirs.registry or 0) < self._known.revision:
            await self._connection.send_all(encode(Kind.HELLO, body=encode_registry(self._known)))
            return
        frame, key = (
            await receive_frame(self._connection, _REGISTRY_BYTES_MAX),
            key_from_certificate(self._connection.certificate or b""),
        )
        try:
            offered = decode_registry(b"" if frame is None else frame.body)
            is_taken = may_replace_registry(self._check.current_registry(), offered, key)
        except UNDECODABLE as error:
            raise FrameError(f"the key registry that {key.name} sent cannot be read: {error}") from error
        if is_taken:
            await self._check.adopt_registry(offered)
        self._admit_peer_key(self._check, key)

    def _admit_peer_key(self, check: PeerCheck, key: NodeKey) -> None:
        check.admit(self._connection, key)
        if self._serves:
            check.require_third_host_confirmation(key)


async def send_refusal(connection: Connection, error: TrilithError) -> None:
    """Send the client the error that explains why its connection is closed."""
    await connection.send_all(encode(Kind.ERROR, body=encode_error(error)))


def _decode_hello(frame: Frame) -> Hello:
    if frame.kind != Kind.HELLO:
        raise FrameError(f"a connection must begin with a hello frame, not with a frame of kind {frame.kind}")
    try:
        return _decoder.decode(frame.body)
    except UNDECODABLE as error:
        raise FrameError(f"the hello frame cannot be read: {error}") from error


async def receive_exactly(connection: Connection, view: memoryview) -> None:
    """Receive bytes until `view` is full. Raises BrokenResourceError if the stream ends first."""
    while view:
        size = await connection.receive_into(view)
        if size == 0:
            raise trio.BrokenResourceError("the peer closed the connection")
        view = view[size:]


async def receive_frame(connection: Connection, body_bytes_max: int) -> Frame | None:
    """Receive exactly one frame, or return None at the end of the stream. Raises FrameError for a malformed frame."""
    head = memoryview(bytearray(HEADER_BYTES))
    size = await connection.receive_into(head)
    if size == 0:
        return None
    await receive_exactly(connection, head[size:])
    header = decode_header(head, body_bytes_max)
    if header.kind == Kind.DATA:
        raise FrameError("received raw data where an RPC frame was expected")
    body = bytearray(header.body_bytes)
    await receive_exactly(connection, memoryview(body))
    return Frame(*header[:6], bytes(body))


def connection_lost_error(peer: str, *, sent: bool, reason: str = "") -> TrilithError:
    """Return the error for a request whose connection was lost: OutcomeUnknown if it was sent, else Unavailable."""
    because = f": {reason}" if reason else ""
    if sent:
        return OutcomeUnknown("ConnectionLost", f"the connection to {peer} was lost before its response{because}")
    return Unavailable("NotConnected", f"there is no connection to {peer}{because}")
