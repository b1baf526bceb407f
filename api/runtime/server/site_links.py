"""Accepts the TLS connections of standbys and edges on the object port, whether or not that port has a certificate.

Such a link uses TLS 1.3 with a pre-shared key and an ephemeral key exchange (RFC 8446, 2.2). Both sites derive the key
from the hash of the link's secret, so no certificate is involved.

* The ClientHello names the key in plain text. The server reads it before the handshake, because OpenSSL's callback
  cannot wait for the metadata.
* The key only protects the connection. Each request still needs the secret itself, which the server does not store.
"""

import re
import ssl
from collections.abc import Awaitable, Callable
from enum import IntEnum
from typing import Literal, NamedTuple

import trio
from blake3 import blake3

from cluster.rpc.streams import READ_BYTES, Connection, TlsConnection

type LinkKind = Literal["edge", "standby"]

_HANDSHAKE_RECORD = b"\x16"
_RECORD_HEADER_BYTES = 5
_RECORD_BYTES_MAX = 1 << 14
_FATAL_ALERT = b"\x15\x03\x03\x00\x02\x02"

_IDENTITY = re.compile(rb"trilith-link-1 (edge|standby) ([\w.-]{1,64}) ([0-9a-f]{16}) ([ -:<-~]{0,128});")


class LinkRefusal(IntEnum):
    """Why a port without a certificate refuses a link. The values are TLS alerts (RFC 8446, 6)."""

    OWN_CLUSTER = 49  # access_denied
    IS_STANDBY = 71  # insufficient_security
    NO_METADATA = 80  # internal_error
    UNKNOWN_KEY = 115  # unknown_psk_identity

    @property
    def alert(self) -> bytes:
        return _FATAL_ALERT + bytes([self])


class LinkIdentity(NamedTuple):
    """The public name of a link's key. `caller` is the id of a standby's own cluster, or empty."""

    kind: LinkKind
    name: str
    key_id: str
    caller: str = ""

    def to_text(self) -> str:
        return f"trilith-link-1 {self.kind} {self.name} {self.key_id} {self.caller};"


type FindLinkKey = Callable[[LinkIdentity], Awaitable[bytes | LinkRefusal]]


def derive_link_key(digest: bytes) -> bytes:
    """Return the pre-shared key of the link whose secret has this hash."""
    return blake3(digest, derive_key_context="trilith 2027 link key v1").digest()


def link_key_id(key: bytes) -> str:
    return blake3(key, derive_key_context="trilith 2027 link key id v1").hexdigest(8)


async def receive_client_hello(plain: Connection, received: bytearray) -> None:
    """Extend `received` until it has the first TLS record, or cannot be TLS. Raises BrokenResourceError."""
    while not received or (
        received.startswith(_HANDSHAKE_RECORD)
        and len(received) < _RECORD_HEADER_BYTES + min(int.from_bytes(received[3:5]), _RECORD_BYTES_MAX)
    ):
        if not (data := await plain.receive_some(_RECORD_BYTES_MAX)):
            raise trio.BrokenResourceError("the peer closed the connection during the handshake")
        received += data


def find_link_identity(hello: bytes) -> LinkIdentity | None:
    """Return the identity that a ClientHello offers, or None if it comes from an ordinary client."""
    if not hello.startswith(_HANDSHAKE_RECORD) or (found := _IDENTITY.search(hello)) is None:
        return None
    kind, name, key_id, caller = (one.decode() for one in found.groups())
    return LinkIdentity("edge" if kind == "edge" else "standby", name, key_id, caller)


def link_connection(accepted: Connection, key: bytes) -> TlsConnection:
    """Return a connection on the socket of `accepted` whose handshake requires the key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    context.set_ciphersuites("TLS_AES_128_GCM_SHA256")  # OpenSSL binds the callback's keys to SHA-256
    context.set_psk_server_callback(lambda _identity: key)
    connection = TlsConnection(accepted.socket, context, None)
    if accepted.read_bytes < READ_BYTES:
        connection.limit_buffers(4 * accepted.read_bytes)
    return connection
