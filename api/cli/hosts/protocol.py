"""What a host and the cluster that it joins say to each other. Pure.

Rules:
* The token has the address of the invitation, the hash of its certificate, and a secret. The host sends nothing before
  it has compared the certificate, so nobody else gets a proof.
* The secret is never sent. Each request has a MAC under it of the certificate, a nonce of the invitation and the whole
  request, so it cannot be changed, or used again.
* Private keys never travel: the host sends public ones, and gets certificates.
"""

import base64
import hashlib
import hmac

import msgspec

from cluster.errors import UNDECODABLE, Refused, WireError

PREFIX = "trilith1."
"""Begins each token, and names the version of this protocol."""

SECRET_BYTES = 16
NONCE_BYTES = 32
MAC_BYTES = 32
_CHECKSUM_BYTES = 4

REQUEST_BYTES_MAX = 16 * 1024
RESPONSE_BYTES_MAX = 1024 * 1024

PORTS = 3
"""How many ports a host offers: one for a chunk daemon, and two for members. With more members on one host its loss
would cost the majority of five."""

ROLES = ("metaraft", "chunkd", "api", "api.steward")
"""Roles of the nodes of a host; one key is certified for each."""


class Token(msgspec.Struct, frozen=True, array_like=True):
    """The content of a token. `certificate`: SHA-256 of the invitation's (DER). `expires_s`: Unix time, for
    messages."""

    host: str
    port: int
    certificate: bytes
    secret: bytes
    expires_s: int

    def __repr__(self) -> str:
        return f"Token({self.host!r}, {self.port}, [hidden])"


class Join(msgspec.Struct, frozen=True, tag="join"):
    """A host asks to join. `address`: where the other nodes reach it; `ports`: `PORTS` free ones, on which it listens
    meanwhile; `keys`: a public key (PEM) for each of `ROLES`."""

    address: str
    zone: str
    ports: tuple[int, ...]
    keys: dict[str, str]


class Joined(msgspec.Struct, frozen=True, tag="joined"):
    """The host at this address runs its nodes."""

    address: str


type Request = Join | Joined


class Grant(msgspec.Struct, frozen=True, tag="grant"):
    """All that a host needs. `config`: its cluster.toml, without its chunk daemon; `certificates`: PEM by name of the
    node; `members`: those that move to it; `removed`: chunk daemons that it replaces."""

    config: str
    authority: str
    certificates: dict[str, str]
    credentials: str
    cluster_key: str
    chunkd: str
    members: tuple[str, ...]
    removed: tuple[str, ...]

    def __repr__(self) -> str:
        return f"Grant({self.chunkd!r}, [hidden])"


class Noted(msgspec.Struct, frozen=True, tag="noted"):
    """The response to `Joined`."""


class Failure(msgspec.Struct, frozen=True, tag="failure"):
    """The request was refused, or failed."""

    error: WireError


type Response = Grant | Noted | Failure


def encode_token(token: Token) -> str:
    """The token as text without characters that a shell interprets."""
    content = msgspec.msgpack.encode(token)
    return PREFIX + base64.urlsafe_b64encode(content + _checksum(content)).decode().rstrip("=")


def decode_token(text: str) -> Token:
    """Read a token. Raises Refused (BadToken), whose message has no part of it."""
    incomplete = Refused(
        "BadToken", "the token is incomplete or mistyped: copy the whole line of `trilith node invite`"
    )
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
    """A request with its MAC before it."""
    body = msgspec.json.encode(request)
    return _mac(token, nonce, body) + body


def open_request(token: Token, nonce: bytes, message: bytes) -> Request:
    """The request in a message. Raises Refused (BadToken, BadRequest)."""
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
