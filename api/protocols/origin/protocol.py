"""The protocol between an edge and its origin, which runs over the origin's object port.

An edge forwards a client's request unchanged, and adds its own credential and the client's address. If the response
body would consist of unencrypted chunks, the origin sends the status and headers with `References` as the body. The
edge then fetches the blocks that it lacks with the call `blocks`. Each reference has a ticket that authorizes this
call.

A call is a POST with a MessagePack body. The edge removes all headers that start with `PREFIX` from what it forwards,
in both directions. So a client can neither make a call nor see a reference.
"""

import msgspec

from cluster.errors import UNDECODABLE, Refused
from cluster.limits import MIB
from metaraft.protocol.model import ChunkRef

PREFIX = "x-trilith-edge"

CREDENTIAL = PREFIX
"""Request header: the secret part of the edge's token."""

CLIENT = f"{PREFIX}-client"
"""Request header: the client's address, its URL scheme and optionally its TLS version, separated by spaces."""

CLAIMED = f"{PREFIX}-claimed"
"""Request header: the unverified client addresses in `Request.claimed`, separated by spaces."""

FRAMES = f"{PREFIX}-frames"
"""Request header: always `zstd`. An origin of version 0.5.0 sends references to compressed chunks only if it is set."""

CALL = f"{PREFIX}-call"
"""Request header: the name of a call. It marks a request as the edge's own, rather than forwarded from a client."""

CALL_PATH = b"/_edge/"
"""The prefix of the URL path of an edge's call to the origin, followed by the call's name. The path only makes logs
readable; `_edge` is not a valid bucket name."""

BODY = f"{PREFIX}-body"
"""Response header: the kind of body, `references` or `content`. It also confirms that the origin speaks the edge
protocol."""

TAGS = f"{PREFIX}-tags"
"""Response header: the cache tags that evict this response, separated by spaces.

It is set on reads that the edge may answer from its cache without contacting the origin.
"""

ERROR = f"{PREFIX}-error"
"""Response header: marks an edge's call to the origin as failed. The body is then a `WireError`."""

MESSAGE_BYTES_MAX = MIB
"""The maximum size of the request body of an edge's call to the origin, and of an encoded `References` message."""

REFERENCES_MAX = 1024
"""The maximum number of chunk references in one message.

That many full-size chunks are 8 GiB. Their references need about 170 KB, or 270 KB if the chunks are compressed.
"""

CHUNK_TICKET_S = 600
"""How long a chunk ticket (the signed token that lets an edge fetch blocks of one chunk) is valid."""

DOWNLOAD_TICKET_S = 86400
"""How long a download ticket (the signed token that lets an edge request the chunk references of one response) is
valid. A client may pause its download that long (`limits.send_idle_s`)."""


class Reference(ChunkRef, frozen=True, array_like=True):
    """A chunk reference with a `ticket` that allows the edge to fetch the chunk's blocks."""

    ticket: bytes

    def stored_range(self, start: int, stop: int) -> tuple[int, int]:
        """Return the range of stored, possibly compressed bytes that contains the bytes [start, stop) of the chunk's
        content."""
        return (start, stop) if self.frames is None else self.frames.stored_byte_range(start, stop)


class References(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive chunk references for a response body of `size` bytes, beginning at byte `start`.

    `ticket` allows the edge to request the references for any offset in that body, and thereby to get new chunk
    tickets.
    """

    size: int
    start: int
    chunks: tuple[Reference, ...]
    ticket: bytes


class GetReferences(msgspec.Struct, frozen=True, array_like=True):
    """The request of the call `references`. The result is the `References` that begin at byte `start` of the body."""

    ticket: bytes
    start: int


class GetBlocks(msgspec.Struct, frozen=True, array_like=True):
    """The request of the call `blocks`. The result is the chunk's hash list, followed by the blocks [first, stop)."""

    ticket: bytes
    first: int
    stop: int


encode = msgspec.msgpack.Encoder().encode


def decode[T](message: bytes, shape: type[T]) -> T:
    """Decode a MessagePack message of the edge protocol. Raises Refused (InvalidArgument) if it is malformed."""
    try:
        return msgspec.msgpack.decode(message, type=shape)
    except UNDECODABLE as error:
        raise Refused("InvalidArgument", f"a message between edge and origin is invalid: {error}") from error
