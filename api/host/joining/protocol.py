"""The messages between a joining host and the cluster. Does no I/O.

Rules:
* The token contains the address of the invitation, the hash of its certificate, and a secret. The host sends nothing
  until it has checked the certificate against the hash, so no other server receives a MAC made with the secret.
* The secret is never sent. It is the key of a MAC over the certificate's hash, the invitation's nonce and the whole
  request. So a request cannot be changed or replayed.
* The private keys of nodes are never sent. The host sends public keys and receives certificates.
"""

import base64
import hashlib
import hmac

import msgspec

from cluster.errors import UNDECODABLE, Refused, WireError
from cluster.local.restored import RestoreRecord
from cluster.text import decode_base64url

TOKEN_PREFIX = "trilith1."  # noqa: S105 - not a secret
"""The prefix of every join token, which identifies the version of this protocol."""

SECRET_BYTES = 16
NONCE_BYTES = 32
MAC_BYTES = 32
_CHECKSUM_BYTES = 4

REQUEST_BYTES_MAX = 16 * 1024
RESPONSE_BYTES_MAX = 1024 * 1024

BASE_PORT_COUNT = 3
"""The number of ports that a joining host offers: one for its first disk, and two for members.

A host gets at most two members, because losing three would cost a cluster of five members its majority. Each additional
disk adds a port.
"""

ROLES = ("metaraft", "chunkd", "api", "api.steward")
"""The roles of a host's nodes. A joining host has one key pair for each role."""


class JoinToken(msgspec.Struct, frozen=True, array_like=True):
    """The content of a join token.

    `certificate` is the SHA-256 of the invitation's certificate (DER). `expires_s` is a Unix time, and is used only in
    messages.
    """

    host: str
    port: int
    certificate: bytes
    secret: bytes
    expires_s: int

    def __repr__(self) -> str:
        return f"Token({self.host!r}, {self.port}, [hidden])"


class JoinRequest(msgspec.Struct, frozen=True, tag="join"):
    """A host's request to join the cluster.

    `address` is where the other nodes reach the host. `disks` is the number of its disks, and `ports` lists the free
    ports for its nodes, on which the host listens during the request. `keys` has a public key (PEM) for each of
    `ROLES`. `disk_ids` has the id of each disk that already contains chunks of the cluster, and an empty string for
    each new disk. `apis` is the number of API processes that the host requests.
    """

    address: str
    zone: str
    ports: tuple[int, ...]
    keys: dict[str, str]
    disks: int = 1
    disk_ids: tuple[str, ...] = ()
    apis: int = 1
    has_master_key: bool = False


class JoinCompleted(msgspec.Struct, frozen=True, tag="joined"):
    """Reports that the host at this address has joined and runs its nodes."""

    address: str


class GetOrigin(msgspec.Struct, frozen=True, tag="get_origin"):
    """A request for the cluster's id and, if it was restored or recovered, the state from which it was created. A host
    sends it before `JoinRequest` if it has disks or files of a cluster."""


class GetNewcomer(msgspec.Struct, frozen=True, tag="get_newcomer"):
    """A request that asks a host whether it is waiting to join a cluster.

    A host that is not part of a cluster responds with `Newcomer`, and an inviting host responds with `Acknowledged`.
    """


type Request = JoinRequest | JoinCompleted | GetOrigin | GetNewcomer


class Newcomer(msgspec.Struct, frozen=True, tag="newcomer"):
    """A host of `trilith autojoin` that is not part of a cluster yet, with its list of `hosts`."""

    name: str
    hosts: tuple[str, ...]
    is_empty: bool
    is_joining: bool


class ClusterOrigin(msgspec.Struct, frozen=True, tag="origin"):
    """The id of the inviting cluster and, if it was restored or recovered, the state from which it was created."""

    cluster_id: str
    restored: RestoreRecord | None


class JoinGrant(msgspec.Struct, frozen=True, tag="grant"):
    """The inviting host's response to `JoinRequest`, with everything that the new host needs.

    `config` is the host's cluster.toml, without its chunk daemon. `certificates` maps the names of nodes to
    certificates (PEM). `members` lists the members that move to the host, and `new_member` is a member that is added
    there. `removed` lists the chunk daemons that the host replaces. `tls_files` has additional files of the folder
    `tls`. `first_layout` is the content of `FIRST_LAYOUT_FILE`.
    """

    config: str
    authority: str
    """The certificate of the cluster's CA (PEM)."""
    certificates: dict[str, str]
    credentials: str
    cluster_key: str
    chunkd: str
    members: tuple[str, ...]
    removed: tuple[str, ...]
    further_chunkds: tuple[str, ...] = ()
    new_member: str = ""
    tls_files: dict[str, bytes] = {}
    restored: RestoreRecord | None = None
    first_layout: str = ""
    needs_master_key: bool = False

    def __repr__(self) -> str:
        return f"Grant({self.chunkd!r}, [hidden])"


class Acknowledged(msgspec.Struct, frozen=True, tag="noted"):
    """An empty response that acknowledges a request."""


class Failure(msgspec.Struct, frozen=True, tag="failure"):
    """The response to a request that was refused or has failed."""

    error: WireError


type Response = JoinGrant | ClusterOrigin | Newcomer | Acknowledged | Failure


def encode_token(token: JoinToken) -> str:
    """Encode a join token as text that contains no characters which a shell would interpret."""
    content = msgspec.msgpack.encode(token)
    return TOKEN_PREFIX + base64.urlsafe_b64encode(content + _checksum(content), padded=False).decode()


def decode_token(text: str) -> JoinToken:
    """Decode a join token. Raises Refused (BadToken) if it is invalid; the message quotes no part of the token."""
    incomplete = Refused("BadToken", "the token is incomplete or mistyped: copy the whole line of `trilith host add`")
    if not text.startswith("trilith") or not text.isascii():
        raise incomplete
    if not text.startswith(TOKEN_PREFIX):
        raise Refused(
            "BadToken", "the token is from another version of Trilith: install the same version on both hosts"
        )
    encoded = text.removeprefix(TOKEN_PREFIX)
    try:
        raw = decode_base64url(encoded)
        content, checksum = raw[:-_CHECKSUM_BYTES], raw[-_CHECKSUM_BYTES:]
        if checksum != _checksum(content):
            raise incomplete
        return msgspec.msgpack.decode(content, type=JoinToken)
    except (ValueError, *UNDECODABLE):
        raise incomplete from None


def _checksum(content: bytes) -> bytes:
    """Return the short checksum that detects typing errors in a token."""
    return hashlib.sha256(content).digest()[:_CHECKSUM_BYTES]


def sign_request(token: JoinToken, nonce: bytes, request: Request) -> bytes:
    """Encode a request, and prefix it with its MAC."""
    body = msgspec.json.encode(request)
    return _mac(token, nonce, body) + body


def verify_request(token: JoinToken, nonce: bytes, message: bytes) -> Request:
    """Verify the MAC of a message, and decode its request.

    Raises Refused: BadToken if the MAC is wrong, and BadRequest if the request cannot be decoded.
    """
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


def _mac(token: JoinToken, nonce: bytes, body: bytes) -> bytes:
    return hmac.digest(token.secret, token.certificate + nonce + body, "sha256")
