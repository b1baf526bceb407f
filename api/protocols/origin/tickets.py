"""Tickets, which prove that an edge is authorized to read something. Any API process can check one without a query.

A ticket is a grant plus a keyed hash under the cluster key. It is valid for one edge, until it expires.

A ticket for a chunk lasts ten minutes. During a long download, the edge can renew it for up to a day, while the version
exists and is not encrypted. Blocks are fetched whole. So if an object was copied from a range of another object, the
edge receives other bytes of that source in the first and the last block. It never sends them to a client.
"""

import time
from collections.abc import Callable

import msgspec

from api.protocols.origin.protocol import decode, encode
from cluster.errors import Refused
from cluster.sealing import Sealer
from metaraft.protocol.model import Scheme

_MAC_BYTES = 16


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """The read permission that an edge's ticket (a signed token) carries. `expires_s` is its expiry time in Unix
    seconds."""

    expires_s: int


class ChunkGrant(Grant, frozen=True, array_like=True, tag="chunk"):
    """Allows reading the blocks [first, stop) of one chunk.

    The chunk's other blocks may belong only to another object, because a copy of a byte range shares the chunks of its
    source.
    """

    space: int
    chunk_id: bytes
    chunk_bytes: int
    scheme: Scheme
    first: int
    stop: int


class DownloadGrant(Grant, frozen=True, array_like=True, tag="download"):
    """Allows requesting the chunk references for the bytes [start, stop) of one object version."""

    bucket: str
    bucket_id: int
    key: str
    revision: int
    null: bool
    start: int
    stop: int


class Tickets:
    """Issues and verifies tickets, the signed tokens that authorize an edge to read chunks. `now` is the wall clock."""

    def __init__(self, sealer: Sealer, now: Callable[[], float] = time.time) -> None:
        self._sealer = sealer
        self.now = now

    def issue(self, edge: str, grant: Grant) -> bytes:
        """Return a ticket (a signed token) that gives the read permission `grant` to one edge."""
        encoded = encode(grant)
        return self._sealer.keyed_hash(_text_to_sign(edge, encoded)) + encoded

    def check[G: Grant](self, edge: str, ticket: bytes, shape: type[G]) -> G:
        """Verify a ticket and return its grant.

        Raises Refused: InvalidTicket if it has expired or was not issued to this edge, and InvalidArgument if it is
        malformed.
        """
        mark, encoded = ticket[:_MAC_BYTES], ticket[_MAC_BYTES:]
        if not self._sealer.matches_keyed_hash(_text_to_sign(edge, encoded), mark):
            raise Refused("InvalidTicket", f"the ticket was not issued to the edge {edge}")
        grant = decode(encoded, shape)
        if grant.expires_s < self.now():
            raise Refused("InvalidTicket", "the ticket has expired")
        return grant


def _text_to_sign(edge: str, grant: bytes) -> str:
    """Return the text that a ticket's keyed hash covers.

    It begins with a NUL to separate it from users' secrets, which are hashed with the same key and never contain a NUL.
    """
    return f"\0edge ticket\0{edge}\0{grant.hex()}"
