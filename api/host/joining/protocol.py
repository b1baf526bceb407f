"""The messages between a joining host and the cluster. Pure.

Rules:
* The token has the address of the invitation, the hash of its certificate, and a secret. The host sends nothing until
  it has checked the certificate against the hash, so no other server receives a MAC made with the secret.
* The secret is never sent. It is the key of a MAC over the certificate's hash, the invitation's nonce and the whole
  request. So a request cannot be changed or replayed.
* The private keys of nodes are never sent. The host sends public keys and receives certificates.
"""

import base64
import hashlib
import hmac

import msgspec

from cluster.errors import UNDECODABLE, Refused, WireError
from cluster.local.restored import Restored

PREFIX = "trilith1."
"""Begins each token, and names the version of this protocol."""

SECRET_BYTES = 16
NONCE_BYTES = 32
MAC_BYTES = 32
_CHECKSUM_BYTES = 4

REQUEST_BYTES_MAX = 16 * 1024
RESPONSE_BYTES_MAX = 1024 * 1024

PORTS = 3
"""How many ports a host offers: one for its first disk, and two for members. With three members on one host, the loss
of that host would cost a cluster of five members its majority. Each additional disk adds a port."""

ROLES = ("metaraft", "chunkd", "api", "api.steward")
"""Roles of the nodes of a host; one key is certified for each."""


class Token(msgspec.Struct, frozen=True, array_like=True):
    """The content of a token. `certificate` is the SHA-256 of the invitation's certificate (DER). `expires_s` is a Unix
    time, and is used only in messages."""

    host: str
    port: int
    certificate: bytes
    secret: bytes
    expires_s: int

    def __repr__(self) -> str:
        return f"Token({self.host!r}, {self.port}, [hidden])"


class Join(msgspec.Struct, frozen=True, tag="join"):
    """A host's request to join.

    `address` is where the other nodes reach the host. `ports` has free ports for this many `disks`, on which the host
    listens during the request. `keys` has a public key (PEM) for each of `ROLES`. `disk_ids` has the id of each
    disk that returns with its chunks, and an empty text for each new one. `apis` is the number of API processes
    that the host wants.
    """

    address: str
    zone: str
    ports: tuple[int, ...]
    keys: dict[str, str]
    disks: int = 1
    disk_ids: tuple[str, ...] = ()
    apis: int = 1


class Joined(msgspec.Struct, frozen=True, tag="joined"):
    """Reports that the host at this address has joined and runs its nodes."""

    address: str


class GetOrigin(msgspec.Struct, frozen=True, tag="get_origin"):
    """Precedes `Join` if the host has disks or files of a cluster."""


class GetNewcomer(msgspec.Struct, frozen=True, tag="get_newcomer"):
    """A host that is not part of a cluster responds with `Newcomer`, and an invitation with `Noted`."""


type Request = Join | Joined | GetOrigin | GetNewcomer


class Newcomer(msgspec.Struct, frozen=True, tag="newcomer"):
    """A host of `trilith autojoin` that is not part of a cluster yet, with its list of `hosts`."""

    name: str
    hosts: tuple[str, ...]
    is_empty: bool
    is_joining: bool


class ClusterOrigin(msgspec.Struct, frozen=True, tag="origin"):
    """The id of the cluster, and what it was `restored` from."""

    cluster_id: str
    restored: Restored | None


class Grant(msgspec.Struct, frozen=True, tag="grant"):
    """Everything that a host needs to join.

    `config` is the host's cluster.toml, without its chunk daemon. `certificates` maps the names of nodes to
    certificates (PEM). `members` names the members that move to the host, and `new_member` one that is added there.
    `removed` names the chunk daemons that the host replaces. `tls_files` has additional files of the folder `tls`.
    `first_layout` is the content of `FIRST_LAYOUT_FILE`; release 0.3 and earlier do not send it.
    """

    config: str
    authority: str
    certificates: dict[str, str]
    credentials: str
    cluster_key: str
    chunkd: str
    members: tuple[str, ...]
    removed: tuple[str, ...]
    further_chunkds: tuple[str, ...] = ()
    new_member: str = ""
    tls_files: dict[str, bytes] = {}
    restored: Restored | None = None
    first_layout: str = ""

    def __repr__(self) -> str:
        return f"Grant({self.chunkd!r}, [hidden])"


class Noted(msgspec.Struct, frozen=True, tag="noted"):
    """A response without content."""


class Failure(msgspec.Struct, frozen=True, tag="failure"):
    """The request was refused, or failed."""

    error: WireError


type Response = Grant | ClusterOrigin | Newcomer | Noted | Failure


def encode_token(token: Token) -> str:
    """The token as text without characters that a shell interprets."""
    content = msgspec.msgpack.encode(token)
    return PREFIX + base64.urlsafe_b64encode(content + _checksum(content)).decode().rstrip("=")


def decode_token(text: str) -> Token:
    """Decode a token. Raises Refused (BadToken), with a message that quotes no part of the token."""
    incomplete = Refused("BadToken", "the token is incomplete or mistyped: copy the whole line of `trilith host add`")
    if not text.startswith("trilith") or not text.isascii():
        raise incomplete
    if not text.startswith(PREFIX):
        raise Refused("BadToken", "the token is of another version of Trilith: install the same one on both hosts")
    encoded = text.removeprefix(PREFIX)
    try:
        raw = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
        content, checksum = raw[:-_CHECKSUM_BYTES], raw[-_CHECKSUM_BYTES:]
        if checksum != _checksum(content):
            raise incomplete
        return msgspec.msgpack.decode(content, type=Token)
    except (ValueError, *UNDECODABLE):
        raise incomplete from None


def _checksum(content: bytes) -> bytes:
    """Detects typing errors."""
    return hashlib.sha256(content).digest()[:_CHECKSUM_BYTES]


def seal(token: Token, nonce: bytes, request: Request) -> bytes:
    """Encode a request, and prefix it with its MAC."""
    body = msgspec.json.encode(request)
    return _mac(token, nonce, body) + body


def open_request(token: Token, nonce: bytes, message: bytes) -> Request:
    """Verify the MAC of a message, and decode its request. Raises Refused (BadToken, BadRequest)."""
    mac, body = message[:MAC_BYTES], message[MAC_BYTES:]
    if not hmac.compare_digest(mac, _mac(token, nonce, body)):
        raise Refused("BadToken", "the token does not belong to this invitation")
    try:
        request: Request = msgspec.json.decode(body, type=Request)
    except UNDECODABLE as error:
        raise Refused(
            "BadRequest", f"the request cannot be read: {error}; install the same version on both hosts"
        ) from error
    return request


def _mac(token: Token, nonce: bytes, body: bytes) -> bytes:
    return hmac.digest(token.secret, token.certificate + nonce + body, "sha256")
