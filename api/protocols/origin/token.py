"""The edge token: a single string with everything that an edge needs to reach the origin. Does no I/O.

The cluster stores only a hash of the secret. The secret is random, so a fast hash is enough.

The token lets its holder state any client's address and use of TLS. It grants no other access.
"""

import base64
import secrets

import msgspec
from blake3 import blake3

from cluster.errors import UNDECODABLE, Refused
from cluster.text import decode_base64url

_PREFIX = "trilith-edge-1."


class EdgeToken(msgspec.Struct, frozen=True, array_like=True):
    """The decoded token of an edge.

    `origins` are the URLs of the object port. The edge trusts `certificates` (PEM) in addition to the system's CAs. If
    `is_fixed` is set, the edge uses only `origins` and no other hosts of the cluster. `requires_tls` is set unless
    the token is from version 0.5.0 (`api.protocols.origin.link_tls`).
    """

    name: str
    secret: str
    origins: tuple[str, ...]
    certificates: str = ""
    is_fixed: bool = False
    requires_tls: bool = False

    @property
    def credential(self) -> str:
        """The credential that the edge sends with each request to the origin, as `NAME:SECRET`."""
        return f"{self.name}:{self.secret}"

    def to_text(self, prefix: str = _PREFIX) -> str:
        return prefix + base64.urlsafe_b64encode(msgspec.msgpack.encode(self), padded=False).decode()

    def __repr__(self) -> str:
        return f"EdgeToken(name={self.name!r}, origins={self.origins!r})"


def parse_token(text: str) -> EdgeToken:
    """Decode an edge token. Raises Refused (BadEdgeToken) if it is malformed or truncated."""
    if (token := decode_token(text, _PREFIX)) is None:
        message = f"this is not a complete edge token; `trilith edge add NAME` prints one, which begins with {_PREFIX}"
        raise Refused("BadEdgeToken", message)
    return token


def decode_token(text: str, prefix: str) -> EdgeToken | None:
    """Decode a token that begins with `prefix`, or return None if it is malformed or truncated."""
    before, _, encoded = "".join(text.split()).partition(prefix)  # a pasted token may be wrapped
    try:
        token = msgspec.msgpack.decode(decode_base64url(encoded), type=EdgeToken)
    except (ValueError, *UNDECODABLE):
        return None
    return None if before or not token.origins else token


def new_edge_secret() -> str:
    return secrets.token_urlsafe(32)


def hash_secret(secret: str) -> bytes:
    """Return the hash of an edge's secret, which the cluster stores instead of the secret."""
    return blake3(secret.encode(), derive_key_context="trilith 2026 edge token v1").digest()
